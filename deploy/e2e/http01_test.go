package e2e_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// addHost adds a host to the demo tenant.
func (f *devFleet) addHost(t *testing.T, name fleet.HostName, origin string) apiv1.HostView {
	t.Helper()
	in := apiv1.HostCreate{Name: string(name), Origins: []fleet.Origin{{URL: origin}}, Mode: fleet.ModeBlock}
	h, err := f.tenant(t).CreateHost(t.Context(), f.Tenant, in)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// awaitHost waits until the host's observed state satisfies ok.
func (f *devFleet) awaitHost(
	t *testing.T, name fleet.HostName, state string, ok func(fleet.HostObserved) bool,
) fleet.HostObserved {
	t.Helper()
	c := f.tenant(t)
	var last apiv1.HostView
	defer func() {
		if t.Failed() {
			t.Logf("%s: %+v", name, last.Observed)
		}
	}()
	eventually(t, fmt.Sprintf("%s is %s", name, state), func() bool {
		h, err := c.GetHost(t.Context(), f.Tenant, name)
		if err == nil {
			last = h
		}
		return err == nil && ok(h.Observed)
	})
	return last.Observed
}

func isActive(o fleet.HostObserved) bool { return o.Status == fleet.StatusActive }

// record returns the host's required DNS record with the given purpose.
func record(t *testing.T, h apiv1.HostView, purpose string) fleet.Record {
	t.Helper()
	for _, r := range h.Records {
		if r.Purpose == purpose {
			return r
		}
	}
	t.Fatalf("no record for %s among %v", purpose, h.Records)
	return fleet.Record{}
}

// edgeClients returns one client per node.
func (f *devFleet) edgeClients(t *testing.T, host fleet.HostName) []edgeClient {
	t.Helper()
	var clients []edgeClient
	for _, e := range f.Edges {
		clients = append(clients, newEdgeClient(t, host, e.Address, loadPool(t, f.ACMERoots)))
	}
	return clients
}

func TestHTTP01(t *testing.T) {
	t.Parallel()
	f := sharedFleet(t)
	const name fleet.HostName = "www.shop.example"
	h := f.addHost(t, name, f.Origin)
	traffic := record(t, h, "traffic")
	f.setDNS(t, traffic.Name, traffic.Type, traffic.Value)
	o := f.awaitHost(t, name, "active", isActive)
	if o.Challenge != fleet.ChallengeHTTP01 {
		t.Errorf("challenge %q", o.Challenge)
	}
	clients := f.edgeClients(t, name)
	if len(clients) < 2 {
		t.Fatalf("%d edges", len(clients))
	}
	for _, v := range clients {
		if status, body, err := v.get(t.Context(), "https", "/hello"); err != nil || status != http.StatusOK ||
			!strings.Contains(body, "origin of "+string(name)) {
			t.Errorf("%s: %d %q %v", v.edge, status, body, err)
		}
		const unknown = "/.well-known/acme-challenge/of-the-customers-own-client"
		for _, scheme := range []string{"http", "https"} {
			if status, body, err := v.get(t.Context(), scheme, unknown); err != nil || status != http.StatusOK ||
				!strings.Contains(body, "saw GET "+unknown) {
				t.Errorf("%s: an unknown token over %s: %d %q %v", v.edge, scheme, status, body, err)
			}
		}
	}
	f.checkAudit(t, name)
	f.checkEvents(t, name, clients)
}

// checkAudit verifies the audit chain and the host's entries: claim, challenge creation and deletion, and certificate
// commit. Every order must use HTTP-01 and succeed.
func (f *devFleet) checkAudit(t *testing.T, name fleet.HostName) {
	t.Helper()
	entries := must(f.operator(t).ListAuditEntries(t.Context(), client.AuditFilter{}))(t)
	if err := fleet.VerifyAudit(entries); err != nil {
		t.Error(err)
	}
	var seen []string
	for _, e := range entries {
		if !strings.Contains(e.Object, string(name)) && !strings.Contains(string(e.After), string(name)) {
			continue
		}
		seen = append(seen, e.Operation+" "+e.Object)
		var order fleet.Order
		if e.Operation == "order_put" && (json.Unmarshal(e.After, &order) != nil ||
			order.Challenge != fleet.ChallengeHTTP01 || order.Problem != "") {
			t.Errorf("order %s", e.After)
		}
	}
	rest := seen
	for _, want := range []string{"host_put", "order_put", "challenge_put", "challenge_delete", "certificate_commit"} {
		i := 0
		for i < len(rest) && !strings.HasPrefix(rest[i], want+" ") {
			i++
		}
		if i == len(rest) {
			t.Fatalf("%s is missing or out of order in the audit log of %s: %q", want, name, seen)
		}
		if want != "challenge_delete" { // may come before or after the certificate commit
			rest = rest[i+1:]
		}
	}
}

// checkEvents sends an attack through each node, waits for its event and marks it as a false positive.
func (f *devFleet) checkEvents(t *testing.T, name fleet.HostName, clients []edgeClient) {
	t.Helper()
	c := f.tenant(t)
	for i, v := range clients {
		page := marker("http01")
		v.expect(t, http.StatusForbidden, attack(page))
		var e fleet.Event
		eventually(t, "the event of "+page, func() (ok bool) {
			e, ok = eventOf(t, c, f.Tenant, page)
			return ok
		})
		if e.Host != name || e.Status != fleet.Blocked || string(e.NodeID) != f.Edges[i].ID {
			t.Errorf("event %+v", e)
		}
		if out := f.must(t, "rule", "explain", "--curl",
			"curl 'https://"+string(name)+attack(page)+"'"); !strings.Contains(out, "blocked") ||
			!strings.Contains(out, e.Rules[0].ID) {
			t.Errorf("rule explain output: %s", out)
		}
		if out := f.must(t, "event", "mark-fp", string(e.ID)); !strings.Contains(out, " added; ") ||
			!strings.Contains(out, "suppresses findings in") {
			t.Errorf("mark-fp output: %s", out)
		}
		eventually(t, "the false positive passes", func() bool {
			status, _, err := v.get(t.Context(), "https", attack(page))
			return err == nil && status == http.StatusOK
		})
		v.expect(t, http.StatusForbidden, attack(marker("http01")))
	}
}

func TestHost_WrongDNSRecords(t *testing.T) {
	t.Parallel()
	f := sharedFleet(t)
	const name fleet.HostName = "wrong.shop.example"
	h := f.addHost(t, name, f.Origin)
	cert, traffic := record(t, h, "certificate"), record(t, h, "traffic")
	f.setDNS(t, cert.Name, cert.Type, "somewhere.example")
	o := f.awaitHost(t, name, "reporting both records", func(o fleet.HostObserved) bool {
		return o.Ownership.Reason == fleet.ReasonDNSWrongTarget && o.Routing.Reason == fleet.ReasonDNSMissing
	})
	checkCondition(t, o.Ownership, "set "+cert.Name+" CNAME "+cert.Value, "somewhere.example")
	checkCondition(t, o.Routing, "set "+traffic.Name+" CNAME "+traffic.Value, "no CNAME and no address")
	if o.Status != fleet.StatusPending || o.Phase != fleet.PhasePendingDNS || o.Challenge != "" {
		t.Errorf("status %s, phase %s, challenge %q", o.Status, o.Phase, o.Challenge)
	}
	f.setDNS(t, traffic.Name, "A", "192.0.2.7")
	o = f.awaitHost(t, name, "reporting the wrong address", func(o fleet.HostObserved) bool {
		return o.Routing.Reason == fleet.ReasonDNSWrongTarget
	})
	checkCondition(t, o.Routing, "set "+traffic.Name+" CNAME "+traffic.Value, "192.0.2.7")

	f.setDNS(t, traffic.Name, "A")
	f.setDNS(t, traffic.Name, traffic.Type, traffic.Value)
	f.setDNS(t, cert.Name, cert.Type, cert.Value)
	if _, err := f.tenant(t).CheckHost(t.Context(), f.Tenant, name); err != nil {
		t.Error(err)
	}
	if o = f.awaitHost(t, name, "active", isActive); o.Challenge != fleet.ChallengeDNS01 ||
		o.Ownership.Action+o.Routing.Action != "" {
		t.Errorf("%+v", o)
	}
	for _, v := range f.edgeClients(t, name) {
		v.expect(t, http.StatusOK, "/")
	}
}

// checkCondition verifies the required action and the observation in a waiting condition.
func checkCondition(t *testing.T, c fleet.Condition, action, observed string) {
	t.Helper()
	if c.Action != action || !strings.Contains(c.Message, observed) || c.State != fleet.ConditionWaiting ||
		c.NextCheck.IsZero() {
		t.Errorf("condition %+v; want action %q and a message with %q", c, action, observed)
	}
}
