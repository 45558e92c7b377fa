package kek

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// ErrAvailable ends the run of a member that started without the key. The caller restarts the member with the same
// [Source].
var ErrAvailable = errors.New("key-encryption key is available, restarting")

// probeTimeout limits one check of whether this member has caught up with the leader.
const probeTimeout = 3 * time.Second

// Raft is the part of consensus that a [Manager] uses.
type Raft interface {
	Leader() (id fleet.MemberID, self bool)
	Stats() apiv1.RaftStats
	Suffrage() (map[fleet.MemberID]string, error)
	WaitCaughtUp(ctx context.Context) error
	TransferLeadership(ctx context.Context, to fleet.MemberID) error
}

// Peers provides the statistics of any member, which include the names of its keys.
type Peers interface {
	Stats(ctx context.Context, m fleet.Member) (apiv1.RaftStats, error)
}

// Options configures a [Manager].
type Options struct {
	Member    fleet.MemberID
	Source    *Source
	State     *state.Store
	Raft      Raft
	Peers     Peers
	Telemetry *observability.Telemetry
}

// Manager holds the KEK of a running member.
type Manager struct {
	opts Options
	// kek and keys are nil on a member without the key. They do not change after Open.
	kek  *keyring.KEK
	keys *keys.Keys
}

// NewManager returns a Manager without a key. Only Names may be called before Open.
func NewManager(o Options) *Manager { return &Manager{opts: o} }

// Open loads the key and returns the cluster's decrypted keys. It returns nil if the provider is unavailable. The state
// must contain the cluster record.
func (m *Manager) Open(ctx context.Context) (*keys.Keys, error) {
	kek, err := m.load(ctx)
	if err != nil || kek == nil {
		return nil, err
	}
	kek.Use(func() string {
		c, _ := m.opts.State.Read().Cluster()
		return c.KEK()
	})
	if m.keys, err = m.decryptSecrets(ctx, kek); err != nil {
		return nil, err
	}
	m.kek = kek
	m.opts.Source.set(nil, true)
	return m.keys, nil
}

// Names returns the names of the member's keys, or nil if it has none.
func (m *Manager) Names() []string {
	if m.kek == nil {
		return nil
	}
	return m.kek.Names()
}

// load loads the key at startup. A malformed key is fatal. If the provider is unavailable, it returns nil and the
// member runs without the key.
func (m *Manager) load(ctx context.Context) (*keyring.KEK, error) {
	m.opts.Source.registerMetrics(m.opts.Telemetry)
	if m.opts.Source.found != nil {
		return m.opts.Source.found, nil
	}
	if m.opts.Source.loader == nil {
		m.reportMissingKEK(ctx, fleet.NewError(fleet.ErrSealed, "kek_file",
			"kek_file is not set: copy the key from another member out of band, set kek_file and restart"))
		return nil, nil
	}
	kek, err := m.opts.Source.loader.load(ctx)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case errors.Is(err, fleet.ErrInvalid):
		return nil, err
	case err != nil:
		m.reportMissingKEK(ctx, m.missingKEKError(err))
		return nil, nil
	}
	return kek, nil
}

// missingKEKError adds remediation advice to the provider error of a member that has no key.
func (m *Manager) missingKEKError(err error) error {
	return fmt.Errorf("cannot load the key-encryption key from %s (%w): fix the provider, or copy the key from another "+
		"member or from escrow; retrying every %s", m.opts.Source.loader.provider, err, m.opts.Source.pollInterval)
}

// reportMissingKEK marks the member as degraded, and logs the problem if it changed.
func (m *Manager) reportMissingKEK(ctx context.Context, problem error) {
	m.opts.Telemetry.Health.Degrade("kek", problem)
	if m.opts.Source.set(problem, false) {
		m.opts.Telemetry.Logger.WarnContext(ctx,
			"no key-encryption key: this member votes and serves reads, but cannot sign or encrypt; check kek_file",
			"member", m.opts.Member, "err", problem)
	}
}

// Run polls the provider until ctx is done. On a member without the key, it returns ErrAvailable once the provider
// supplies a key that decrypts the cluster's secrets. A member with the key continues to use its in-memory copy, so
// that traffic never depends on the provider. If the provider fails, Run only warns that a restart would lose the key.
func (m *Manager) Run(ctx context.Context) error {
	if m.opts.Source.loader == nil {
		return nil
	}
	tick := time.NewTicker(m.opts.Source.pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		kek, err := m.opts.Source.loader.load(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if m.keys != nil {
			m.reportProviderStatus(ctx, kek, err)
			continue
		}
		if err == nil {
			rec, _ := m.opts.State.Read().Cluster()
			if _, err = keys.Open(rec, kek); err == nil {
				m.opts.Telemetry.Logger.InfoContext(ctx, "key-encryption key is available, restarting member", "member",
					m.opts.Member, "provider", m.opts.Source.loader.provider.String())
				m.opts.Source.found = kek
				return ErrAvailable
			}
		}
		m.reportMissingKEK(ctx, m.missingKEKError(err))
	}
}

// reportProviderStatus updates the provider's health for a member that already has the key.
func (m *Manager) reportProviderStatus(ctx context.Context, kek *keyring.KEK, err error) {
	provider := m.opts.Source.loader.provider
	cluster, _ := m.opts.State.Read().Cluster()
	switch {
	case err != nil:
		err = fmt.Errorf("cannot reload the key-encryption key from %s (%w): restore it from another member or from escrow; "+
			"this member uses its in-memory copy, which a restart would lose", provider, err)
	case !slices.Contains(kek.Names(), cluster.KEK()):
		err = fleet.NewError(fleet.ErrSealed, "kek_file",
			"%s no longer contains the active key %s: restore it from another member or from escrow; this member "+
				"uses its in-memory copy and would fail to restart", provider, cluster.KEK())
	}
	m.opts.Telemetry.Health.Degrade("kek", err)
	switch changed := m.opts.Source.set(err, true); {
	case changed && err != nil:
		m.opts.Telemetry.Logger.WarnContext(ctx,
			"key-encryption key provider is unavailable, do not restart this member", "member", m.opts.Member, "err", err)
	case changed:
		m.opts.Telemetry.Logger.InfoContext(ctx, "key-encryption key provider recovered", "member", m.opts.Member,
			"provider", provider.String())
	}
}

// TransferToKeyHolder transfers leadership to a member that has the KEK. A leader without it cannot sign or encrypt.
func (m *Manager) TransferToKeyHolder(ctx context.Context) error {
	tick := time.NewTicker(secretsRetry)
	defer tick.Stop()
	for {
		if to, ok := m.findKeyHolder(ctx); ok {
			m.opts.Telemetry.Logger.InfoContext(ctx, "leader has no key-encryption key, transferring leadership",
				"member", m.opts.Member, "to", to)
			if err := m.opts.Raft.TransferLeadership(ctx, to); err != nil && ctx.Err() == nil {
				m.opts.Telemetry.Logger.WarnContext(ctx, "failed to transfer leadership", "to", to, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// findKeyHolder returns another voter that has the active KEK.
func (m *Manager) findKeyHolder(ctx context.Context) (fleet.MemberID, bool) {
	suffrage, err := m.opts.Raft.Suffrage()
	if err != nil {
		return "", false
	}
	v := m.opts.State.Read()
	cluster, _ := v.Cluster()
	for _, other := range v.Members() {
		if other.ID == m.opts.Member || suffrage[other.ID] != "voter" {
			continue
		}
		if s, err := m.opts.Peers.Stats(ctx, other); err == nil && slices.Contains(s.KEKs, cluster.KEK()) {
			return other.ID, true
		}
	}
	return "", false
}

// secretsRetry is the delay between attempts to decrypt the cluster's secrets, or to transfer leadership to a member
// that can.
const secretsRetry = 500 * time.Millisecond

// decryptSecrets decrypts the cluster's secrets. A member that missed a KEK rotation, or joined later, may temporarily
// have state encrypted with a retired key. A missing key is therefore only fatal once the member has caught up with the
// leader.
func (m *Manager) decryptSecrets(ctx context.Context, kek *keyring.KEK) (*keys.Keys, error) {
	for caughtUpChecks := 0; ; {
		ws := m.opts.State.Watch(state.Clusters)
		rec, _ := m.opts.State.Read().Cluster()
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
		m.opts.Telemetry.Health.Set("state", fmt.Errorf("waiting for newer cluster state: %w", err))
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
func (m *Manager) checkCaughtUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	id, self := m.opts.Raft.Leader()
	if self {
		return m.opts.Raft.WaitCaughtUp(ctx)
	}
	leader, ok := m.opts.State.Read().Member(id)
	if !ok {
		return fleet.NewError(fleet.ErrUnavailable, "leader", "no leader is known")
	}
	s, err := m.opts.Peers.Stats(ctx, leader)
	if err != nil {
		return err
	}
	if applied := m.opts.Raft.Stats().Applied; s.State != "leader" || applied < s.Commit {
		return fleet.NewError(fleet.ErrUnavailable, "leader", "%s is %s at entry %d, but this member has applied %d",
			id, s.State, s.Commit, applied)
	}
	return nil
}

// Check reports whether the members have the active KEK, and the progress of a rotation.
func (m *Manager) Check(ctx context.Context) fleet.Check {
	c := fleet.Check{Name: "key-encryption key", State: fleet.CheckOK, Detail: "decrypts the cluster's secrets"}
	if m.keys == nil {
		c.State, c.Detail = fleet.CheckFail,
			fmt.Sprintf("member %s has no key: copy it from another member out of band and set kek_file", m.opts.Member)
		if err := m.opts.Source.lastError(); err != nil {
			c.Detail += "; " + err.Error()
		}
		return c
	}
	v := m.opts.State.Read()
	cluster, _ := v.Cluster()
	waiting := v.NotEncryptedWith(cluster.KEK())
	if n := waiting.Count(); n > 0 {
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf(
			"%d secrets are waiting to be re-encrypted with %s; retain %s until this completes", n, cluster.KEK(),
			strings.Join(waiting.Keys(), ", "))
	}
	if err := m.opts.Source.lastError(); err != nil {
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("member %s: %v", m.opts.Member, err)
	}
	var missing []string
	for _, other := range v.Members() {
		if s, err := m.opts.Peers.Stats(ctx, other); err == nil && len(s.KEKs) > 0 && !slices.Contains(s.KEKs,
			cluster.KEK()) {
			missing = append(missing, string(other.ID))
		}
	}
	if len(missing) > 0 {
		c.State, c.Detail = fleet.CheckFail, fmt.Sprintf(
			"members lack the active key %s (%s): copy kek_file to them and restart them", cluster.KEK(),
			strings.Join(missing, ", "))
	}
	return c
}
