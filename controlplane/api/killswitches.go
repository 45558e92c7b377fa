package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

func (a *API) registerKillSwitches() {
	handle(a, op("killswitch-list", http.MethodGet, "/v1/killswitches", "List active kill switches", operators, fleet.PermNodesRead, fleet.DutyOperating), a.killSwitchList)
	handle(a, op("killswitch-on", http.MethodPost, "/v1/killswitches", "Activate a kill switch, starting with a canary node", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeKillSwitchPut), a.killSwitchOn)
	handle(a, op("killswitch-off", http.MethodDelete, "/v1/killswitches/{id}", "Deactivate a kill switch, starting with a canary node", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeKillSwitchDelete), a.killSwitchOff)
}

func (a *API) killSwitchList(_ context.Context, _ *ReadQuery) (*Body[client.Page[fleet.KillSwitch]], error) {
	return &Body[client.Page[fleet.KillSwitch]]{Body: client.Page[fleet.KillSwitch]{Items: append([]fleet.KillSwitch{}, a.view().KillSwitches()...)}}, nil
}

func (a *API) killSwitchOn(ctx context.Context, in *Input[client.KillSwitchCreate]) (*Body[fleet.KillSwitch], error) {
	if err := a.authorizeAllGroups(ctx); err != nil {
		return nil, err
	}
	b := in.Body
	k, err := propose[fleet.KillSwitch](ctx, a, command.KillSwitchPut{Kind: b.Type, Value: b.Value, Tenant: b.Tenant, ExpiresAt: b.ExpiresAt.UTC()})
	return &Body[fleet.KillSwitch]{Body: k}, err
}

func (a *API) killSwitchOff(ctx context.Context, in *IDPath) (*Body[Empty], error) {
	if err := a.authorizeAllGroups(ctx); err != nil {
		return nil, err
	}
	_, err := propose[any](ctx, a, command.KillSwitchDelete{ID: in.ID})
	return &Body[Empty]{}, err
}

// retrySwitches restarts the rollout of a group's kill switches with the nodes that are up now.
func (a *API) retrySwitches(ctx context.Context, s rollout.Snapshot) (*Body[fleet.NodeRollout], error) {
	v := a.view()
	last := v.SwitchRollouts()[s.Group.Name]
	if last.ID != s.Rollout.ID || last.State == fleet.NodeRolloutSucceeded {
		return nil, fleet.NewError(fleet.ErrConflict, "rollout", "nothing to retry: the group's kill switches come from rollout %s, which is %s", last.ID, last.State)
	}
	next := rollout.PlanSwitches(v, s.Group, last)
	if len(next.NodeUpdates) == 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "rollout", "no node of group %s is up to be the canary: see 'fleetctl node list'", s.Group.Name)
	}
	r, err := propose[fleet.NodeRollout](ctx, a, command.NodeRolloutStart{Rollout: next, Supersede: true})
	return &Body[fleet.NodeRollout]{Body: r}, err
}

// authorizeAllGroups requires permission to operate every group that has nodes, because kill switches apply to all of
// them.
func (a *API) authorizeAllGroups(ctx context.Context) error {
	v := a.view()
	for _, g := range v.Groups() {
		if len(v.NodesOf(g.Name)) == 0 {
			continue
		}
		if err := a.authorizeGroup(ctx, fleet.DutyOperating, g.Name); err != nil {
			return err
		}
	}
	return nil
}

// switches returns the kill switches that apply to a tenant.
func (a *API) switches(t fleet.TenantID) []fleet.BundleSwitch {
	var out []fleet.BundleSwitch
	tenant, _ := a.view().Tenant(t)
	for _, k := range a.view().Switches(tenant.Spec.Group) {
		if k.Tenant == "" || k.Tenant == t {
			out = append(out, k)
		}
	}
	return out
}
