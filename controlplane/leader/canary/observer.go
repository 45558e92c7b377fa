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

// recent is how far back a tenant's traffic is compared with, at least; at most twice that.
const recent = time.Minute

// observer is what canaries showed. It is used by one goroutine.
type observer struct {
	library Library
	watches map[fleet.TenantID]*watch
	nodes   map[fleet.NodeID]*history
}

// watch is one tenant's change on its canary.
type watch struct {
	node fleet.NodeID
	// revision is that of the trial: another one is watched anew.
	revision uint64
	life     life
	// start has the tenant's counters when the canary began to run the change.
	start    fleet.TenantCounters
	evidence rollout.Evidence
}

// life tells the lives of a node's worker apart.
type life struct{ boot, instance, software string }

func lifeOf(r fleet.Report) life { return life{r.Boot, r.Instance, r.Software} }

// planned reports whether the life after l is one that people or an upgrade began, with another supervisor or version. A worker
// that crashed is started again by the same ones.
func (l life) planned(next life) bool {
	return l.instance != "" && l.instance != next.instance || l.software != "" && l.software != next.software
}

// history is what one canary reported last, and the tenants' counters of a minute or two before.
type history struct {
	life              life
	heads             []fleet.ManifestReport
	asked             time.Time
	now, recent, past map[fleet.TenantID]fleet.TenantCounters
	turned            time.Time
}

// add takes the counters of a report. They are totals, of a part of the tenants where there are many.
func (h *history) add(r fleet.Report, now time.Time) {
	if h.life.boot != r.Boot || h.now == nil {
		*h = history{life: lifeOf(r), asked: h.asked, now: map[fleet.TenantID]fleet.TenantCounters{}, turned: now}
	}
	h.heads = r.Manifests
	if now.Sub(h.turned) >= recent {
		h.past, h.recent, h.turned = h.recent, make(map[fleet.TenantID]fleet.TenantCounters, len(h.now)), now
		maps.Copy(h.recent, h.now)
	}
	for _, c := range r.Counters {
		h.now[c.Tenant] = c
	}
}

// tells reports whether r, which was added, says how a tenant does: a full one does not of the tenants that it leaves out,
// but for those without traffic, which are in none.
func (h *history) tells(r fleet.Report, t fleet.TenantID) bool {
	_, counted := h.now[t]
	return !counted || len(r.Counters) < fleet.MaxCounters || slices.ContainsFunc(r.Counters, func(c fleet.TenantCounters) bool { return c.Tenant == t })
}

// see takes a report of a canary.
func (o *observer) see(v *state.View, r fleet.Report, now time.Time) {
	h := o.history(v, r.Node)
	last, before := h.life, map[fleet.TenantID]fleet.TenantCounters{}
	var running []fleet.TenantRollout
	for _, c := range v.TenantRollouts() {
		if c.State == fleet.RolloutCanary && c.Node == r.Node && c.Canary != nil {
			running, before[c.Tenant] = append(running, c), h.now[c.Tenant]
		}
	}
	first := h.now == nil
	r = r.MergeKnown(h.life.boot, h.heads)
	h.add(r, now)
	for _, c := range running {
		if first { // what the node counted before is not known: it counts from here
			before[c.Tenant] = h.now[c.Tenant]
		}
		w := o.watches[c.Tenant]
		if w == nil || w.revision != c.Canary.Revision || w.node != c.Node {
			w = &watch{node: c.Node, revision: c.Canary.Revision, life: last}
			o.watches[c.Tenant] = w
		}
		g, _ := v.GroupOf(c)
		o.refused(w, g, c, r)
		if w.life.boot != "" && w.life.boot != r.Boot {
			if !w.life.planned(lifeOf(r)) {
				w.evidence.Restarted = true
				continue
			}
			*w = watch{node: c.Node, revision: c.Canary.Revision} // the bake begins anew
			before[c.Tenant] = h.now[c.Tenant]
		}
		w.life = lifeOf(r)
		if w.evidence.From.IsZero() {
			if !o.runs(g, c, r) {
				continue
			}
			w.evidence.From, w.start = now, before[c.Tenant]
			w.evidence.Before = since(h.past[c.Tenant], w.start)
		}
		total := h.now[c.Tenant]
		if h.tells(r, c.Tenant) {
			w.evidence.Last, w.evidence.BlockedHost, w.evidence.LockedOut = now, total.LockedOutHost, total.LockedOutClients
		}
		w.evidence.During = since(w.start, total)
		w.evidence.Panics = total.Panics - min(w.start.Panics, total.Panics)
	}
}

// history is what a node reported; of one that is new here, the state says which life of its worker is the current one.
func (o *observer) history(v *state.View, id fleet.NodeID) *history {
	h := o.nodes[id]
	if h == nil {
		n, _ := v.Node(id)
		h = &history{life: life{boot: n.Observed.Boot, software: n.Observed.Software}}
		o.nodes[id] = h
	}
	return h
}

// since is the traffic between two totals; the first is nothing if the counters began anew.
func since(from, to fleet.TenantCounters) rollout.Traffic {
	if to.Requests < from.Requests || to.Errors < from.Errors {
		from = fleet.TenantCounters{}
	}
	return rollout.Traffic{Requests: to.Requests - from.Requests, Errors: to.Errors - from.Errors}
}

// refused looks whether the canary refuses the change.
func (o *observer) refused(w *watch, g fleet.GroupName, c fleet.TenantRollout, r fleet.Report) {
	for _, b := range r.Rejected {
		if b.Tenant != c.Tenant {
			continue
		}
		if d, ok := o.library.CanaryDigest(g, c.Tenant, b.Kind, c.Canary.Revision); ok && d == b.Digest {
			w.evidence.Rejection = b.Reason
		}
	}
}

// runs reports whether the canary has the change: its heads name the tenant's very bundles.
func (o *observer) runs(g fleet.GroupName, c fleet.TenantRollout, r fleet.Report) bool {
	for _, kind := range c.Kinds {
		want, ok := o.library.CanaryDigest(g, c.Tenant, kind, c.Canary.Revision)
		if !ok {
			return false
		}
		var has fleet.Digest
		for _, h := range r.Manifests {
			if h.Kind == kind && h.Reason == "" {
				if raw, err := bundle.Of(c.Tenant, h.Root, o.library.Blob); err == nil && raw != nil { // of a tree that is gone: the next report is of another
					has = fleet.DigestOf(raw)
				}
			}
		}
		if has != want {
			return false
		}
	}
	return true
}

// evidence is what was seen of each change.
func (o *observer) evidence() map[fleet.TenantID]rollout.Evidence {
	out := make(map[fleet.TenantID]rollout.Evidence, len(o.watches))
	for t, w := range o.watches {
		out[t] = w.evidence
	}
	return out
}

// forget drops what was seen of changes that are not on a canary any more.
func (o *observer) forget(v *state.View) {
	for t, w := range o.watches {
		if r, ok := v.TenantRollout(t); !ok || r.State != fleet.RolloutCanary || r.Canary == nil || r.Canary.Revision != w.revision || r.Node != w.node {
			delete(o.watches, t)
		}
	}
}

// due reports whether it is time to ask the canary of a group how it does: it has not said yet that it runs a change, or
// a bake is over and it has not spoken since.
func (o *observer) due(v *state.View, p fleet.CanaryPolicy, changes []fleet.TenantRollout, now time.Time) bool {
	h := o.history(v, p.Node)
	if now.Sub(h.asked) < look {
		return false
	}
	for _, c := range changes {
		if c.State != fleet.RolloutCanary {
			continue
		}
		if w := o.watches[c.Tenant]; w == nil || w.evidence.From.IsZero() || now.Sub(w.evidence.From) >= p.Bake() {
			h.asked = now
			return true
		}
	}
	return false
}
