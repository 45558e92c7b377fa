//nolint:forbidigo // seeded for reproducible test input
package hoststate_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

var phases = []fleet.HostPhase{
	fleet.PhaseClaimed, fleet.PhasePendingDNS, fleet.PhasePreflight, fleet.PhaseOrdering, fleet.PhaseValidating,
	fleet.PhaseIssuing,
	fleet.PhaseDeploying, fleet.PhaseActive, fleet.PhaseRenewing, fleet.PhaseMoved, fleet.PhaseDetached,
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

func randomVerdict(r *rand.Rand) fleet.DNSVerdict {
	if r.IntN(2) == 0 {
		return fleet.DNSVerdict{OK: true}
	}
	return fleet.DNSVerdict{Reason: pick(r, hoststate.Messages).Code, Message: "m"}
}

// randomFacts returns arbitrary facts for h, including impossible combinations.
func randomFacts(r *rand.Rand, h fleet.Host, now time.Time) hoststate.Facts {
	f := hoststate.Facts{Host: h, Now: now, Attempting: r.IntN(2) == 0, Challenged: r.IntN(2) == 0}
	if r.IntN(2) == 0 {
		f.Order = &fleet.Order{
			Host: h.Name, Attempts: r.IntN(3), NextAttempt: now.Add(time.Duration(r.IntN(7200)-3600) * time.Second),
		}
		f.Order.Problem = pick(r, []string{
			"", "garbage", "CA_REJECTED: no", hoststate.Problem(pick(r, hoststate.Messages).Code, "seen", "wanted"),
		})
	}
	if r.IntN(2) == 0 {
		begin := now.Add(-time.Duration(r.IntN(2400)) * time.Hour)
		f.Cert = &fleet.Certificate{
			Host: h.Name, Generation: uint64(r.IntN(3)), NotBefore: begin, NotAfter: begin.Add(90 * 24 * time.Hour),
		}
	}
	if r.IntN(3) > 0 {
		f.Edges = &hoststate.Deployment{Published: r.IntN(2) == 0, Edges: r.IntN(3)}
		f.Edges.Laggards = make([]string, r.IntN(f.Edges.Edges+1))
	}
	return f
}

func TestDecide_TakesOnlyLegalTransitions(t *testing.T) {
	taken := map[hoststate.Transition]bool{}
	for seed := range uint64(400) {
		r := rand.New(rand.NewPCG(seed, 4))
		h, now := claimed(), t0
		for range 200 {
			now = now.Add(pick(r, []time.Duration{0, time.Second, time.Minute, time.Hour, 100 * time.Hour}))
			switch r.IntN(4) {
			case 0:
				h.Observed = hoststate.ApplyDNSCheck(h.Observed, finding(randomVerdict(r), randomVerdict(r)), now, schedule)
			case 1:
				h.Observed = hoststate.ApplyHandshake(h.Observed, uint64(r.IntN(3)),
					pick(r, []error{nil, errors.New("no")}), now, schedule)
			}
			f := randomFacts(r, h, now)
			settle(t, &f, taken)
			h = f.Host
			if t.Failed() {
				t.Fatalf("seed %d", seed)
			}
		}
	}
	for _, e := range hoststate.Transitions {
		if e.From != "" && e.From != fleet.PhaseDeleting && !taken[hoststate.Transition{From: e.From, To: e.To}] {
			t.Errorf("transition from %s to %s was never taken: %s", e.From, e.To, e.When)
		}
	}
}

// settle runs Decide to a fixed point and checks each step.
func settle(t *testing.T, f *hoststate.Facts, taken map[hoststate.Transition]bool) {
	t.Helper()
	for range len(phases) {
		before := f.Host.Observed
		o, p := hoststate.Decide(*f, schedule)
		if before.Phase != o.Phase && !hoststate.CanTransition(before.Phase, o.Phase) {
			t.Errorf("illegal transition from %s to %s: %+v", before.Phase, o.Phase, f)
		}
		taken[hoststate.Transition{From: before.Phase, To: o.Phase}] = true
		if want := hoststate.RollUp(o, f.Now, schedule); o.Status != want || !slices.Contains(phases, o.Phase) {
			t.Errorf("got status %s, want %s: %+v", o.Status, want, o)
		}
		if (o.Phase == fleet.PhaseDetached || o.Phase == fleet.PhaseClaimed) && (p.Order || p.Issue) {
			t.Errorf("a host in phase %s contacts the CA", o.Phase)
		}
		f.Host.Observed = o
		if hoststate.Equal(before, o) {
			return
		}
	}
	t.Errorf("no fixed point: %+v", f)
}

func TestTransitions_AreValid(t *testing.T) {
	for _, e := range hoststate.Transitions {
		if e.When == "" || e.From == e.To || !hoststate.CanTransition(e.From, e.To) && e.From != "" {
			t.Errorf("%+v", e)
		}
	}
	for _, p := range phases {
		if !hoststate.CanTransition(p, fleet.PhaseDeleting) || hoststate.CanTransition(p, fleet.PhaseClaimed) ||
			hoststate.CanTransition(fleet.PhaseTombstone, p) || hoststate.CanTransition(fleet.PhaseDeleting, p) ||
			hoststate.CanTransition(p, fleet.PhaseTombstone) {
			t.Errorf("wrong transitions for phase %s", p)
		}
	}
	if !hoststate.CanTransition(fleet.PhaseDeleting, fleet.PhaseTombstone) ||
		hoststate.CanTransition(fleet.PhaseTombstone, fleet.PhaseDeleting) {
		t.Error("want a transition from deleting to tombstone, and none back")
	}
}

func TestMessages(t *testing.T) {
	seen := map[string]bool{}
	for _, m := range hoststate.Messages {
		if seen[m.Code] || m.Description == "" || m.Action == "" || m.Responsible == "" || m.NextCheck == "" ||
			!strings.HasPrefix(m.Example, m.Code+": ") {
			t.Errorf("%+v", m)
		}
		seen[m.Code] = true
	}
	for _, code := range []string{
		"DNS_MISSING", "DNS_WRONG_TARGET", "DNS_PARTIAL", "DNS_CONFLICT_AAAA", "DNS_PROXIED", "DNS_SERVFAIL",
		"DNSSEC_BOGUS", "CAA_FORBIDDEN", "CAA_LOOKUP_FAILED",
		"CLAIMED_ELSEWHERE", "CA_RATE_LIMITED", "CA_REJECTED_NAME", "CA_UNAVAILABLE", "RENEWAL_BLOCKED",
		"DEPLOY_PARTIAL", "CA_REJECTED", "HTTP_UNREACHABLE",
	} {
		if !seen[code] {
			t.Errorf("%s has no message", code)
		}
	}
	o := hoststate.ApplyDNSCheck(claimed().Observed,
		finding(fleet.DNSVerdict{Reason: fleet.ReasonDNSSECBogus, Message: "m"}, missing), t0, schedule)
	bogus, _ := hoststate.Lookup(fleet.ReasonDNSSECBogus)
	want := []fleet.HostAdvice{
		{
			Condition: "ownership", Reason: "DNSSEC_BOGUS", Observation: "m", RequiredAction: bogus.Action,
			Responsible: fleet.ResponsibleCustomer, NextCheck: t0.Add(time.Second),
		},
		{
			Condition: "routing", Reason: "DNS_MISSING", Observation: "no CNAME", RequiredAction: "set it",
			Responsible: fleet.ResponsibleCustomer, NextCheck: t0.Add(time.Second),
		},
	}
	if d := cmp.Diff(want, hoststate.Advise(o)); d != "" {
		t.Error(d)
	}
}

//go:generate go test -run ^TestPage_MatchesDocs$ -update .

func TestPage_MatchesDocs(t *testing.T) {
	const path = "../../docs/messages.md"
	if *update {
		if err := os.WriteFile(path, []byte(hoststate.Page()), 0o600); err != nil {
			t.Fatal(err)
		}
		return
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(hoststate.Page(), string(raw)); d != "" {
		t.Errorf("docs/messages.md is outdated; run go test ./controlplane/hoststate -run TestPage -update (-want +got):\n%s",
			d)
	}
}
