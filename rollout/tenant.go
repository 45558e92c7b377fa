package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// canaryTimeout is the time a canary has to load a change before the change is requeued.
	canaryTimeout = 30 * time.Second
	// A change is stopped if it locks at least minLockedOut clients out of a host and lets no client through for
	// lockoutDuration. A rule that blocks a flood also locks out most clients, but others still get through.
	minLockedOut, lockoutDuration = 5, 10 * time.Second
)

// lowTrafficThreshold is the error threshold for a tenant with fewer requests than the group's gate requires.
var lowTrafficThreshold = fleet.Threshold{Metric: fleet.MetricErrors, Factor: 2, Margin: 0.05}

// Group is a node group with its pending tenant changes.
type Group struct {
	Bake time.Duration
	// Policy is the group's rollout policy. Its gate also applies to tenant changes.
	Policy fleet.RolloutPolicy
	// Canary is the current or most recent canary node, or empty if there was none.
	Canary  fleet.NodeID
	Nodes   []fleet.Node
	Changes []fleet.TenantRollout
	// Evidence holds the canary's reports for the changes that it runs.
	Evidence map[fleet.TenantID]Evidence
	// RequiredFormats holds the bundle format that each tenant's settings require, if some nodes may not support it.
	// Release is a binary release that supports all formats.
	RequiredFormats map[fleet.TenantID]int
	Release         string
}

// Evidence is the canary's report about one tenant since it loaded a change.
type Evidence struct {
	// From is when the canary loaded the change, or zero if it has not. Last is the time of its latest report.
	From, Last time.Time
	// Rejection is the reason that the canary rejected the change, if it did.
	Rejection string
	// Restarted reports that the canary's worker exited and was restarted.
	Restarted bool
	// Panics counts the panics recovered while handling the tenant's requests.
	Panics uint64
	// BlockedHost is a host that no client can reach anymore. LockedOut counts the clients of that host whose requests
	// are now blocked but would have passed before the change.
	BlockedHost fleet.HostName
	LockedOut   int
	// Before and During are the tenant's traffic on the canary before and since the change.
	Before, During Traffic
}

// Traffic counts requests and the server errors among them.
type Traffic struct{ Requests, Errors uint64 }

func (t Traffic) metrics() workerMetrics {
	return workerMetrics{HealthMetrics: fleet.HealthMetrics{Requests: t.Requests, Errors: t.Errors}}
}

// gate compares a tenant's error rate with its rate before the change. Latency and memory are shared between tenants,
// so they are not evaluated.
func (g Group) gate(e Evidence) fleet.GateCheck {
	t := lowTrafficThreshold
	if minRequests := g.Policy.MinRequests; minRequests > 0 && min(e.Before.Requests, e.During.Requests) >= minRequests {
		t = threshold(g.Policy, fleet.MetricErrors)
	}
	return checkMetric(t, e.During.metrics(), e.Before.metrics())
}

// Advance returns the next steps of the tenant changes, and the time until it should be called again if nothing else
// changes.
//
// Changes go to the canary immediately and concurrently. Each is promoted after its own clean bake. In a single-node
// group, that node is the canary. Changes wait while no node is eligible as the canary.
func (g Group) Advance(now time.Time) (steps []fleet.RolloutStep, wait time.Duration) {
	canary := g.pickCanary()
	wait = canaryTimeout
	var running, waiting []fleet.TenantRollout
	for _, c := range slices.SortedFunc(slices.Values(g.Changes), func(a, b fleet.TenantRollout) int {
		return cmp.Compare(a.Tenant, b.Tenant)
	}) {
		switch {
		case c.Quarantine != nil || c.State == fleet.RolloutStopped:
		case g.Bake == 0:
			steps = append(steps, newStep(c, fleet.RolloutLive, ""))
		case c.State == fleet.RolloutWaiting && canary.ID != "" && g.RequiredFormats[c.Tenant] > canary.Observed.Format:
			if s := newStep(c, fleet.RolloutWaiting,
				fmt.Sprintf("it uses settings that the nodes do not support: upgrade them to release %s or later",
					g.Release)); s.Reason != c.Reason {
				steps = append(steps, s)
			}
		case c.State == fleet.RolloutWaiting:
			waiting = append(waiting, c)
		case c.Node != canary.ID:
			steps = append(steps,
				newStep(c, fleet.RolloutWaiting, fmt.Sprintf("canary node %s is unavailable or no longer eligible", c.Node)))
		default:
			s, retryIn := g.evaluateChange(c, now)
			if s.To == "" {
				running = append(running, c)
				wait = min(wait, retryIn)
				continue
			}
			steps = append(steps, s)
		}
	}
	if canary.ID == "" {
		return steps, wait
	}
	for _, c := range g.nextToStart(running, waiting, now) {
		s := newStep(c, fleet.RolloutCanary, "")
		s.Node, s.Isolated = canary.ID, c.Isolated
		steps = append(steps, s)
	}
	return steps, wait
}

func newStep(c fleet.TenantRollout, to fleet.TenantRolloutState, reason string) fleet.RolloutStep {
	s := fleet.RolloutStep{Tenant: c.Tenant, From: c.State, To: to, Reason: reason, Node: c.Node}
	if c.Canary != nil {
		s.Revision = c.Canary.Revision
	}
	return s
}

// stopForEngineFault stops a change that triggered a bug in the node binary.
func stopForEngineFault(c fleet.TenantRollout, reason string) fleet.RolloutStep {
	s := newStep(c, fleet.RolloutStopped, reason)
	s.EngineFault = true
	return s
}

// pickCanary selects the canary from the eligible nodes with the newest bundle format. It prefers the current canary,
// then the lowest ID.
func (g Group) pickCanary() fleet.Node {
	var best fleet.Node
	for _, n := range g.Nodes {
		newer := n.Observed.Format - best.Observed.Format
		switch {
		case !isCanaryEligible(n):
		case best.ID == "" || newer > 0:
			best = n
		case newer == 0 && best.ID != g.Canary && (n.ID == g.Canary || n.ID < best.ID):
			best = n
		}
	}
	return best
}

// isCanaryEligible reports whether n is representative of its group: up, serving, uncordoned and accepting manifests.
func isCanaryEligible(n fleet.Node) bool {
	return n.Observed.State == fleet.NodeUp && n.Observed.Serving && !n.Spec.Cordoned && n.CheckAccess() == nil &&
		!slices.ContainsFunc(n.Observed.Manifests, func(h fleet.ManifestReport) bool { return h.Reason != "" })
}

// lockedOutFormat is the reason for stopping a change that blocks a whole host. It explains how to do so deliberately.
const lockedOutFormat = "no client can reach %s anymore: node %s blocked previously clean requests from %d clients. If this " +
	"is intended, first detect them (fleetctl detector add . --type custom --experimental), then block " +
	"them once every node has that rule"

// evaluateChange returns the verdict on a change that runs on the canary. If there is none yet, s.To is empty and
// retryIn is the time until there may be one. A canary that stops reporting yields no verdict.
func (g Group) evaluateChange(c fleet.TenantRollout, now time.Time) (s fleet.RolloutStep, retryIn time.Duration) {
	e := g.Evidence[c.Tenant]
	switch {
	case e.Rejection != "":
		return newStep(c, fleet.RolloutStopped, fmt.Sprintf("node %s rejected it: %s", c.Node, e.Rejection)), 0
	case e.Panics > 0:
		return stopForEngineFault(c, fmt.Sprintf("%d requests panicked on node %s while it ran the change",
			e.Panics, c.Node)), 0
	case e.Restarted && c.Isolated:
		return stopForEngineFault(c,
			fmt.Sprintf("the worker on node %s exited twice while running the change, the second time in isolation",
				c.Node)), 0
	case e.Restarted:
		s = newStep(c, fleet.RolloutWaiting,
			fmt.Sprintf("the worker on node %s exited while running the change: retrying in isolation", c.Node))
		s.Isolated = true
		return s, 0
	case g.gate(e).Result == fleet.Fail:
		return newStep(c,
			fleet.RolloutStopped, fmt.Sprintf("%d of %d requests failed on node %s since the change (baseline %.0f %%)",
				e.During.Errors, e.During.Requests, c.Node, 100*g.gate(e).Baseline)), 0
	case e.LockedOut >= minLockedOut && e.Last.Sub(e.From) >= lockoutDuration:
		return newStep(c, fleet.RolloutStopped, fmt.Sprintf(lockedOutFormat, e.BlockedHost, c.Node, e.LockedOut)), 0
	case e.From.IsZero():
		if retryIn = c.Since.Add(canaryTimeout).Sub(now); retryIn <= 0 {
			return newStep(c, fleet.RolloutWaiting,
				fmt.Sprintf("node %s did not load it within %s", c.Node, canaryTimeout)), 0
		}
		return s, retryIn
	case e.LockedOut > 1 && e.Last.Sub(e.From) < canaryTimeout: // wait for more clients before deciding
		return s, time.Second
	case e.Last.Sub(e.From) >= g.Bake:
		return newStep(c, fleet.RolloutLive, ""), 0
	}
	return s, max(0, e.From.Add(g.Bake).Sub(now))
}

// nextToStart returns the waiting changes to start now. A change that needs isolation runs alone, so other changes are
// held back until it has run. Once another change has waited for more than two bake times, the other changes start
// first, unless an isolated change is already running.
func (g Group) nextToStart(running, waiting []fleet.TenantRollout, now time.Time) []fleet.TenantRollout {
	if slices.ContainsFunc(running, func(c fleet.TenantRollout) bool { return c.Isolated }) {
		return nil
	}
	var isolated, shared []fleet.TenantRollout
	urgent := false
	for _, c := range waiting {
		if c.Isolated {
			isolated = append(isolated, c)
			continue
		}
		shared = append(shared, c)
		urgent = urgent || now.Sub(c.Since) > 2*g.Bake
	}
	switch {
	case len(isolated) == 0 || urgent:
		return shared
	case len(running) == 0:
		return isolated[:1]
	}
	return nil
}
