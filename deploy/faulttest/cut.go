package faulttest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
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
var renewalFailpoints = []Failpoint{"member.crt.new", "member.key.new", "member.key", "member.crt", "api.crt.new", "api.key", "api.crt"}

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
