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
	handle(a, op("release-promote", http.MethodPost, "/v1/releases/{version}/promote", "Open a release to the node groups of the next ring", operators, fleet.PermNodesWrite, fleet.DutyNodeCode).changes(command.TypeNodeReleasesPut).answering(http.StatusOK), a.releasePromote)
	handle(a, op("tenant-update-policy", http.MethodPut, "/v1/tenants/{tenant}/update-policy", "A customer with a node group of its own says when rollouts may reach it: ring, windows, hold and pin", tenantOwn, fleet.PermNodesWrite, fleet.DutyConsole).changes(command.TypeTenantPut).withRevision(), a.tenantTerms)
}

// ReleasePromoteInput names a release that goes on to the next ring.
type ReleasePromoteInput struct {
	Version string `path:"version" maxLength:"40" doc:"version of the release, such as 1.4.2"`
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
	if err := rollout.Promotable(v, r, ring); err != nil {
		return nil, err
	}
	despite, err := fleet.CheckFindings(v.ReleaseFindings(), r, in.Body.IgnoreFindings, callerOf(ctx).reason)
	if err != nil {
		return nil, err
	}
	p.Promotions = maps.Collect(maps.All(p.Promotions))
	p.Promotions[in.Version] = fleet.Promotion{Ring: ring + 1, IgnoredFindings: despite}
	done, err := propose[updates.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
	return &Body[updates.Summary]{Body: done}, err
}

// TermsInput is all that a customer says of rollouts.
type TermsInput struct {
	TenantPath
	Body fleet.UpdatePolicy
}

func (a *API) tenantTerms(ctx context.Context, in *TermsInput) (*Body[fleet.Tenant], error) {
	terms := in.Body
	if terms.HoldUntil = terms.HoldUntil.UTC(); terms.HoldUntil.After(a.o.Now().Add(fleet.MaxFreeze)) {
		return nil, fleet.Invalid("hold_until", "a hold ends by itself: give a time within the next %d days", int(fleet.MaxFreeze.Hours()/24))
	}
	t, err := retryOnConflict(ctx, func() (fleet.Tenant, error) {
		t, err := a.tenant(in.tenant())
		if err != nil {
			return t, err
		}
		if _, sole := a.view().SoleTenant(t.Spec.Group); !sole {
			return t, fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s shares its nodes, and cannot keep updates from others: ask the vendor for a freeze, or for a node group of its own", t.ID)
		}
		t.Spec.UpdatePolicy = &terms
		return propose[fleet.Tenant](ctx, a, command.TenantPut{Put: preconditionFor(ctx, t.Meta), ID: t.ID, Spec: t.Spec})
	})
	return &Body[fleet.Tenant]{Body: t}, err
}
