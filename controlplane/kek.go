package controlplane

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// KEKNames returns the names of the key-encryption keys in a file, oldest first.
func KEKNames(path string) ([]string, error) { return namesOf(keyring.LoadKEK(path)) }

// AddKEK adds a new key-encryption key to a file and returns all key names.
func AddKEK(path string) ([]string, error) { return namesOf(keyring.AddKEK(path)) }

// DropKEK removes a key-encryption key from a file and returns the remaining names. The caller must first check, with
// GET /v1/cluster/kek, that no secret is still encrypted with it.
func DropKEK(path, name string) ([]string, error) { return namesOf(keyring.DropKEK(path, name)) }

func namesOf(k *keyring.KEK, err error) ([]string, error) {
	if err != nil {
		return nil, err
	}
	return k.Names(), nil
}

// secretsRetry is the delay between attempts by a member that cannot decrypt the cluster's secrets.
const secretsRetry = 500 * time.Millisecond

// decryptSecrets decrypts the cluster's secrets. A member that missed a KEK rotation, or joined later, may temporarily
// have state encrypted with a retired key. A missing key is therefore only fatal once the member has caught up with the
// leader.
func (m *member) decryptSecrets(ctx context.Context, kek *keyring.KEK) (*keys.Keys, error) {
	for caughtUpChecks := 0; ; {
		ws := m.state.Watch(state.Clusters)
		rec, _ := m.state.Read().Cluster()
		k, err := keys.Open(rec, kek)
		if err == nil || slices.Contains(kek.Names(), rec.KEK()) {
			return k, err
		}
		lagErr := m.checkCaughtUp(ctx)
		if lagErr == nil {
			caughtUpChecks++
		}
		if caughtUpChecks > 1 { // at the first check, the state machine may still have been applying entries
			return nil, err
		}
		m.tel.Health.Set("state", fmt.Errorf("waiting for newer cluster state: %w", err))
		wait, cancel := context.WithTimeout(ctx, secretsRetry)
		_ = ws.WatchCtx(wait) // returns on a change or the timeout
		cancel()
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
}

// checkCaughtUp returns nil if this member has applied everything that the leader had committed at the time of the
// call.
func (m *member) checkCaughtUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	id, self := m.raft.Leader()
	if self {
		return m.raft.WaitCaughtUp(ctx)
	}
	leader, ok := m.state.Read().Member(id)
	if !ok {
		return fleet.NewError(fleet.ErrUnavailable, "leader", "no leader is known")
	}
	s, err := m.stats(ctx, leader)
	if err != nil {
		return err
	}
	if applied := m.node.Stats().Applied; s.State != "leader" || applied < s.Commit {
		return fleet.NewError(fleet.ErrUnavailable, "leader", "%s is %s at entry %d, but this member has applied %d", id, s.State, s.Commit, applied)
	}
	return nil
}

// checkKEK reports whether the members have the active KEK, and the progress of a rotation.
func (m *member) checkKEK(ctx context.Context) fleet.Check {
	c := fleet.Check{Name: "key-encryption key", State: fleet.CheckOK, Detail: "decrypts the cluster's secrets"}
	if m.keys == nil {
		c.State, c.Detail = fleet.CheckFail, fmt.Sprintf("member %s has no key: copy it from another member out of band and set kek_file", m.config.Member)
		if err := m.kekWatch.lastError(); err != nil {
			c.Detail += "; " + err.Error()
		}
		return c
	}
	v := m.state.Read()
	cluster, _ := v.Cluster()
	waiting := v.NotEncryptedWith(cluster.KEK())
	if n := waiting.Count(); n > 0 {
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("%d secrets are waiting to be re-encrypted with %s; retain %s until this completes", n, cluster.KEK(), strings.Join(waiting.Keys(), ", "))
	}
	if err := m.kekWatch.lastError(); err != nil {
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("member %s: %v", m.config.Member, err)
	}
	var missing []string
	for _, other := range v.Members() {
		if s, err := m.stats(ctx, other); err == nil && len(s.KEKs) > 0 && !slices.Contains(s.KEKs, cluster.KEK()) {
			missing = append(missing, string(other.ID))
		}
	}
	if len(missing) > 0 {
		c.State, c.Detail = fleet.CheckFail, fmt.Sprintf("members lack the active key %s (%s): copy kek_file to them and restart them", cluster.KEK(), strings.Join(missing, ", "))
	}
	return c
}
