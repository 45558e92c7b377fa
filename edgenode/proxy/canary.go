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

// recordCanary records how a tenant change under canary affects the request. A blocked request is inspected again under
// the previous configuration, to detect clients that the change locks out.
func (x *exchange) recordCanary(ctx context.Context, d waf.Decision, in waf.Input) {
	t := x.snapshot.Canaries[x.host.Name]
	if t == nil || !rules.Inspects(d.Mode.Mode, in.Source) {
		return
	}
	if !d.Block {
		if last := in.Response != nil || !in.Sensitivity.InspectResponses; last && !x.isDetected() && d.EngineError == nil {
			t.RecordPass()
		}
		return
	}
	if d.Reason == rules.BlockedFailure || !t.ShouldCompare(x.client.Addr()) {
		return
	}
	previous := t.Before
	if !previous.Sensitivity.InspectResponses {
		in.Response = nil
	}
	in.Mode, in.Rules, in.RulesMissing, in.FailPolicy, in.Sensitivity, in.Uncounted = previous.Mode, previous.Rules,
		previous.RulesMissing, previous.FailPolicy, previous.Sensitivity, true
	if req := in.Request.Input(); req.Instance != previous.Instance {
		req.Instance = previous.Instance
		in.Request = request.Parse(req, request.Limits{})
	}
	if old := x.proxy.options.Inspector.Inspect(ctx, in); !old.Block && len(old.Events) == 0 && old.EngineError == nil {
		t.RecordLockout()
	}
}

// addLockouts adds to each tenant's counters the host on which a change locks out the most clients. all must be sorted
// by tenant.
func addLockouts(all []fleet.TenantCounters, canaries map[fleet.HostName]*state.Canary) {
	for _, name := range slices.Sorted(maps.Keys(canaries)) {
		t := canaries[name]
		i, known := slices.BinarySearchFunc(all, t.Before.Tenant, func(c fleet.TenantCounters, id fleet.TenantID) int {
			return cmp.Compare(c.Tenant, id)
		})
		if n := t.LockedOut(); known && n > all[i].LockedOutClients {
			all[i].LockedOutHost, all[i].LockedOutClients = name, n
		}
	}
}
