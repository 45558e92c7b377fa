package proxy

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// tried tells the trial of a change, if the host has one, what the change does to the request. One that is blocked is judged again, as
// it would have been before.
func (x *exchange) tried(ctx context.Context, d waf.Decision, in waf.Input) {
	t := x.snapshot.Trials[x.host.Name]
	if t == nil || !rules.Analyses(d.Mode.Mode, in.Source) {
		return
	}
	if !d.Block {
		if last := in.Response != nil || !in.Sensitivity.InspectResponses; last && !x.isDetected() && d.EngineError == nil {
			t.Pass()
		}
		return
	}
	if d.Reason == rules.BlockedFailure || !t.Ask(x.client.Addr()) {
		return
	}
	was := t.Before
	if !was.Sensitivity.InspectResponses {
		in.Response = nil
	}
	in.Mode, in.Rules, in.RulesMissing, in.FailPolicy, in.Sensitivity, in.Again = was.Mode, was.Rules, was.RulesMissing, was.FailPolicy, was.Sensitivity, true
	if req := in.Request.Input(); req.Instance != was.Instance {
		req.Instance = was.Instance
		in.Request = request.Parse(req, request.Limits{})
	}
	if old := x.proxy.options.Judge.Judge(ctx, in); !old.Block && len(old.Events) == 0 && old.EngineError == nil {
		t.LockOut()
	}
}

// lockedOut adds to the counters of each tenant, which are sorted, the host of which a change locks out most clients.
func lockedOut(all []fleet.TenantCounters, trials map[fleet.HostName]*state.Trial) {
	for _, name := range slices.Sorted(maps.Keys(trials)) {
		t := trials[name]
		i, known := slices.BinarySearchFunc(all, t.Before.Tenant, func(c fleet.TenantCounters, id fleet.TenantID) int { return cmp.Compare(c.Tenant, id) })
		if n := t.LockedOut(); known && n > all[i].LockedOutClients {
			all[i].LockedOutHost, all[i].LockedOutClients = name, n
		}
	}
}
