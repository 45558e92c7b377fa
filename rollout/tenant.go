// Package rollout decides how changes reach nodes in stages: what goes to a canary, what from there to the other nodes, and
// what is stopped.
//
// It is policy and nothing else: functions of what they are given, without clock, state or I/O. Who calls them, the
// leader's loops, records the result; the state machine checks that it still fits.
package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// patience is how long a canary may take to run a change before another node is asked.
	patience = 30 * time.Second
	// minLockedOut is the least number of clients that says that nobody gets through, and lockout for how long nobody must: who blocks a
	// flood has most clients locked out, and still others get through.
	minLockedOut, lockout = 5, 10 * time.Second
)

// coarse says which share of failed requests is a rise, where a tenant has fewer requests than the group's gate wants.
var coarse = fleet.Threshold{Metric: fleet.MetricErrors, Factor: 2, Margin: 0.05}

// Group is a node group with the tenants' changes that not all of its nodes run.
type Group struct {
	Bake time.Duration
	// Policy is that of all rollouts in the group: its gate judges these changes too.
	Policy fleet.RolloutPolicy
	// Canary is the node that runs changes first, or did last; empty before the first.
	Canary  fleet.NodeID
	Nodes   []fleet.Node
	Changes []fleet.TenantRollout
	// Seen is what the canary showed of the changes that it runs.
	Seen map[fleet.TenantID]Evidence
	// Needs are the formats of bundles that tenants' settings need, as far as there are nodes that may be too old for them. Release knows
	// every format.
	Needs   map[fleet.TenantID]int
	Release string
}

// Evidence is what a canary reported of one tenant since it began to run a change.
type Evidence struct {
	// From is when the canary began to run the change; zero before. Last is when it was heard of last.
	From, Last time.Time
	// Refused is why the canary does not load the change; empty if it does.
	Refused string
	// Restarted: the canary's worker ended and began anew.
	Restarted bool
	// Panics were caught while requests of the tenant were handled.
	Panics uint64
	// Closed is a host to which nobody gets through any more; LockedOut counts its clients of which a request was blocked in which nothing
	// was found before the change.
	Closed    fleet.HostName
	LockedOut int
	// Before is the tenant's traffic on the canary until the change, During since.
	Before, During Traffic
}

// Traffic counts requests and those of them that were answered with an error of the server.
type Traffic struct{ Requests, Errors uint64 }

func (t Traffic) workers() workers {
	return workers{HealthMetrics: fleet.HealthMetrics{Requests: t.Requests, Errors: t.Errors}}
}

// gate compares a tenant's errors with its own before the change. A worker's time and memory are all tenants', and say nothing of one.
func (g Group) gate(e Evidence) fleet.GateCheck {
	t := coarse
	if least := g.Policy.MinRequests; least > 0 && min(e.Before.Requests, e.During.Requests) >= least {
		t = threshold(g.Policy, fleet.MetricErrors)
	}
	return check(t, e.During.workers(), e.Before.workers())
}

// Advance says what becomes of the tenants' changes now, and after which time to ask again if nothing else happens.
//
// Each goes to the canary at once, beside others', and from there to all nodes after its own clean bake: none waits for
// another. A group of one node has that one as its canary. While no node can be the canary, changes wait.
func (g Group) Advance(now time.Time) (steps []fleet.RolloutStep, wait time.Duration) {
	canary := g.pick()
	wait = patience
	var running, waiting []fleet.TenantRollout
	for _, c := range slices.SortedFunc(slices.Values(g.Changes), func(a, b fleet.TenantRollout) int { return cmp.Compare(a.Tenant, b.Tenant) }) {
		switch {
		case c.Quarantine != nil || c.State == fleet.RolloutStopped:
		case g.Bake == 0:
			steps = append(steps, step(c, fleet.RolloutLive, ""))
		case c.State == fleet.RolloutWaiting && canary.ID != "" && g.Needs[c.Tenant] > canary.Observed.Format:
			if s := step(c, fleet.RolloutWaiting, fmt.Sprintf("it has settings that the nodes do not know: upgrade them to release %s or a newer one", g.Release)); s.Reason != c.Reason {
				steps = append(steps, s)
			}
		case c.State == fleet.RolloutWaiting:
			waiting = append(waiting, c)
		case c.Node != canary.ID:
			steps = append(steps, step(c, fleet.RolloutWaiting, fmt.Sprintf("node %s, which ran it first, is away or cannot be the canary any more", c.Node)))
		default:
			s, left := g.judge(c, now)
			if s.To == "" {
				running = append(running, c)
				wait = min(wait, left)
				continue
			}
			steps = append(steps, s)
		}
	}
	if canary.ID == "" {
		return steps, wait
	}
	for _, c := range g.next(running, waiting, now) {
		s := step(c, fleet.RolloutCanary, "")
		s.Node, s.Isolated = canary.ID, c.Isolated
		steps = append(steps, s)
	}
	return steps, wait
}

func step(c fleet.TenantRollout, to fleet.TenantRolloutState, reason string) fleet.RolloutStep {
	s := fleet.RolloutStep{Tenant: c.Tenant, From: c.State, To: to, Reason: reason, Node: c.Node}
	if c.Candidate != nil {
		s.Revision = c.Candidate.Revision
	}
	return s
}

// defect stops a change that met a fault of the nodes' program.
func defect(c fleet.TenantRollout, reason string) fleet.RolloutStep {
	s := step(c, fleet.RolloutStopped, reason)
	s.Defect = true
	return s
}

// pick is the canary: among the nodes that can be, and of those that understand the newest bundles, the one that is, else the first.
func (g Group) pick() fleet.Node {
	var best fleet.Node
	for _, n := range g.Nodes {
		newer := n.Observed.Format - best.Observed.Format
		switch {
		case !fit(n):
		case best.ID == "" || newer > 0:
			best = n
		case newer == 0 && best.ID != g.Canary && (n.ID == g.Canary || n.ID < best.ID):
			best = n
		}
	}
	return best
}

// fit reports whether what a node shows says something of the others: it is heard of, serves, and takes heads.
func fit(n fleet.Node) bool {
	return n.Observed.State == fleet.NodeUp && n.Observed.Serving && !n.Spec.Cordoned && n.CheckAccess() == nil &&
		!slices.ContainsFunc(n.Observed.Manifests, func(h fleet.ManifestReport) bool { return h.Reason != "" })
}

// lockedOut says why a change is stopped that closes a host, and how to close one on purpose.
const lockedOut = "nobody gets through to %s any more: node %s blocked requests of %d clients in which nothing was found before. " +
	"If that is meant, first have them found (fleetctl detector add . --type custom --experimental), and block them when every node has that"

// judge is the verdict on a change that the canary runs; without one yet, To is empty, and left the time until there may
// be. Nothing heard is no verdict.
func (g Group) judge(c fleet.TenantRollout, now time.Time) (s fleet.RolloutStep, left time.Duration) {
	e := g.Seen[c.Tenant]
	switch {
	case e.Refused != "":
		return step(c, fleet.RolloutStopped, fmt.Sprintf("node %s does not load it: %s", c.Node, e.Refused)), 0
	case e.Panics > 0:
		return defect(c, fmt.Sprintf("%d requests panicked on node %s while it ran the change", e.Panics, c.Node)), 0
	case e.Restarted && c.Isolated:
		return defect(c, fmt.Sprintf("the worker of node %s ended twice while it ran the change, the second time without other changes", c.Node)), 0
	case e.Restarted:
		s = step(c, fleet.RolloutWaiting, fmt.Sprintf("the worker of node %s ended while it ran the change: it is tried again, alone", c.Node))
		s.Isolated = true
		return s, 0
	case g.gate(e).Result == fleet.Fail:
		return step(c, fleet.RolloutStopped, fmt.Sprintf("%d of %d requests failed on node %s since the change, before it %.0f %%", e.During.Errors, e.During.Requests, c.Node, 100*g.gate(e).Baseline)), 0
	case e.LockedOut >= minLockedOut && e.Last.Sub(e.From) >= lockout:
		return step(c, fleet.RolloutStopped, fmt.Sprintf(lockedOut, e.Closed, c.Node, e.LockedOut)), 0
	case e.From.IsZero():
		if left = c.Since.Add(patience).Sub(now); left <= 0 {
			return step(c, fleet.RolloutWaiting, fmt.Sprintf("node %s did not take it within %s", c.Node, patience)), 0
		}
		return s, left
	case e.LockedOut > 1 && e.Last.Sub(e.From) < patience: // a few more clients will tell
		return s, time.Second
	case e.Last.Sub(e.From) >= g.Bake:
		return step(c, fleet.RolloutLive, ""), 0
	}
	return s, max(0, e.From.Add(g.Bake).Sub(now))
}

// next are the changes that begin now. One that must be alone on the canary takes turns with the others: those wait for
// it no longer than two bakes.
func (g Group) next(running, waiting []fleet.TenantRollout, now time.Time) []fleet.TenantRollout {
	if slices.ContainsFunc(running, func(c fleet.TenantRollout) bool { return c.Isolated }) {
		return nil
	}
	var alone, together []fleet.TenantRollout
	urgent := false
	for _, c := range waiting {
		if c.Isolated {
			alone = append(alone, c)
			continue
		}
		together = append(together, c)
		urgent = urgent || now.Sub(c.Since) > 2*g.Bake
	}
	switch {
	case len(alone) == 0 || urgent:
		return together
	case len(running) == 0:
		return alone[:1]
	}
	return nil
}
