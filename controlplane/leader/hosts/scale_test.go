package hosts_test

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// slowResolver reports missing records, after a delay, for all hosts except those of the tenant "small".
type slowResolver struct {
	mu             sync.Mutex
	inFlight, peak int
	checked        []fleet.HostName
}

func (s *slowResolver) CheckHost(
	_ context.Context, h fleet.Host, _ fleet.HostName, _ []netip.Addr,
) (fleet.DNSFinding, error) {
	s.mu.Lock()
	s.inFlight++
	s.peak = max(s.peak, s.inFlight)
	s.checked = append(s.checked, h.Name)
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		s.inFlight--
		s.mu.Unlock()
	}()
	if h.Tenant == "small" {
		return finding(verdictOK, verdictOK), nil
	}
	time.Sleep(8 * time.Second) // fake clock
	return finding(verdictMissing, verdictMissing), nil
}

func (*slowResolver) Preflight(
	context.Context, fleet.Host, fleet.HostName, []netip.Addr, fleet.ChallengeType, fleet.CAIdentity,
) (fleet.DNSVerdict, error) {
	return verdictOK, nil
}

func (s *slowResolver) indexOf(h fleet.HostName) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, a := range s.checked {
		if a == h {
			return i
		}
	}
	return -1
}

var (
	verdictOK      = fleet.DNSVerdict{OK: true}
	verdictMissing = fleet.DNSVerdict{Reason: fleet.ReasonDNSMissing, Message: "no CNAME", Action: "set it"}
)

func finding(certificate, traffic fleet.DNSVerdict) fleet.DNSFinding {
	return fleet.DNSFinding{Certificate: certificate, Traffic: traffic, OwnershipProven: traffic.OK}
}

// addBrokenHosts adds n hosts of the tenant "big" that are due and whose records have been wrong for the given time.
func (m *machine) addBrokenHosts(n int, since time.Duration) {
	at := time.Now().UTC()
	c := fleet.Condition{State: fleet.ConditionWaiting, Reason: fleet.ReasonDNSMissing, Since: at.Add(-since), NextCheck: at}
	tx := m.state.Write()
	for i := range n {
		h := fleet.Host{
			Name: fleet.HostName(fmt.Sprintf("h%05d.big.example", i)), Tenant: "big",
			Desired: fleet.HostDesired{Label: fmt.Sprintf("b%d", i)},
		}
		h.Observed = fleet.HostObserved{
			Phase: fleet.PhasePendingDNS, Status: fleet.StatusPending, Ownership: c, Routing: c,
			Certificate: fleet.Condition{State: fleet.ConditionWaiting, Since: c.Since},
		}
		tx.PutHost(h)
	}
	tx.Commit()
}

func TestLoop_BrokenHostsDoNotDelayOthers(t *testing.T) {
	for _, tc := range []struct {
		name  string
		hosts int
		since time.Duration
		// maxAhead is the maximum number of checks that may precede that of another tenant's host.
		maxAhead int
	}{
		{"10000 stale hosts", 10_000, 30 * 24 * time.Hour, 40},
		{"2000 fresh hosts", 2_000, 0, 80},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := &slowResolver{}
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(t)
				m.tenant(t, "big")
				m.tenant(t, "small")
				m.addBrokenHosts(tc.hosts, tc.since)
				l := newScaleLoop(t, m, r)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error, 1)
				go func() { done <- l.Run(ctx) }()
				time.Sleep(5 * time.Second)
				r.mu.Lock()
				before := len(r.checked)
				r.mu.Unlock()
				start := time.Now()
				m.host(t, "small", "new.small.example", "s1")
				m.wait(t, "new.small.example", "an order", func(v *state.View, _ fleet.Host) bool {
					return len(v.OrdersOf("new.small.example")) > 0
				})
				if waited := time.Since(start); waited > 10*time.Second {
					t.Errorf("new host waited %s", waited)
				}
				if at := r.indexOf("new.small.example"); at < 0 || at-before > tc.maxAhead {
					t.Errorf("new host was checked after %d others", at-before)
				}
				time.Sleep(20 * time.Minute) // let the backlog drain
				seen := map[fleet.HostName]bool{}
				r.mu.Lock()
				if r.peak > lookups {
					t.Errorf("got %d concurrent lookups", r.peak)
				}
				for _, h := range r.checked {
					seen[h] = seen[h] || strings.HasSuffix(string(h), ".big.example")
				}
				r.mu.Unlock()
				if n := len(seen) - 1; n < min(tc.hosts, 20*60/8*lookups/2-lookups) {
					t.Errorf("only %d broken hosts were checked", n)
				}
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

const lookups = 32

// newScaleLoop returns a loop over m whose CA is unavailable.
func newScaleLoop(tb testing.TB, m *machine, r hosts.Resolver) *hosts.Loop {
	tb.Helper()
	now := func() time.Time { return time.Now().UTC() }
	fetch := func(fleet.Digest) ([]byte, error) { return nil, fleet.ErrNotFound }
	l, err := hosts.New(hosts.Options{
		State: m.state, Proposer: m, Fetch: fetch, Resolver: r,
		CAs:        singleCA(&failingIssuer{err: &issuance.Problem{Detail: "away"}}),
		Challenges: &hosts.Challenges{State: m.state, Proposer: m, Fetch: fetch, Now: now}, Sealer: m.kek, Lookups: lookups,
		Handshake: func(context.Context, fleet.HostName, string, []netip.Addr) error { return nil },
		Telemetry: observability.Discard(), Now: now,
	})
	if err != nil {
		tb.Fatal(err)
	}
	return l
}

// BenchmarkWake measures one step of the loop after a change to one of 100,000 active hosts.
func BenchmarkWake(b *testing.B) {
	m := newMachine(b)
	m.tenant(b, "big")
	const n = 100_000
	now := time.Now().UTC()
	ok := fleet.Condition{State: fleet.ConditionTrue, Since: now, NextCheck: now.Add(time.Hour)}
	tx := m.state.Write()
	for i := range n {
		h := fleet.Host{
			Name: fleet.HostName(fmt.Sprintf("h%05d.big.example", i)), Tenant: "big",
			Desired: fleet.HostDesired{Label: fmt.Sprintf("b%d", i)},
		}
		c := fleet.Certificate{
			Host: h.Name, Tenant: "big", Generation: 1, NotBefore: now, NotAfter: now.Add(90 * 24 * time.Hour),
		}
		certificate := ok
		certificate.NextCheck = c.RenewAt()
		h.Observed = fleet.HostObserved{
			Phase: fleet.PhaseActive, Status: fleet.StatusActive, Challenge: fleet.ChallengeDNS01,
			VerifiedGeneration: 1, Ownership: ok, Routing: ok, Certificate: certificate,
		}
		tx.PutHost(h)
		tx.PutCertificate(fleet.CertificateRecord{Certificate: c})
	}
	tx.Commit()
	step := hosts.Steps(newScaleLoop(b, m, &slowResolver{}))
	for {
		wake, err := step(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		if wake.After(time.Now().Add(time.Second)) {
			break
		}
	}
	v := m.state.Read()
	b.ReportAllocs()
	i := 0
	for b.Loop() {
		h, _ := v.Host(fleet.HostName(fmt.Sprintf("h%05d.big.example", i%n)))
		i++
		m.must(b, command.HostObserve{Name: h.Name, Tenant: h.Tenant, Observed: h.Observed})
		if _, err := step(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}
