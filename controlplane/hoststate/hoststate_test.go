package hoststate_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

var t0 = time.Date(2026, 11, 21, 12, 0, 0, 0, time.UTC)

// claimed returns a newly added host.
func claimed() fleet.Host {
	c := fleet.Condition{State: fleet.ConditionUnknown, Since: t0, NextCheck: t0}
	return fleet.Host{Name: "api.example.com", Tenant: "acme", Observed: fleet.HostObserved{
		Phase: fleet.PhaseClaimed, Status: fleet.StatusPending, Ownership: c, Certificate: c, Routing: c,
	}}
}

var (
	correct  = fleet.DNSVerdict{OK: true}
	servfail = fleet.DNSVerdict{Reason: fleet.ReasonDNSServfail, Message: "SERVFAIL"}
	missing  = fleet.DNSVerdict{Reason: fleet.ReasonDNSMissing, Message: "no CNAME", Action: "set it"}
)

var (
	deployed = &hoststate.Deployment{Published: true, Edges: 1}
	lagging  = &hoststate.Deployment{Published: true, Edges: 2, Laggards: []string{"n1"}}
	schedule = hoststate.Schedule{Scale: 1}
)

func checkDNS(o fleet.HostObserved, f fleet.DNSFinding, now time.Time) fleet.HostObserved {
	return hoststate.ApplyDNSCheck(o, f, now, schedule)
}

// decide runs Decide to a fixed point. It returns the observed state, the names of the due actions and the wake time.
func decide(f hoststate.Facts) (fleet.HostObserved, []string, time.Time) {
	o, p := hoststate.Decide(f, schedule)
	for range hoststate.Transitions { // the host needs several transitions to reach its target phase
		if hoststate.Equal(o, f.Host.Observed) {
			break
		}
		f.Host.Observed = o
		o, p = hoststate.Decide(f, schedule)
	}
	var actions []string
	for _, x := range []struct {
		name string
		due  bool
	}{{"dns", p.DNS}, {"order", p.Order}, {"issue", p.Issue}, {"handshake", p.Handshake}} {
		if x.due {
			actions = append(actions, x.name)
		}
	}
	return o, actions, p.Wake
}

func finding(certificate, traffic fleet.DNSVerdict) fleet.DNSFinding {
	return fleet.DNSFinding{Certificate: certificate, Traffic: traffic, OwnershipProven: traffic.OK}
}

// checked returns a host after one DNS check.
func checked(certificate, traffic fleet.DNSVerdict) fleet.Host {
	h := claimed()
	h.Observed = checkDNS(h.Observed, finding(certificate, traffic), t0)
	return h
}

// serving returns a host with a verified certificate of generation 1.
func serving(certificate, traffic fleet.DNSVerdict) fleet.Host {
	h := checked(certificate, traffic)
	h.Observed.VerifiedGeneration = 1
	return h
}

func order(attempts int, problem string, next time.Time) *fleet.Order {
	return &fleet.Order{
		Host: "api.example.com", State: fleet.OrderQueued, Challenge: fleet.ChallengeDNS01, Attempts: attempts,
		Problem: problem, NextAttempt: next,
	}
}

func cert(generation uint64) *fleet.Certificate {
	return &fleet.Certificate{
		Host: "api.example.com", Generation: generation, NotBefore: t0.Add(-time.Hour),
		NotAfter: t0.Add(-time.Hour).Add(90 * 24 * time.Hour),
	}
}

func TestDecide(t *testing.T) {
	renewal := cert(1).RenewAt()
	failedHandshake := checked(correct, correct)
	failedHandshake.Observed.Certificate = fleet.Condition{
		State: fleet.ConditionWaiting, Reason: fleet.ReasonDeployPartial, Message: "handshake: no", Since: t0,
		NextCheck: t0.Add(5 * time.Second),
	}
	broken := serving(correct, correct)
	broken.Observed = checkDNS(broken.Observed, finding(missing, missing), t0.Add(time.Hour))
	unresolvable := serving(correct, correct)
	unresolvable.Observed = checkDNS(unresolvable.Observed, finding(servfail, servfail), t0.Add(time.Hour))
	for _, tc := range []struct {
		name    string
		facts   hoststate.Facts
		phase   fleet.HostPhase
		status  fleet.HostStatus
		cert    fleet.ConditionState
		reason  string
		actions []string
	}{
		{
			"new host checks DNS",
			hoststate.Facts{Host: claimed()},
			fleet.PhaseClaimed, fleet.StatusPending,
			fleet.ConditionWaiting, "",
			[]string{"dns"},
		},
		{
			"waits without records",
			hoststate.Facts{Host: checked(missing, missing)},
			fleet.PhasePendingDNS,
			fleet.StatusPending, fleet.ConditionWaiting, "", nil,
		},
		{
			"fails after a week without records",
			hoststate.Facts{Host: checked(missing, missing), Now: t0.Add(8 * 24 * time.Hour)},
			fleet.PhasePendingDNS,
			fleet.StatusFailed, fleet.ConditionWaiting, "",
			[]string{"dns"},
		},
		{
			"orders with the certificate record",
			hoststate.Facts{Host: checked(correct, missing)},
			fleet.PhasePreflight, fleet.StatusPending, fleet.ConditionWaiting, "",
			[]string{"order"},
		},
		{
			"orders with the traffic record",
			hoststate.Facts{Host: checked(missing, correct)},
			fleet.PhasePreflight,
			fleet.StatusPending, fleet.ConditionWaiting, "",
			[]string{"order"},
		},
		{
			"attempts a due order",
			hoststate.Facts{Host: checked(correct, correct), Order: order(0, "", t0)},
			fleet.PhaseOrdering, fleet.StatusPending, fleet.ConditionWaiting, "",
			[]string{"issue"},
		},
		{
			"failed order waits", hoststate.Facts{
				Host: checked(correct, correct), Order: order(1, "CA_REJECTED: dns: no TXT", t0.Add(time.Minute)),
			}, fleet.PhaseOrdering, fleet.StatusAttention, fleet.ConditionFalse, fleet.ReasonCARejected, nil,
		},
		{
			"failed order is retried", hoststate.Facts{
				Host: checked(correct, correct), Order: order(1, "CA_REJECTED: dns: no TXT", t0.Add(time.Minute)),
				Now: t0.Add(time.Minute),
			}, fleet.PhaseOrdering, fleet.StatusAttention, fleet.ConditionFalse, fleet.ReasonCARejected, []string{"issue"},
		},
		{
			"rejected name fails", hoststate.Facts{
				Host: checked(correct, correct), Order: order(1, "CA_REJECTED_NAME: policy", t0.Add(time.Minute)),
			}, fleet.PhaseOrdering, fleet.StatusFailed, fleet.ConditionFalse, fleet.ReasonCARejectedName, nil,
		},
		{
			"deploys a new certificate",
			hoststate.Facts{Host: checked(correct, correct), Cert: cert(1)},
			fleet.PhaseDeploying, fleet.StatusPending, fleet.ConditionWaiting, fleet.ReasonDeployPartial, nil,
		},
		{
			"waits for lagging nodes",
			hoststate.Facts{Host: checked(correct, correct), Cert: cert(1), Edges: lagging},
			fleet.PhaseDeploying, fleet.StatusPending, fleet.ConditionWaiting, fleet.ReasonDeployPartial, nil,
		},
		{
			"verifies a deployed certificate",
			hoststate.Facts{Host: checked(correct, correct), Cert: cert(1), Edges: deployed},
			fleet.PhaseDeploying,
			fleet.StatusPending, fleet.ConditionWaiting, fleet.ReasonDeployPartial,
			[]string{"handshake"},
		},
		{
			"failed handshake waits",
			hoststate.Facts{Host: failedHandshake, Cert: cert(1), Edges: deployed},
			fleet.PhaseDeploying, fleet.StatusPending, fleet.ConditionWaiting, fleet.ReasonDeployPartial, nil,
		},
		{
			"failed handshake is retried",
			hoststate.Facts{Host: failedHandshake, Cert: cert(1), Edges: deployed, Now: t0.Add(5 * time.Second)},
			fleet.PhaseDeploying, fleet.StatusPending, fleet.ConditionWaiting, fleet.ReasonDeployPartial,
			[]string{"handshake"},
		},
		{
			"verified host is active",
			hoststate.Facts{Host: serving(correct, correct), Cert: cert(1)},
			fleet.PhaseActive, fleet.StatusActive, fleet.ConditionTrue, "", nil,
		},
		{
			"pending without the traffic record",
			hoststate.Facts{Host: serving(correct, missing), Cert: cert(1)},
			fleet.PhaseActive, fleet.StatusPending, fleet.ConditionTrue, "", nil,
		},
		{
			"removed records need attention",
			hoststate.Facts{Host: broken, Cert: cert(1), Now: t0.Add(time.Hour)},
			fleet.PhaseMoved, fleet.StatusAttention, fleet.ConditionTrue, "", nil,
		},
		{
			"renews with a third of the lifetime left",
			hoststate.Facts{Host: serving(correct, correct), Cert: cert(1), Now: renewal},
			fleet.PhaseActive,
			fleet.StatusActive, fleet.ConditionTrue, "",
			[]string{"dns", "order"},
		},
		{
			"no second order during a renewal",
			hoststate.Facts{
				Host: serving(correct, correct), Cert: cert(1), Order: order(0, "", renewal.Add(time.Hour)), Now: renewal,
			},
			fleet.PhaseRenewing, fleet.StatusActive, fleet.ConditionTrue, "",
			[]string{"dns"},
		},
		{
			"failed renewal needs attention",
			hoststate.Facts{
				Host: serving(correct, correct), Cert: cert(1),
				Order: order(1, "CA_REJECTED: no", renewal.Add(time.Hour)), Now: renewal,
			},
			fleet.PhaseRenewing, fleet.StatusAttention, fleet.ConditionWaiting, fleet.ReasonRenewalBlocked,
			[]string{"dns"},
		},
		{
			"renewal is blocked without records",
			hoststate.Facts{Host: serving(missing, missing), Cert: cert(1), Now: renewal},
			fleet.PhaseActive,
			fleet.StatusAttention, fleet.ConditionWaiting, fleet.ReasonRenewalBlocked,
			[]string{"dns"},
		},
		{
			"blocked renewal fails at expiry",
			hoststate.Facts{Host: serving(missing, missing), Cert: cert(1), Now: cert(1).NotAfter},
			fleet.PhaseActive,
			fleet.StatusFailed, fleet.ConditionFalse, fleet.ReasonRenewalBlocked,
			[]string{"dns"},
		},
		{
			"stays active while deploying a renewal",
			hoststate.Facts{Host: serving(correct, correct), Cert: cert(2), Edges: lagging},
			fleet.PhaseRenewing,
			fleet.StatusActive, fleet.ConditionWaiting, fleet.ReasonDeployPartial, nil,
		},
		{
			"detaches a week after moving",
			hoststate.Facts{Host: broken, Cert: cert(1), Now: t0.Add(8 * 24 * time.Hour)},
			fleet.PhaseDetached,
			fleet.StatusSuspended, fleet.ConditionTrue, "",
			[]string{"dns"},
		},
		{
			"detached host is not renewed",
			hoststate.Facts{Host: broken, Cert: cert(1), Now: renewal},
			fleet.PhaseDetached, fleet.StatusSuspended, fleet.ConditionWaiting, fleet.ReasonRenewalBlocked,
			[]string{"dns"},
		},
		{
			"SERVFAIL does not detach",
			hoststate.Facts{Host: unresolvable, Cert: cert(1), Now: t0.Add(8 * 24 * time.Hour)},
			fleet.PhaseActive,
			fleet.StatusAttention, fleet.ConditionTrue, "",
			[]string{"dns"},
		},
		{
			"CAA failure stays in preflight",
			hoststate.Facts{
				Host: checked(correct, correct),
				Order: order(0, hoststate.Problem(fleet.ReasonCAAForbidden, "example.com allows only digicert.com",
					"add it"), t0.Add(time.Minute)),
			},
			fleet.PhasePreflight, fleet.StatusFailed, fleet.ConditionFalse, fleet.ReasonCAAForbidden, nil,
		},
		{
			"published challenge is validating",
			hoststate.Facts{
				Host: checked(correct, correct), Order: order(0, "", t0), Attempting: true, Challenged: true,
			},
			fleet.PhaseValidating, fleet.StatusPending, fleet.ConditionWaiting, "",
			[]string{"issue"},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.facts.Now.IsZero() {
				tc.facts.Now = t0
			}
			o, actions, wake := decide(tc.facts)
			if o.Phase != tc.phase || o.Status != tc.status || o.Certificate.State != tc.cert ||
				o.Certificate.Reason != tc.reason {
				t.Errorf("got phase %s, status %s, certificate %+v", o.Phase, o.Status, o.Certificate)
			}
			if d := cmp.Diff(tc.actions, actions); d != "" {
				t.Error(d)
			}
			if !wake.IsZero() && !wake.After(tc.facts.Now) {
				t.Errorf("got wake time %s, want after %s", wake, tc.facts.Now)
			}
			if len(actions) == 0 && wake.IsZero() {
				t.Error("got no action and no wake time")
			}
			tc.facts.Host.Observed = o
			if again, _, _ := decide(tc.facts); !cmp.Equal(o, again) {
				t.Errorf("Decide is not idempotent: %s", cmp.Diff(o, again))
			}
		})
	}
}

func TestApplyDNSCheck_BacksOff(t *testing.T) {
	h, now := claimed(), t0
	counts := map[string]int{}
	for now.Before(t0.Add(9 * 24 * time.Hour)) {
		h.Observed = checkDNS(h.Observed, finding(missing, missing), now)
		switch age := now.Sub(t0); {
		case age < 30*time.Second:
			counts["30s"]++
		case age < 2*time.Minute:
			counts["2m"]++
		case age < 10*time.Minute:
			counts["10m"]++
		case age < time.Hour:
			counts["1h"]++
		case age < 24*time.Hour:
			counts["1d"]++
		case age < 7*24*time.Hour:
			counts["7d"]++
		default:
			counts["later"]++
		}
		now = h.Observed.Routing.NextCheck
	}
	want := map[string]int{"30s": 30, "2m": 18, "10m": 32, "1h": 50, "1d": 276, "7d": 144, "later": 2}
	if d := cmp.Diff(want, counts); d != "" {
		t.Error(d)
	}
	h.Observed = checkDNS(h.Observed, finding(correct, correct), now)
	if o := h.Observed; o.Ownership.State != fleet.ConditionTrue || !o.Ownership.Since.Equal(now) ||
		!o.Routing.NextCheck.Equal(now.Add(time.Hour)) || o.Ownership.Message != "" {
		t.Errorf("with correct records: got %+v", o.Ownership)
	}
	h.Observed = checkDNS(h.Observed, finding(missing, correct), now.Add(time.Hour))
	if o := h.Observed; o.Challenge != fleet.ChallengeHTTP01 || o.Ownership.State != fleet.ConditionTrue {
		t.Errorf("with only the traffic record: got %+v, want ownership and HTTP-01", o)
	}
	h.Observed = checkDNS(h.Observed, finding(missing, missing), now.Add(2*time.Hour))
	if o := h.Observed; o.Routing.State != fleet.ConditionFalse ||
		!o.Routing.NextCheck.Equal(now.Add(2*time.Hour+time.Second)) {
		t.Errorf("after the records were removed: got %+v", o.Routing)
	}
}

func TestApplyDNSCheck_WildcardNeedsCertificateRecord(t *testing.T) {
	f := finding(missing, correct)
	f.DNSOnly = true
	o := checkDNS(claimed().Observed, f, t0)
	if o.Challenge != "" || o.Ownership.State != fleet.ConditionWaiting ||
		o.Ownership.Reason != fleet.ReasonDNSMissing || o.Routing.State != fleet.ConditionTrue {
		t.Errorf("%+v", o)
	}
	f.Certificate = correct
	if o = checkDNS(o, f, t0); o.Challenge != fleet.ChallengeDNS01 || o.Ownership.State != fleet.ConditionTrue {
		t.Errorf("with the certificate record: %+v", o)
	}
}
