package api

import (
	"context"
	"maps"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
	"github.com/edgefleet/edgefleet/rollout"
)

func (a *API) registerRings() {
	handle(a, op("release-promote", http.MethodPost, "/v1/releases/{version}/promote", "Promote a release to the next ring", operators, fleet.PermNodesWrite, fleet.DutyNodeCode).changes(command.TypeNodeReleasesPut).withStatus(http.StatusOK), a.releasePromote)
	handle(a, op("tenant-update-policy", http.MethodPut, "/v1/tenants/{tenant}/update-policy", "Set the update policy of a tenant with a dedicated node group: ring, maintenance windows, hold and pin", tenantOwn, fleet.PermNodesWrite, fleet.DutyConsole).changes(command.TypeTenantPut).withRevision(), a.tenantUpdatePolicy)
}

// ReleasePromoteInput is the request to promote a release.
type ReleasePromoteInput struct {
	Version string `path:"version" maxLength:"40" doc:"Release version, such as 1.4.2."`
	Body    client.ReleasePromote
}

func (a *API) releasePromote(ctx context.Context, in *ReleasePromoteInput) (*Body[updates.Summary], error) {
	v := a.view()
	p, _ := v.NodeReleases()
	_, digest, ok := p.Release(in.Version)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "version", "release %s is not listed: see 'fleetctl release list'", in.Version)
	}
	r, ring := fleet.ListedRelease{Version: in.Version, Digest: digest}, p.Promotions[in.Version].Ring
	if err := rollout.CheckPromotion(v, r, ring); err != nil {
		return nil, err
	}
	overridden, err := fleet.CheckFindings(v.ReleaseFindings(), r, in.Body.IgnoreFindings, callerOf(ctx).reason)
	if err != nil {
		return nil, err
	}
	p.Promotions = maps.Collect(maps.All(p.Promotions))
	p.Promotions[in.Version] = fleet.Promotion{Ring: ring + 1, IgnoredFindings: overridden}
	summary, err := propose[updates.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
	return &Body[updates.Summary]{Body: summary}, err
}

// UpdatePolicyInput is the request to set a tenant's update policy.
type UpdatePolicyInput struct {
	TenantPath
	Body fleet.UpdatePolicy
}

func (a *API) tenantUpdatePolicy(ctx context.Context, in *UpdatePolicyInput) (*Body[fleet.Tenant], error) {
	policy := in.Body
	if policy.HoldUntil = policy.HoldUntil.UTC(); policy.HoldUntil.After(a.o.Now().Add(fleet.MaxFreeze)) {
		return nil, fleet.Invalid("hold_until", "a hold must expire: choose a time within the next %d days", int(fleet.MaxFreeze.Hours()/24))
	}
	t, err := retryOnConflict(ctx, func() (fleet.Tenant, error) {
		t, err := a.tenant(in.tenant())
		if err != nil {
			return t, err
		}
		if _, sole := a.view().SoleTenant(t.Spec.Group); !sole {
			return t, fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s shares its nodes and cannot delay updates for other tenants: ask the vendor for a freeze or a dedicated node group", t.ID)
		}
		t.Spec.UpdatePolicy = &policy
		return propose[fleet.Tenant](ctx, a, command.TenantPut{Put: preconditionFor(ctx, t.Meta), ID: t.ID, Spec: t.Spec})
	})
	return &Body[fleet.Tenant]{Body: t}, err
}
