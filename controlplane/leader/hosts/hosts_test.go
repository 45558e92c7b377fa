package hosts_test

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

func chainDER(chain string) [][]byte {
	var out [][]byte
	for rest := []byte(chain); ; {
		var b *pem.Block
		if b, rest = pem.Decode(rest); b == nil {
			return out
		}
		out = append(out, b.Bytes)
	}
}

// leafOf parses the leaf certificate of c.
func leafOf(t *testing.T, c fleet.CertificateRecord) *x509.Certificate {
	t.Helper()
	leaf, err := x509.ParseCertificate(chainDER(c.Chain)[0])
	if err != nil {
		t.Fatal(err)
	}
	return leaf
}

// listenAll serves on the same port of every node address.
func listenAll(t *testing.T, serve func(net.Listener)) uint16 {
	t.Helper()
	for range 20 {
		first, err := net.Listen("tcp", edgeAddrs["n1"].String()+":0")
		if err != nil {
			t.Fatal(err)
		}
		port := first.Addr().(*net.TCPAddr).Port
		second, err := net.Listen("tcp", net.JoinHostPort(edgeAddrs["n2"].String(), strconv.Itoa(port)))
		if err != nil {
			_ = first.Close()
			continue
		}
		for _, l := range []net.Listener{first, second} {
			go serve(l)
			t.Cleanup(func() { _ = l.Close() })
		}
		return uint16(port)
	}
	t.Fatal("no port is free on both addresses")
	return 0
}

func isActive(_ *state.View, h fleet.Host) bool { return h.Observed.Status == fleet.StatusActive }

func TestLoop_ActivatesHosts(t *testing.T) {
	w := newFixture(t)
	l := w.loop(nil)
	w.background(l.Run)

	t.Run("DNS-01 before traffic moves", func(t *testing.T) {
		h := w.host(t, "acme", "dns.example.com", "l1")
		got := w.wait(t, h.Name, "pending DNS", func(_ *state.View, h fleet.Host) bool {
			return h.Observed.Phase == fleet.PhasePendingDNS
		})
		if o := got.Observed.Ownership; o.Reason != fleet.ReasonDNSMissing ||
			o.Action != "set _acme-challenge.dns.example.com CNAME l1.dcv.edge.example" || o.NextCheck.IsZero() {
			t.Errorf("ownership %+v", o)
		}
		records := h.Records(zone)
		w.setRecords(records[0])
		got = w.wait(t, h.Name, "a verified certificate", func(_ *state.View, h fleet.Host) bool {
			return h.Observed.Phase == fleet.PhaseActive
		})
		if got.Observed.Challenge != fleet.ChallengeDNS01 || got.Observed.Status != fleet.StatusPending ||
			got.Observed.Certificate.State != fleet.ConditionTrue {
			t.Errorf("before traffic: %+v", got.Observed)
		}
		w.setRecords(records[1])
		got = w.wait(t, h.Name, "active", isActive)
		c, _ := w.state.Read().Certificate(h.Name)
		if c.Generation != 1 || got.Observed.VerifiedGeneration != 1 ||
			!got.Observed.Certificate.NextCheck.Equal(c.RenewAt()) || len(w.state.Read().OrdersOf(h.Name)) != 0 {
			t.Errorf("%+v with certificate generation %d", got.Observed, c.Generation)
		}
	})
	t.Run("HTTP-01", func(t *testing.T) {
		h := w.host(t, "acme", "http.example.com", "l2")
		w.setRecords(h.Records(zone)[1])
		if got := w.wait(t, h.Name, "active", isActive); got.Observed.Challenge != fleet.ChallengeHTTP01 {
			t.Errorf("%+v", got.Observed)
		}
	})
	t.Run("name and wildcard share a DCV record", func(t *testing.T) {
		name, wildcard := w.host(t, "acme", "both.example.com", "l3"), w.host(t, "acme", "*.both.example.com", "l4")
		record := name.Records(zone)[0]
		if other := wildcard.Records(zone)[0]; record != other {
			t.Fatalf("DCV records differ: %+v, %+v", record, other)
		}
		w.setRecords(record)
		for _, h := range []fleet.Host{name, wildcard} {
			w.wait(t, h.Name, "a certificate", func(v *state.View, _ fleet.Host) bool {
				_, ok := v.Certificate(h.Name)
				return ok
			})
		}
	})
	t.Run("renewal uses a new key", func(t *testing.T) {
		before, _ := w.state.Read().Certificate("dns.example.com")
		w.mu.Lock()
		w.skew = 62 * 24 * time.Hour
		w.mu.Unlock()
		l.Check("dns.example.com")
		got := w.wait(t, "dns.example.com", "second certificate", func(_ *state.View, h fleet.Host) bool {
			return h.Observed.VerifiedGeneration == 2
		})
		after, _ := w.state.Read().Certificate("dns.example.com")
		// with the skewed clock, the next renewal is already due
		if after.SPKI == before.SPKI || after.Generation != 2 || got.Observed.Phase != fleet.PhaseRenewing {
			t.Errorf("generation %d, %+v", after.Generation, got.Observed)
		}
	})
	t.Run("handshake failures", func(t *testing.T) {
		handshake := hosts.NewHandshake(w.ca.IssuerRoots(t), w.tlsPort)
		if err := handshake(t.Context(), "http.example.com", "other", []netip.Addr{edgeAddrs["n1"]}); !errors.Is(err,
			fleet.ErrStale) {
			t.Errorf("wrong key: got %v, want ErrStale", err)
		}
		if err := handshake(t.Context(), "nobody.example.com", "x", []netip.Addr{edgeAddrs["n1"]}); err == nil {
			t.Error("handshake without a certificate succeeded")
		}
		if err := handshake(t.Context(), "http.example.com", "x",
			[]netip.Addr{netip.MustParseAddr("127.0.0.99")}); err == nil {
			t.Error("handshake with an unreachable node succeeded")
		}
	})
	w.wait(t, "dns.example.com", "no challenges", func(v *state.View, _ fleet.Host) bool { return len(v.Challenges()) == 0 })
}

// stalledIssuer is an Issuer that never finishes.
type stalledIssuer struct{ called chan fleet.HostName }

func (s stalledIssuer) Issue(ctx context.Context, r issuance.Request) ([]byte, error) {
	s.called <- r.Host
	<-ctx.Done()
	return nil, context.Cause(ctx)
}

func (stalledIssuer) Renewal(context.Context, []byte) (issuance.Window, bool, error) {
	return issuance.Window{}, false, nil
}

func TestOrder_ResumesWithSameKey(t *testing.T) {
	w := newFixture(t)
	h := w.host(t, "acme", "api.example.com", "l1")
	w.setRecords(h.Records(zone)...)
	s := stalledIssuer{make(chan fleet.HostName, 1)}
	first := w.loop(func(o *hosts.Options) { o.CAs[0].Issuer = s })
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- first.Run(ctx) }()
	<-s.called
	w.must(t, command.ChallengePut{
		Challenge: fleet.Challenge{Type: fleet.ChallengeHTTP01, Host: h.Name, Token: "left-behind", Response: "x"},
	})
	cancel()
	if err := <-done; err != nil {
		t.Fatalf("Run after losing leadership: %v", err)
	}
	orders := w.state.Read().OrdersOf(h.Name)
	if len(orders) != 1 || orders[0].Attempts != 0 {
		t.Fatalf("orders %+v", orders)
	}

	w.background(w.loop(nil).Run)
	w.wait(t, h.Name, "active", isActive)
	c, _ := w.state.Read().Certificate(h.Name)
	if c.SPKI != orders[0].SPKI || c.Generation != orders[0].Generation {
		t.Errorf("certificate does not use the key of the original order")
	}
	w.wait(t, h.Name, "no challenges", func(v *state.View, _ fleet.Host) bool { return len(v.Challenges()) == 0 })
}

// staticResolver is a Resolver that reports either all records or none as correct.
type staticResolver bool

func (r staticResolver) CheckHost(context.Context, fleet.Host, fleet.HostName, []netip.Addr) (fleet.DNSFinding, error) {
	v := fleet.DNSVerdict{OK: bool(r), Reason: fleet.ReasonDNSMissing, Message: "no CNAME"}
	if r {
		v = fleet.DNSVerdict{OK: true}
	}
	return fleet.DNSFinding{Certificate: v, Traffic: v}, nil
}

func (staticResolver) Preflight(
	context.Context, fleet.Host, fleet.HostName, []netip.Addr, fleet.ChallengeType, fleet.CAIdentity,
) (fleet.DNSVerdict, error) {
	return fleet.DNSVerdict{OK: true}, nil
}

// failingIssuer is an Issuer that records requests and fails after a second. It panics if err is nil.
type failingIssuer struct {
	mu        sync.Mutex
	err       error
	requested []fleet.HostName
	at        []time.Time
	peak      int
	inFlight  int
}

func (r *failingIssuer) Issue(_ context.Context, q issuance.Request) ([]byte, error) {
	r.mu.Lock()
	r.requested, r.at = append(r.requested, q.Host), append(r.at, time.Now())
	r.inFlight++
	r.peak = max(r.peak, r.inFlight)
	r.mu.Unlock()
	time.Sleep(time.Second) // fake clock
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inFlight--
	if r.err == nil {
		panic("a defect")
	}
	return nil, r.err
}

func (*failingIssuer) Renewal(context.Context, []byte) (issuance.Window, bool, error) {
	return issuance.Window{}, false, nil
}

func (r *failingIssuer) times() []time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.at)
}

// withLoop runs test against a loop in a synctest bubble.
func withLoop(t *testing.T, issuer hosts.Issuer, records staticResolver, workers int, test func(t *testing.T, m *machine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t)
		now := func() time.Time { return time.Now().UTC() }
		fetch := func(fleet.Digest) ([]byte, error) { return nil, fleet.ErrNotFound }
		l, err := hosts.New(hosts.Options{
			State: m.state, Proposer: m, Fetch: fetch, Resolver: records, CAs: singleCA(issuer),
			Challenges: &hosts.Challenges{State: m.state, Proposer: m, Fetch: fetch, Now: now}, Sealer: m.kek,
			Workers:   workers,
			Handshake: func(context.Context, fleet.HostName, string, []netip.Addr) error { return nil },
			Telemetry: observability.Discard(), Now: now,
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := m.loop
		m.check, m.checkDNS = l.Check, l.CheckDNS
		m.tenant(t, "big")
		m.tenant(t, "small")
		go func() { done <- l.Run(ctx) }()
		test(t, m)
		cancel()
		if err := <-done; err != nil && !errors.Is(err, fleet.ErrUnavailable) {
			t.Error(err)
		}
	})
}

func TestLoop_WorkersBoundedAndFair(t *testing.T) {
	r := &failingIssuer{err: &issuance.Problem{Type: "dns", Detail: "no", Status: 400}}
	withLoop(t, r, true, 2, func(t *testing.T, m *machine) {
		for _, n := range []fleet.HostName{
			"a.big.example", "b.big.example", "c.big.example", "d.big.example", "e.big.example", "f.big.example",
		} {
			m.host(t, "big", n, string(n[0])+"1")
		}
		m.host(t, "small", "only.small.example", "s1")
		time.Sleep(30 * time.Second)
		synctest.Wait()
		if r.peak != 2 || len(r.requested) != 7 {
			t.Errorf("peak concurrency %d, requests %v; want 2 and 7 requests", r.peak, r.requested)
		}
		for i, h := range r.requested {
			if h == "only.small.example" && i > 3 {
				t.Errorf("small tenant waited behind %d orders", i)
			}
		}
	})
}

func TestOrder_Backoff(t *testing.T) {
	for _, tc := range []struct {
		name   string
		err    error
		reason string
		// minDelays and maxDelays are the bounds of the delays between attempts.
		minDelays, maxDelays []time.Duration
	}{
		{
			"validation failure", &issuance.Problem{Type: "dns", Detail: "no TXT", Status: 400}, fleet.ReasonCARejected,
			[]time.Duration{time.Minute, 10 * time.Minute, 100 * time.Minute, 24 * time.Hour},
			[]time.Duration{2 * time.Minute, 11 * time.Minute, 101 * time.Minute, 25 * time.Hour},
		},
		{
			"rate limit",
			&issuance.Problem{Type: "rateLimited", Detail: "slow down", Status: 429, RetryAfter: 3 * time.Hour},
			fleet.ReasonCARateLimited,
			[]time.Duration{3 * time.Hour, 3 * time.Hour},
			[]time.Duration{3*time.Hour + 2*time.Second, 3*time.Hour + 2*time.Second},
		},
		{
			"CA unavailable", &issuance.Problem{Detail: "connection refused"}, fleet.ReasonCAUnavailable,
			// the CA's shared backoff starts with the third failure
			[]time.Duration{30 * time.Second, 5 * time.Minute, time.Minute},
			[]time.Duration{92 * time.Second, 16 * time.Minute, 5 * time.Minute},
		},
		{
			"issuer panic", nil, fleet.ReasonCAUnavailable,
			[]time.Duration{30 * time.Second},
			[]time.Duration{92 * time.Second},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := &failingIssuer{err: tc.err}
			withLoop(t, r, true, 4, func(t *testing.T, m *machine) {
				m.host(t, "big", "a.big.example", "a1")
				for minutes := 0; len(r.times()) <= len(tc.minDelays) && minutes < 3*24*60; minutes++ {
					time.Sleep(time.Minute)
					synctest.Wait()
				}
				at := r.times()
				var out []string
				for i, minDelays := range tc.minDelays {
					if i+1 >= len(at) {
						out = append(out, "no attempt")
						continue
					}
					if d := at[i+1].Sub(at[i]); d < minDelays || d > tc.maxDelays[i] {
						out = append(out, d.String())
					}
				}
				if d := cmp.Diff([]string(nil), out); d != "" {
					t.Errorf("delays out of range: %s", d)
				}
				h, _ := m.state.Read().Host("a.big.example")
				if c := h.Observed.Certificate; c.Reason != tc.reason || c.State != fleet.ConditionFalse || c.Message == "" {
					t.Errorf("certificate %+v", c)
				}
				if orders := m.state.Read().OrdersOf(h.Name); len(orders) != 1 {
					t.Errorf("got %d orders, want 1 so that all attempts use the same key", len(orders))
				}
			})
		})
	}
}

func TestCheck_RetriesOrder(t *testing.T) {
	for _, tc := range []struct {
		name        string
		err         *issuance.Problem
		fromTraffic bool
		want        int
	}{
		{"manual check retries", &issuance.Problem{Type: "caa", Detail: "CAA forbids it", Status: 403}, false, 5},
		{"client traffic does not retry", &issuance.Problem{Type: "caa", Detail: "CAA forbids it", Status: 403}, true, 4},
		{
			"rate limit is respected",
			&issuance.Problem{Type: "rateLimited", Detail: "slow down", Status: 429, RetryAfter: 24 * time.Hour}, false, 1,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := &failingIssuer{err: tc.err}
			withLoop(t, r, true, 1, func(t *testing.T, m *machine) {
				m.host(t, "big", "a.big.example", "a1")
				time.Sleep(3 * time.Hour) // the fourth attempt is at 111 minutes and the fifth a day later
				check := m.check
				if tc.fromTraffic {
					check = m.checkDNS
				}
				check("a.big.example")
				time.Sleep(10 * time.Second)
				synctest.Wait()
				if n := len(r.times()); n != tc.want {
					t.Errorf("got %d attempts, want %d; orders %+v", n, tc.want, m.state.Read().OrdersOf("a.big.example"))
				}
			})
		})
	}
}

func TestLoop_ExitsWithoutQuorum(t *testing.T) {
	withLoop(t, &failingIssuer{}, false, 1, func(t *testing.T, m *machine) {
		m.host(t, "big", "a.big.example", "a1")
		time.Sleep(10 * time.Second)
		synctest.Wait()
		m.mu.Lock()
		m.down = true
		m.mu.Unlock()
		time.Sleep(time.Minute)
		synctest.Wait()
		select {
		case err := <-m.loop:
			if !errors.Is(err, fleet.ErrUnavailable) {
				t.Errorf("Run returned %v, want ErrUnavailable", err)
			}
			m.loop <- err
		default:
			t.Error("Run did not return")
		}
	})
}

func TestLoop_DropsDeletedHost(t *testing.T) {
	r := &failingIssuer{err: &issuance.Problem{Type: "dns", Detail: "no", Status: 400}}
	withLoop(t, r, true, 1, func(t *testing.T, m *machine) {
		m.host(t, "big", "a.big.example", "a1")
		time.Sleep(500 * time.Millisecond)
		m.must(t, command.HostDelete{Name: "a.big.example", Tenant: "big"})
		time.Sleep(time.Hour)
		synctest.Wait()
		if len(r.requested) != 1 || len(m.state.Read().Orders()) != 0 {
			t.Errorf("got requests %v and orders %v, want one request and no orders", r.requested, m.state.Read().Orders())
		}
	})
}
