package hosts_test

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
)

// watchExclusions returns a channel of the challenges that exclude nodes from DNS.
func (w *fixture) watchExclusions() <-chan fleet.Challenge {
	seen := make(chan fleet.Challenge, 16)
	w.background(func(ctx context.Context) error {
		var known []string
		for ctx.Err() == nil {
			ws := w.state.Watch(state.Challenges)
			for _, c := range w.state.Read().Challenges() {
				if c.Exclusion != nil && !slices.Contains(known, c.Token) {
					known = append(known, c.Token)
					seen <- c
				}
			}
			_ = ws.WatchCtx(ctx) // the loop condition checks ctx
		}
		return nil
	})
	return seen
}

func TestChallenge_ExcludesLateNode(t *testing.T) {
	w := newFixture(t)
	w.setUnresponsive("n2", true)
	exclusions := w.watchExclusions()
	w.background(w.loop(nil).Run)
	h := w.host(t, "acme", "late.example.com", "l3")
	w.setRecords(h.Records(zone)[1])
	got := w.wait(t, h.Name, "partial deployment", func(_ *state.View, h fleet.Host) bool {
		return h.Observed.Phase == fleet.PhaseDeploying && h.Observed.Certificate.Reason == fleet.ReasonDeployPartial
	})
	if c := got.Observed.Certificate; c.State != fleet.ConditionWaiting || c.Message == "" {
		t.Errorf("certificate %+v", c)
	}
	select {
	case c := <-exclusions:
		if d := cmp.Diff([]fleet.NodeID{"n2"}, c.Exclusion.Nodes); d != "" || !c.Exclusion.Until.After(w.now()) ||
			c.Exclusion.Until.After(w.now().Add(fleet.MaxChallengeExclusionTime)) {
			t.Errorf("%s until %s", d, c.Exclusion.Until)
		}
	case <-time.After(30 * time.Second):
		t.Fatal("late node was not excluded from DNS")
	}
	w.wait(t, h.Name, "end of the exclusion", func(v *state.View, _ fleet.Host) bool { return len(v.Challenges()) == 0 })
	if edges, _ := (zoneSource{w.state}).Label("l3"); len(edges) != 2 {
		t.Errorf("DNS has %d nodes after the challenge, want 2", len(edges))
	}
	w.setUnresponsive("n2", false)
	w.wait(t, h.Name, "active", isActive)
	if n := w.ca.Orders(); n != 1 {
		t.Errorf("got %d orders at the CA, want 1", n)
	}
}

func TestChallenge_FallsBackToDNS01(t *testing.T) {
	w := newFixture(t)
	w.setUnresponsive("n1", true)
	w.setUnresponsive("n2", true)
	exclusions := w.watchExclusions()
	w.background(w.loop(nil).Run)
	h := w.host(t, "acme", "fallback.example.com", "l4")
	w.setRecords(h.Records(zone)[1])
	w.wait(t, h.Name, "published HTTP-01 challenge", func(v *state.View, _ fleet.Host) bool {
		return len(v.ChallengesOf(h.Name, fleet.ChallengeHTTP01)) == 1
	})
	w.setRecords(h.Records(zone)[0]) // the DCV record appears while the loop waits for the nodes
	w.wait(t, h.Name, "a certificate", func(v *state.View, h fleet.Host) bool {
		_, ok := v.Certificate(h.Name)
		return ok
	})
	if n := w.ca.Orders(); n != 1 {
		t.Errorf("got %d orders at the CA, want 1", n)
	}
	select {
	case c := <-exclusions:
		t.Errorf("nodes %v were excluded although none would remain", c.Exclusion.Nodes)
	default:
	}
	w.setUnresponsive("n1", false)
	w.setUnresponsive("n2", false)
	w.wait(t, h.Name, "active", isActive)
}

func TestChallenge_TLSALPN01WhenPort80Closed(t *testing.T) {
	w := newFixture(t)
	closed := uint16(1) // nothing listens on this port
	w.background(w.loop(func(o *hosts.Options) {
		o.Resolver = &check.Resolver{Servers: []string{w.resolver}, HTTPPort: closed}
	}).Run)
	vias := make(chan fleet.ChallengeType, 1)
	h := w.host(t, "acme", "handshake.example.com", "l1")
	w.setRecords(h.Records(zone)[1])
	w.wait(t, h.Name, "published challenge", func(v *state.View, _ fleet.Host) bool {
		all := v.Challenges()
		if len(all) == 0 {
			return false
		}
		vias <- all[0].Type
		return true
	})
	if via := <-vias; via != fleet.ChallengeTLSALPN01 {
		t.Errorf("challenge type = %s, want tls-alpn-01", via)
	}
	w.wait(t, h.Name, "active", isActive)
	if n := w.ca.Orders(); n != 1 {
		t.Errorf("got %d orders at the CA, want 1", n)
	}
	w.wait(t, h.Name, "no challenges", func(v *state.View, _ fleet.Host) bool { return len(v.Challenges()) == 0 })
}

func TestChallenge_WildcardUsesDNS01(t *testing.T) {
	w := newFixture(t)
	w.background(w.loop(nil).Run)
	h := w.host(t, "acme", "*.shop.example.com", "lw")
	w.setRecords(h.Records(zone)[0])
	w.wait(t, h.Name, "a certificate", func(v *state.View, h fleet.Host) bool {
		_, ok := v.Certificate(h.Name)
		return ok
	})
	c, _ := w.state.Read().Certificate(h.Name)
	if err := leafOf(t, c).VerifyHostname("anything.shop.example.com"); err != nil {
		t.Error(err)
	}
	if w.ca.Orders() != 1 {
		t.Errorf("got %d orders at the CA, want 1", w.ca.Orders())
	}
}

func TestOrder_BadNoncesAndSlowValidation(t *testing.T) {
	w := newFixtureWith(t, pebble.Options{RejectNonces: 20, Slow: true})
	w.background(w.loop(nil).Run)
	var names []fleet.HostName
	for i, label := range []string{"la", "lb", "lc"} {
		h := w.host(t, "acme", fleet.HostName(label+".example.com"), label)
		w.setRecords(h.Records(zone)[i%2], h.Records(zone)[1])
		names = append(names, h.Name)
	}
	for _, n := range names {
		w.wait(t, n, "active", isActive)
		c, _ := w.state.Read().Certificate(n)
		if c.Generation != 1 || time.Until(c.NotAfter) <= 0 || c.CA != w.ca.Directory {
			t.Errorf("%s: generation %d until %s by %s", n, c.Generation, c.NotAfter, c.CA)
		}
	}
	if n := w.ca.Orders(); n != len(names) {
		t.Errorf("got %d orders at the CA, want %d", n, len(names))
	}
	if a := w.state.Read().CA(w.ca.Directory); a.IsUnavailable() {
		t.Errorf("%+v", a)
	}
}

func TestChallenge_WaitsForSecondaries(t *testing.T) {
	w := newFixture(t)
	var transferred atomic.Bool
	queries := make(chan string, 1024)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	started := make(chan struct{})
	secondary := &mdns.Server{Listener: l, NotifyStartedFunc: func() { close(started) }, Handler: mdns.HandlerFunc(func(rw mdns.ResponseWriter, req *mdns.Msg) {
		m := new(mdns.Msg).SetReply(req)
		name := req.Question[0].Name
		if transferred.Load() {
			for _, c := range w.state.Read().Challenges() {
				m.Answer = append(m.Answer, &mdns.TXT{
					Hdr: mdns.RR_Header{Name: name, Rrtype: mdns.TypeTXT, Class: mdns.ClassINET}, Txt: []string{c.Response},
				})
			}
		}
		_ = rw.WriteMsg(m) // a write error shows as a missing answer
		select {
		case queries <- name:
		default: // the test has stopped reading
		}
	})}
	go func() { _ = secondary.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { _ = secondary.Shutdown() })

	w.background(w.loop(func(o *hosts.Options) { o.Challenges.Servers = []string{l.Addr().String()} }).Run)
	h := w.host(t, "acme", "published.example.com", "l7")
	w.setRecords(h.Records(zone)...)
	for range 3 {
		select {
		case name := <-queries:
			if want := h.DCVName(zone) + "."; name != want {
				t.Fatalf("secondary was queried for %s, want %s", name, want)
			}
		case <-time.After(time.Minute):
			t.Fatal("secondary was not polled again")
		}
	}
	if _, ok := w.state.Read().Certificate(h.Name); ok {
		t.Error("certificate was issued before the secondary had the response")
	}
	transferred.Store(true)
	w.wait(t, h.Name, "a certificate", func(v *state.View, h fleet.Host) bool {
		_, ok := v.Certificate(h.Name)
		return ok
	})
}
