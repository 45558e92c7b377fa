package api

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base32"
	"net/http"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

func (a *API) registerHosts() {
	server.Handle(a.Server, server.Operation{
		ID: "host-list", Tag: tagHosts,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/hosts",
		Scope: server.TenantOwn, Permission: fleet.PermHostsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Hosts},
		Summary: "List a tenant's hosts",
	}, a.hostList)
	server.Handle(a.Server, server.Operation{
		ID: "host-create", Tag: tagHosts,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/hosts",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit:       command.TypeHostPut,
		Summary:     "Add a host",
		Description: "The response lists the DNS records to create.",
	}, a.hostCreate)
	server.Handle(a.Server, server.Operation{
		ID: "host-show", Tag: tagHosts,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/hosts/{host}",
		Scope: server.TenantOwn, Permission: fleet.PermHostsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Hosts, state.Clusters, state.Origins, state.TenantRollouts},
		Summary: "Get a host with its conditions and DNS records",
	}, a.hostShow)
	server.Handle(a.Server, server.Operation{
		ID: "host-update", Tag: tagHosts,
		Method: http.MethodPatch, Path: "/v1/tenants/{tenant}/hosts/{host}",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeHostPut, Conditional: true,
		Summary: "Update a host",
	}, a.hostUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "host-check", Tag: tagHosts,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/hosts/{host}/check",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Status:  http.StatusOK,
		Summary: "Recheck a host's DNS records now",
	}, a.hostCheck)
	server.Handle(a.Server, server.Operation{
		ID: "host-delete", Tag: tagHosts,
		Method: http.MethodDelete, Path: "/v1/tenants/{tenant}/hosts/{host}",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeHostRetire, Conditional: true,
		Summary: "Delete a host",
	}, a.hostDelete)
}

// HostPath identifies a host.
type HostPath struct {
	TenantPath
	Host string `path:"host" maxLength:"253" doc:"Hostname."`
}

// HostRead is the request to read a host.
type HostRead struct {
	HostPath
	ReadQuery
}

// hostOrClaim returns the tenant's host or claim. waiting reports that it is a claim that is not served, because
// another tenant claimed an overlapping name first.
func (a *API) hostOrClaim(p HostPath) (h fleet.Host, waiting bool, err error) {
	name := fleet.HostName(strings.TrimSuffix(strings.ToLower(p.Host), "."))
	h, waiting, ok := a.view().TenantHost(p.tenant(), name)
	if !ok {
		return fleet.Host{}, false, fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", name)
	}
	return h, waiting, nil
}

// host returns the tenant's host. It rejects a waiting claim, because the data stored under that name belongs to
// another tenant.
func (a *API) host(p HostPath) (fleet.Host, error) {
	h, waiting, err := a.hostOrClaim(p)
	if waiting {
		return fleet.Host{}, fleet.NewError(fleet.ErrConflict, "host",
			"host %s overlaps another account's unproven claim: prove ownership with the DNS records from 'fleetctl "+
				"host show %[1]s', then try again", h.Name)
	}
	return h, err
}

func (a *API) hostView(h fleet.Host) *Body[apiv1.HostView] {
	v := a.view()
	cluster, _ := v.Cluster()
	_, waiting, _ := v.TenantHost(h.Tenant, h.Name)
	view := apiv1.HostView{
		Host: h, Records: hostname.Records(h, cluster.Zone, v.EdgeAddresses(h)), Advice: hoststate.Advise(h.Observed),
		Contested: waiting && h.Unproven() || v.Contested(h),
		Change:    changeStatus(v, h.Tenant, func(t fleet.TenantRollout) bool { return t.ChangedHost(h) }),
	}
	if !waiting { // otherwise the data under this name belongs to another tenant
		resolved, _ := v.HostOrigins(h.Name)
		view.Services, view.Uninspected = resolved.Services, a.uninspected(h)
	}
	return &Body[apiv1.HostView]{Body: view}
}

// uninspected counts the host's recent requests that overloaded nodes did not inspect. It returns nil if there were
// none.
func (a *API) uninspected(h fleet.Host) *apiv1.UninspectedView {
	if a.o.Uninspected == nil {
		return nil
	}
	counts := a.o.Uninspected(h)
	if counts.Forwarded == 0 && counts.Rejected == 0 {
		return nil
	}
	return &apiv1.UninspectedView{Uninspected: counts, Advice: counts.Advice(h)}
}

func (a *API) hostList(_ context.Context, in *TenantList) (*Body[apiv1.Page[fleet.Host]], error) {
	v := a.view()
	claims := slices.DeleteFunc(v.ClaimsOf(in.tenant()), func(h fleet.Host) bool { return string(h.Name) <= in.Cursor })
	hosts := append(v.HostsAfter(in.tenant(), in.Cursor, in.Limit+1), claims...)
	slices.SortFunc(hosts, func(a, b fleet.Host) int { return cmp.Compare(a.Name, b.Name) })
	return page(hosts, in.Limit, func(h fleet.Host) string { return string(h.Name) }), nil
}

func (a *API) hostShow(_ context.Context, in *HostRead) (*Body[apiv1.HostView], error) {
	h, _, err := a.hostOrClaim(in.HostPath)
	if err != nil {
		return nil, err
	}
	return a.hostView(h), nil
}

// HostCreateInput is the request to create a host.
type HostCreateInput struct {
	TenantPath
	Body apiv1.HostCreate
}

func (a *API) hostCreate(ctx context.Context, in *HostCreateInput) (*Body[apiv1.HostView], error) {
	name, err := hostname.Canonical(in.Body.Name)
	if err != nil {
		return nil, err
	}
	cluster, _ := a.view().Cluster()
	reserved := a.o.ReservedNames
	if server.CallerOf(ctx).Token.Party() == fleet.Vendor {
		reserved = nil
	}
	if err := hostname.CheckReserved(name, cluster.Zone, reserved); err != nil {
		return nil, err
	}
	spec := fleet.HostSpec{
		Origins: in.Body.Origins, Mode: orDefault(in.Body.Mode, fleet.ModeMonitoring), Regions: in.Body.Regions,
	}
	set(&spec.TLS, in.Body.TLS)
	set(&spec.Forwarding, in.Body.Forwarding)
	if spec.Certificate, err = fleet.ParseCertificatePolicy(in.Body.Certificate); err != nil {
		return nil, err
	}
	h, err := a.putHost(ctx, nil, command.HostPut{
		Put: command.Put{Create: true}, Name: name, Tenant: in.tenant(), Label: newLabel(), Spec: spec,
	})
	if err != nil {
		return nil, err
	}
	return a.hostView(h), nil
}

// newLabel returns a DNS label with 130 random bits.
func newLabel() string {
	b := make([]byte, 17)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return "h" + strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(b))[:26]
}

// HostUpdateInput is the request to update a host.
type HostUpdateInput struct {
	HostPath
	Body apiv1.HostUpdate
}

func (a *API) hostUpdate(ctx context.Context, in *HostUpdateInput) (*Body[apiv1.HostView], error) {
	h, err := server.RetryOnConflict(ctx, func() (fleet.Host, error) {
		h, _, err := a.hostOrClaim(in.HostPath)
		if err != nil {
			return h, err
		}
		before := h.Spec.Origins
		set(&h.Spec.Origins, in.Body.Origins)
		set(&h.Spec.Mode, in.Body.Mode)
		set(&h.Spec.Regions, in.Body.Regions)
		set(&h.Spec.TLS, in.Body.TLS)
		set(&h.Spec.Forwarding, in.Body.Forwarding)
		set(&h.Spec.FailPolicy, in.Body.FailPolicy)
		set(&h.Spec.Sensitivity, in.Body.Sensitivity)
		set(&h.Spec.Instance, in.Body.Instance)
		if in.Body.Certificate != nil {
			if h.Spec.Certificate, err = fleet.ParseCertificatePolicy(*in.Body.Certificate); err != nil {
				return h, err
			}
		}
		return a.putHost(ctx, before, command.HostPut{
			Put: server.PreconditionFor(ctx, h.Meta), Name: h.Name, Tenant: h.Tenant, Spec: h.Spec,
		})
	})
	if err != nil {
		return nil, err
	}
	return a.hostView(h), nil
}

func (a *API) hostCheck(_ context.Context, in *HostPath) (*Body[apiv1.HostView], error) {
	h, _, err := a.hostOrClaim(*in)
	if err != nil {
		return nil, err
	}
	if h.Deleting() {
		return nil, fleet.NewError(fleet.ErrConflict, "host",
			"host %s is being deleted, so its DNS is no longer checked", h.Name)
	}
	a.o.Recheck(h.Name)
	return a.hostView(h), nil
}

// HostDeleteInput is the request to delete a host.
type HostDeleteInput struct {
	HostPath
	Force bool `query:"force" doc:"Delete the host even if its DNS still points at the edge. Requires an operator token and a reason."`
}

func (a *API) hostDelete(ctx context.Context, in *HostDeleteInput) (*Body[Empty], error) {
	h, waiting, err := a.hostOrClaim(in.HostPath)
	if err != nil {
		return nil, err
	}
	if h.Deleting() {
		return &Body[Empty]{}, nil
	}
	if !waiting && !a.view().Contested(h) { // the traffic of a contested name may be another tenant's
		if err := a.checkDeletable(ctx, h, in.Force); err != nil {
			return nil, err
		}
	}
	_, err = propose[fleet.Host](ctx, a, command.HostRetire{
		Name: h.Name, Tenant: h.Tenant, IfRevision: server.Precondition(ctx).IfRevision,
	})
	return &Body[Empty]{}, err
}

// checkDeletable rejects a deletion that would break the host's traffic.
func (a *API) checkDeletable(ctx context.Context, h fleet.Host, force bool) error {
	if force {
		if server.CallerOf(ctx).Token.Role != fleet.RoleOperator {
			return fleet.NewError(fleet.ErrDenied, "force",
				"only an operator can force the deletion of a host: change its DNS record first, then delete it without force")
		}
		if server.CallerOf(ctx).Reason == "" {
			return fleet.Invalid("reason",
				"deleting %s while its DNS may point at the edge can break its traffic: give a reason with --reason (header %s)",
				h.Name, server.HeaderReason)
		}
		return nil
	}
	pointing, err := a.o.PointsToEdge(ctx, h)
	switch {
	case err != nil:
		return fleet.NewError(fleet.ErrConflict, "host",
			"the DNS lookup for %s failed (%v), so the host may still receive traffic: try again", h.Name, err)
	case pointing:
		return fleet.NewError(fleet.ErrConflict, "host",
			"DNS of %s still points at the edge, so deleting it would break its traffic: change the record first, then delete",
			h.Name)
	}
	return nil
}

// putHost commits a host's spec. before is the list of origins before the change. A Consul service in that list is
// accepted even if Consul is no longer configured.
func (a *API) putHost(ctx context.Context, before []fleet.Origin, put command.HostPut) (fleet.Host, error) {
	if err := put.Spec.CheckCAs(); err != nil {
		return fleet.Host{}, err
	}
	for _, o := range put.Spec.Origins {
		if !o.IsConsul() {
			continue
		}
		if err := o.Validate(); err != nil {
			return fleet.Host{}, err
		}
		if !a.o.Consul && !slices.ContainsFunc(before, func(b fleet.Origin) bool { return b.URL == o.URL }) {
			return fleet.Host{}, fleet.Invalid("origin",
				"%s: this cluster has no Consul to resolve the service: use the server's address, or have an "+
					"operator set consul.address on every member and restart them", o.URL)
		}
	}
	return propose[fleet.Host](ctx, a, put)
}
