package canary

import (
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/rollout"
)

// baselineWindow is the interval between counter snapshots. The baseline traffic covers one to two such windows.
const baselineWindow = time.Minute

// canaryObserver collects evidence from canary reports. It is not safe for concurrent use.
type canaryObserver struct {
	library CanaryLibrary
	watches map[fleet.TenantID]*changeWatch
	nodes   map[fleet.NodeID]*canaryHistory
}

// changeWatch tracks one tenant's change on its canary.
type changeWatch struct {
	node fleet.NodeID
	// revision identifies the candidate. A different revision starts a new watch.
	revision uint64
	run      workerRun
	// start holds the tenant's counters from when the canary began to run the change.
	start    fleet.TenantCounters
	evidence rollout.Evidence
}

// workerRun identifies one run of a node's worker.
type workerRun struct{ boot, instance, software string }

func workerRunOf(r fleet.Report) workerRun { return workerRun{r.Boot, r.Instance, r.Software} }

// isPlannedRestart reports whether next has a different supervisor instance or version, which indicates a restart by an
// operator or an upgrade. A crashed worker restarts with the same values.
func (l workerRun) isPlannedRestart(next workerRun) bool {
	return l.instance != "" && l.instance != next.instance || l.software != "" && l.software != next.software
}

// canaryHistory holds a canary's latest report and earlier snapshots of its tenant counters.
type canaryHistory struct {
	run                   workerRun
	manifests             []fleet.ManifestReport
	requestedAt           time.Time
	current, recent, past map[fleet.TenantID]fleet.TenantCounters
	rotatedAt             time.Time
}

// add records the counters of a report. They are running totals and may cover only a subset of the tenants.
func (h *canaryHistory) add(r fleet.Report, now time.Time) {
	if h.run.boot != r.Boot || h.current == nil {
		*h = canaryHistory{run: workerRunOf(r), requestedAt: h.requestedAt, current: map[fleet.TenantID]fleet.TenantCounters{}, rotatedAt: now}
	}
	h.manifests = r.Manifests
	if now.Sub(h.rotatedAt) >= baselineWindow {
		h.past, h.recent, h.rotatedAt = h.recent, make(map[fleet.TenantID]fleet.TenantCounters, len(h.current)), now
		maps.Copy(h.recent, h.current)
	}
	for _, c := range r.Counters {
		h.current[c.Tenant] = c
	}
}

// covers reports whether r, which must have been added, is current for tenant t. A report at the counter limit may omit
// active tenants. Tenants without traffic appear in no report and count as covered.
func (h *canaryHistory) covers(r fleet.Report, t fleet.TenantID) bool {
	_, counted := h.current[t]
	return !counted || len(r.Counters) < fleet.MaxCounters || slices.ContainsFunc(r.Counters, func(c fleet.TenantCounters) bool { return c.Tenant == t })
}

// observe updates the evidence from a canary's report.
func (o *canaryObserver) observe(v *state.View, r fleet.Report, now time.Time) {
	h := o.history(v, r.Node)
	last, before := h.run, map[fleet.TenantID]fleet.TenantCounters{}
	var running []fleet.TenantRollout
	for _, c := range v.TenantRollouts() {
		if c.State == fleet.RolloutCanary && c.Node == r.Node && c.Canary != nil {
			running, before[c.Tenant] = append(running, c), h.current[c.Tenant]
		}
	}
	first := h.current == nil
	r = r.MergeKnown(h.run.boot, h.manifests)
	h.add(r, now)
	for _, c := range running {
		if first { // no earlier counters are known, so count from here
			before[c.Tenant] = h.current[c.Tenant]
		}
		w := o.watches[c.Tenant]
		if w == nil || w.revision != c.Canary.Revision || w.node != c.Node {
			w = &changeWatch{node: c.Node, revision: c.Canary.Revision, run: last}
			o.watches[c.Tenant] = w
		}
		g, _ := v.GroupOf(c)
		o.checkRejected(w, g, c, r)
		if w.run.boot != "" && w.run.boot != r.Boot {
			if !w.run.isPlannedRestart(workerRunOf(r)) {
				w.evidence.Restarted = true
				continue
			}
			*w = changeWatch{node: c.Node, revision: c.Canary.Revision} // restart the bake
			before[c.Tenant] = h.current[c.Tenant]
		}
		w.run = workerRunOf(r)
		if w.evidence.From.IsZero() {
			if !o.runsChange(g, c, r) {
				continue
			}
			w.evidence.From, w.start = now, before[c.Tenant]
			w.evidence.Before = trafficBetween(h.past[c.Tenant], w.start)
		}
		total := h.current[c.Tenant]
		if h.covers(r, c.Tenant) {
			w.evidence.Last, w.evidence.BlockedHost, w.evidence.LockedOut = now, total.LockedOutHost, total.LockedOutClients
		}
		w.evidence.During = trafficBetween(w.start, total)
		w.evidence.Panics = total.Panics - min(w.start.Panics, total.Panics)
	}
}

// history returns the history of a node. A new history takes the current worker run from the state.
func (o *canaryObserver) history(v *state.View, id fleet.NodeID) *canaryHistory {
	h := o.nodes[id]
	if h == nil {
		n, _ := v.Node(id)
		h = &canaryHistory{run: workerRun{boot: n.Observed.Boot, software: n.Observed.Software}}
		o.nodes[id] = h
	}
	return h
}

// trafficBetween returns the difference of two totals. If the counters were reset, it counts from zero.
func trafficBetween(from, to fleet.TenantCounters) rollout.Traffic {
	if to.Requests < from.Requests || to.Errors < from.Errors {
		from = fleet.TenantCounters{}
	}
	return rollout.Traffic{Requests: to.Requests - from.Requests, Errors: to.Errors - from.Errors}
}

// checkRejected records whether the canary has rejected the change.
func (o *canaryObserver) checkRejected(w *changeWatch, g fleet.GroupName, c fleet.TenantRollout, r fleet.Report) {
	for _, b := range r.Rejected {
		if b.Tenant != c.Tenant {
			continue
		}
		if d, ok := o.library.CanaryDigest(g, c.Tenant, b.Kind, c.Canary.Revision); ok && d == b.Digest {
			w.evidence.Rejection = b.Reason
		}
	}
}

// runsChange reports whether the canary's manifests contain the tenant's candidate bundles.
func (o *canaryObserver) runsChange(g fleet.GroupName, c fleet.TenantRollout, r fleet.Report) bool {
	for _, kind := range c.Kinds {
		want, ok := o.library.CanaryDigest(g, c.Tenant, kind, c.Canary.Revision)
		if !ok {
			return false
		}
		var got fleet.Digest
		for _, h := range r.Manifests {
			if h.Kind == kind && h.Reason == "" {
				// on error the tree is outdated, and a later report has the current tree
				if raw, err := bundle.Of(c.Tenant, h.Root, o.library.Blob); err == nil && raw != nil {
					got = fleet.DigestOf(raw)
				}
			}
		}
		if got != want {
			return false
		}
	}
	return true
}

// evidence returns the evidence for each watched change.
func (o *canaryObserver) evidence() map[fleet.TenantID]rollout.Evidence {
	out := make(map[fleet.TenantID]rollout.Evidence, len(o.watches))
	for t, w := range o.watches {
		out[t] = w.evidence
	}
	return out
}

// prune deletes the watches of changes that are no longer on a canary.
func (o *canaryObserver) prune(v *state.View) {
	for t, w := range o.watches {
		if r, ok := v.TenantRollout(t); !ok || r.State != fleet.RolloutCanary || r.Canary == nil || r.Canary.Revision != w.revision || r.Node != w.node {
			delete(o.watches, t)
		}
	}
}

// needsReport reports whether to request a report from the group's canary, because it has not confirmed a change yet or
// a bake has ended. Requests are rate-limited.
func (o *canaryObserver) needsReport(v *state.View, p fleet.CanaryPolicy, changes []fleet.TenantRollout, now time.Time) bool {
	h := o.history(v, p.Node)
	if now.Sub(h.requestedAt) < canaryPollInterval {
		return false
	}
	for _, c := range changes {
		if c.State != fleet.RolloutCanary {
			continue
		}
		if w := o.watches[c.Tenant]; w == nil || w.evidence.From.IsZero() || now.Sub(w.evidence.From) >= p.Bake() {
			h.requestedAt = now
			return true
		}
	}
	return false
}
