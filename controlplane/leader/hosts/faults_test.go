package hosts_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance/pebbletest"
)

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
	w := newFixtureWith(t, pebbletest.Options{RejectNonces: 20, Slow: true})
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
