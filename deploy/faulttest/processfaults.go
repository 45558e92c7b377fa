package faulttest

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Faults that kill a process in the middle of an operation.
const (
	// KillDuringRenewal kills the victim while it renews certificates that are past half their lifetime.
	KillDuringRenewal Fault = "kill during certificate renewal"
	// KillDuringSnapshot kills the victim while it writes a Raft snapshot. Rejected restores grow the log to trigger
	// the snapshot.
	KillDuringSnapshot Fault = "kill during snapshot"
)

// renewalFailpoints are the identity files that a renewal writes, in order. The victim is killed when the chosen file
// changes.
var renewalFailpoints = []Failpoint{
	"member.crt.new", "member.key.new", "member.key", "member.crt", "api.crt.new", "api.key", "api.crt",
}

const (
	// killTimeout is how long the victim has to reach the kill point.
	killTimeout = 20 * time.Second
	// killPollInterval is how often the kill condition is checked.
	killPollInterval = 50 * time.Microsecond
	// certAge is how far the one-year certificates are backdated to force a renewal.
	certAge = 200 * 24 * time.Hour
)

// killWhen kills the member as soon as cond returns true. It reports whether that happened within killTimeout.
func (p *Processes) killWhen(ctx context.Context, m *realMember, cond func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	for !cond() {
		if sleep(ctx, killPollInterval) != nil {
			return false
		}
	}
	p.down(m)
	return true
}

// killDuringRenewal injects KillDuringRenewal. The member must then restart and finish the renewal.
func (p *Processes) killDuringRenewal(ctx context.Context, s Step, m *realMember) error {
	detached := context.WithoutCancel(ctx)
	p.down(m)
	if err := p.backdateCerts(m); err != nil {
		return fmt.Errorf("backdate certificates of %s: %w", m.id, err)
	}
	// Polling can miss the temporary file, so also watch the final path.
	at := filepath.Join(m.identityDir(), string(s.At))
	written, placed := watchReplaced(at), watchReplaced(strings.TrimSuffix(at, ".new"))
	if err := p.up(detached, m); err != nil {
		return err
	}
	killed := p.killWhen(detached, m, func() bool { return written() || placed() })
	stale := m.staleCerts(time.Now())
	p.logf("%s: killed at %s: %v; %d of 2 certificates were not renewed", m.id, s.At, killed, len(stale))
	if killed {
		p.recordInjected(KillDuringRenewal)
	}
	if err := p.up(detached, m); err != nil {
		return err
	}
	return p.await(detached, "the certificates of "+string(m.id)+" to be renewed", func(context.Context) error {
		if stale := m.staleCerts(time.Now()); len(stale) > 0 {
			return fmt.Errorf("%w: not renewed: %v", fleet.ErrUnavailable, stale)
		}
		return nil
	})
}

// watchReplaced returns a function that reports whether file has since been created or replaced.
func watchReplaced(file string) func() bool {
	before, _ := os.Stat(file) // nil if the file does not exist
	return func() bool {
		now, _ := os.Stat(file)
		return now != nil && (before == nil || !os.SameFile(before, now))
	}
}

func (m *realMember) identityDir() string { return filepath.Join(m.data, "identity") }

// staleCerts describes the member's certificates that are unusable or still backdated.
func (m *realMember) staleCerts(now time.Time) (out []string) {
	for _, name := range []string{"member", "api"} {
		src, err := mtls.OpenSource(filepath.Join(m.identityDir(), name+".crt"), filepath.Join(m.identityDir(), name+".key"))
		if err != nil {
			out = append(out, fmt.Sprintf("%s: %v", name, err))
		} else if issued := src.Certificate().Leaf.NotBefore; now.Sub(issued) > certAge/2 {
			out = append(out, fmt.Sprintf("%s: issued at %s", name, issued))
		}
	}
	return out
}

// backdateCerts replaces the certificates of a stopped member with certificates issued certAge ago.
func (p *Processes) backdateCerts(m *realMember) error {
	kek, err := keyring.LoadKEK(filepath.Join(p.env.Dir, "kek"))
	if err != nil {
		return err
	}
	k, err := keys.Open(p.cluster, kek)
	if err != nil {
		return err
	}
	file := func(name string) string { return filepath.Join(m.identityDir(), name) }
	src, err := mtls.OpenSource(file("member.crt"), file("member.key"))
	if err != nil {
		return err
	}
	join, issued := fleet.TokenID(src.Certificate().Leaf.Subject.SerialNumber), time.Now().Add(-certAge)
	key, err := mtls.NewKey()
	if err != nil {
		return err
	}
	encoded, err := mtls.EncodeKey(key)
	if err != nil {
		return err
	}
	cert, err := k.MemberCA.SignJoined(p.cluster.ID, m.id, join, key.Public(), issued)
	if err != nil {
		return err
	}
	if err := mtls.WriteIdentity(file("member.crt"), file("member.key"), cert, encoded); err != nil {
		return err
	}
	if cert, err = k.APICA.SignServer([]string{m.proxyIP, "localhost"}, key.Public(), issued); err != nil {
		return err
	}
	return mtls.WriteIdentity(file("api.crt"), file("api.key"), mtls.ServerChain(cert, k.APICA.CertPEM()), encoded)
}

// killDuringSnapshot injects KillDuringSnapshot.
func (p *Processes) killDuringSnapshot(ctx context.Context, m *realMember) error {
	detached := context.WithoutCancel(ctx)
	feed, stopFeed := context.WithCancel(detached)
	var feeding sync.WaitGroup
	var feedErr error
	feeding.Go(func() {
		for feed.Err() == nil && feedErr == nil {
			feedErr = p.sendRejectedRestore(feed)
		}
	})
	pattern := filepath.Join(m.data, "raft", "snapshots", "*.tmp")
	killed := p.killWhen(detached, m, func() bool {
		partial, _ := filepath.Glob(pattern) // the pattern is valid
		return len(partial) > 0
	})
	stopFeed()
	feeding.Wait()
	p.logf("%s: killed during snapshot: %v", m.id, killed)
	if killed {
		p.recordInjected(KillDuringSnapshot)
	}
	if feedErr != nil {
		return feedErr
	}
	return p.up(detached, m)
}

// KillDuringRestore kills the leader while it restores a fresh snapshot. The restore must be atomic and lose nothing.
// The fault runs before the clients start, because a restore would undo their changes.
const KillDuringRestore Fault = "kill during restore"

// killDuringRestore injects KillDuringRestore. It uploads the snapshot through a follower so that the client's
// connection survives the leader's death.
func (p *Processes) killDuringRestore(ctx context.Context, s Step) error {
	if err := p.await(ctx, "all members to converge", func(ctx context.Context) error {
		_, err := p.commonState(ctx)
		return err
	}); err != nil {
		return err
	}
	leader := p.leader(ctx, p.members[p.ids[0]])
	follower := p.others(leader.id)[s.Victim%2]
	before, err := p.status(ctx, follower.id)
	if err != nil {
		return err
	}
	content, err := p.downloadSnapshot(ctx, leader.id)
	if err != nil {
		return err
	}
	next := before.Incarnation + 1
	var restoring sync.WaitGroup
	var a response
	var restoreErr error
	restoring.Go(func() { a, restoreErr = p.restore(ctx, follower.id, content, next, p.cluster.ManifestKeys) })
	_ = sleep(ctx, s.For%restoreKillWindow)
	p.down(leader)
	restoring.Wait()
	p.logf("%s: killed after %s; restore returned %d, %v", leader.id, s.For%restoreKillWindow, a.status, restoreErr)
	if err := p.up(ctx, leader); err != nil {
		return err
	}
	// After a linearizable read from the new leader, an uncommitted restore can no longer take effect.
	if _, _, err := p.callAny(ctx, "", request{method: http.MethodGet, path: "/v1/cluster/incarnations"}, nil); err != nil {
		return err
	}
	return p.await(ctx, "a single incarnation after the interrupted restore", func(ctx context.Context) error {
		if _, err := p.commonState(ctx); err != nil {
			return err
		}
		after, err := p.status(ctx, leader.id)
		if got := after.Incarnation; err == nil && (got != next && got != next-1 ||
			a.status == http.StatusCreated && got != next) {
			err = fmt.Errorf("%w: incarnation went to %d from %d, but the restore returned %d", fleet.ErrCorrupt, got,
				next-1, a.status)
		}
		if err == nil {
			p.recordInjected(KillDuringRestore)
			p.logf("%s: incarnation %d after %d", leader.id, after.Incarnation, next-1)
		}
		return err
	})
}

// restoreKillWindow is the maximum delay between starting a restore and killing the leader. It is about the duration of
// a restore.
const restoreKillWindow = 80 * time.Millisecond

// downloadSnapshot downloads a snapshot from a member.
func (p *Processes) downloadSnapshot(ctx context.Context, from fleet.MemberID) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := p.send(ctx, from, p.operator, request{method: http.MethodGet, path: "/v1/cluster/snapshot"}, http.Header{}, nil)
	if err == nil && a.status != http.StatusOK {
		err = fmt.Errorf("%w: download snapshot from %s: %d %.300s", fleet.ErrUnavailable, from, a.status, a.body)
	}
	return a.body, err
}

// restore uploads a snapshot with an incarnation statement signed by the recovery key.
func (p *Processes) restore(
	ctx context.Context, to fleet.MemberID, content []byte, incarnation uint64, manifestKeys [][]byte,
) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	signed, err := manifest.SignIncarnation(manifest.Incarnation{
		Cluster: p.cluster.ID, Number: incarnation, ManifestKeys: manifestKeys, Time: time.Now(),
	}, p.recovery)
	if err != nil {
		return response{}, err
	}
	text, err := json.Marshal(signed)
	if err != nil {
		return response{}, err
	}
	sum := sha256.Sum256(content)
	return p.send(ctx, to, p.operator, request{method: http.MethodPost, path: "/v1/cluster/restores"}, http.Header{
		"Content-Type":        {snapshot.MediaType},
		"Content-Digest":      {"sha-256=:" + base64.StdEncoding.EncodeToString(sum[:]) + ":"},
		"Edgefleet-Statement": {base64.StdEncoding.EncodeToString(text)},
	}, content)
}

// sendRejectedRestore grows the Raft log by the size of the state. It uploads a snapshot with an incarnation statement
// that names manifest keys unknown to the cluster, so the restore is logged and then rejected. Unavailable members are
// skipped.
func (p *Processes) sendRejectedRestore(ctx context.Context) error {
	foreign, _, err := ed25519.GenerateKey(nil)
	if err != nil {
		return err
	}
	for _, id := range p.ids {
		content, err := p.downloadSnapshot(ctx, id)
		if err != nil {
			continue
		}
		a, err := p.restore(ctx, id, content, 1<<30, [][]byte{foreign})
		switch {
		case err != nil || a.status >= http.StatusInternalServerError:
		case a.status == http.StatusConflict:
			return nil
		default:
			return fmt.Errorf("%w: restore with foreign keys: %s returned %d %.300s, want 409", fleet.ErrConflict, id,
				a.status, a.body)
		}
	}
	return nil
}

// readRecoveryKey reads the private recovery key written by controlplane init.
func readRecoveryKey(file string) (ed25519.PrivateKey, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read recovery key: %w", err)
	}
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, fleet.Invalid("recovery-key", "no PEM block in %s", filepath.Base(file))
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("parse recovery key: %w", err)
	}
	private, ok := key.(ed25519.PrivateKey)
	if !ok {
		return nil, fleet.Invalid("recovery-key", "got %T, want an Ed25519 key", key)
	}
	return private, nil
}

// Replace removes the victim through the API during another fault, then rejoins it with the same ID and an empty data
// directory.
const Replace Fault = "replacement"

// concurrentFaults are the faults that can accompany Replace. They may hit any member, including the victim.
var concurrentFaults = []Fault{Isolate, Flap, Crash, StallOutbound, Split, StallInbound, Freeze}

// callTimeout limits each request that the harness sends.
const callTimeout = 10 * time.Second

// replace injects Replace. It kills the removed member instead of waiting for it to notice the removal and exit.
func (p *Processes) replace(ctx context.Context, s Step, m *realMember) error {
	under, other := s, p.members[p.ids[s.Order[0]]]
	under.Fault = s.Under
	p.logf("%s: concurrent %s of %s", m.id, under.Fault, other.id)
	var wg sync.WaitGroup
	var injectErr error
	wg.Go(func() { injectErr = p.inject(ctx, under, other) })
	detached := context.WithoutCancel(ctx)
	removeErr := p.removeMember(detached, m.id)
	p.logf("%s: removed: %v", m.id, removeErr == nil)
	wg.Wait()
	if err := errors.Join(injectErr, removeErr); err != nil {
		return err
	}
	p.down(m)
	if err := p.wipeData(m); err != nil {
		return err
	}
	if err := p.await(detached, "rejoin of "+string(m.id),
		func(ctx context.Context) error { return p.tryJoin(ctx, m) }); err != nil {
		return err
	}
	p.logf("%s: rejoined", m.id)
	return p.up(detached, m)
}

// others returns all members except the given member.
func (p *Processes) others(except fleet.MemberID) (out []*realMember) {
	for _, id := range p.ids {
		if id != except {
			out = append(out, p.members[id])
		}
	}
	return out
}

// callAny tries each member except skip until one returns a status below 500 other than 429. It returns the response
// and that member.
func (p *Processes) callAny(
	ctx context.Context, skip fleet.MemberID, q request, body any,
) (a response, by *realMember, err error) {
	err = p.await(ctx, q.method+" "+q.path, func(ctx context.Context) error {
		var callErr error
		for _, by = range p.others(skip) {
			callCtx, cancel := context.WithTimeout(ctx, callTimeout)
			a, callErr = p.call(callCtx, nil, by.id, p.operator, q, body)
			cancel()
			if callErr == nil && a.status < http.StatusInternalServerError && a.status != http.StatusTooManyRequests {
				return nil
			}
			if callErr == nil {
				callErr = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, by.id, a.status, a.body)
			}
		}
		return callErr
	})
	return a, by, err
}

// removeMember removes a member if it exists. It retries because the cluster may reject the removal during a partition.
func (p *Processes) removeMember(ctx context.Context, id fleet.MemberID) error {
	return p.await(ctx, "removal of "+string(id), func(ctx context.Context) error {
		a, by, err := p.callAny(ctx, id, request{
			method: http.MethodDelete, path: "/v1/cluster/members/" + string(id), match: "*",
		}, nil)
		if err == nil && a.status >= http.StatusBadRequest && a.status != http.StatusNotFound {
			err = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, by.id, a.status, a.body)
		}
		return err
	})
}

// joinArgs creates a join token and returns the arguments for controlplane join.
func (p *Processes) joinArgs(ctx context.Context, m *realMember) ([]string, error) {
	a, by, err := p.callAny(ctx, m.id, request{method: http.MethodPost, path: "/v1/join-tokens"},
		apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
	if err == nil && a.status != http.StatusCreated {
		err = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, by.id, a.status, a.body)
	}
	var created apiv1.JoinTokenCreated
	if err == nil {
		err = json.Unmarshal(a.body, &created)
	}
	if err != nil {
		return nil, fmt.Errorf("create join token for %s: %w", m.id, err)
	}
	return []string{
		"join", "--config", m.config, "--token", created.Secret, "--address",
		localfleet.HostPort(by.proxyIP, localfleet.PortAPI),
	}, nil
}

// tryJoin runs 'controlplane join' once, with an empty data directory. A failed join may still have registered the
// member, so tryJoin then removes the member and empties the directory again.
func (p *Processes) tryJoin(ctx context.Context, m *realMember) error {
	args, err := p.joinArgs(ctx, m)
	if err != nil {
		return err
	}
	if _, err = p.env.RunTool(ctx, "join-"+string(m.id), p.binary, args...); err != nil {
		return errors.Join(fmt.Errorf("join of %s: %w", m.id, err), p.wipeData(m), p.removeMember(ctx, m.id))
	}
	return nil
}
