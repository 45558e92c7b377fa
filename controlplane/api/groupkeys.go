package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerGroupKeys() {
	handle(a, op("group-keys", http.MethodGet, "/v1/groups/{name}/keys", "Get the key epoch and rekey progress of a node group", operators, fleet.PermNodesRead, fleet.DutyOperating), a.groupKeys)
	handle(a, op("group-rekey", http.MethodPost, "/v1/groups/{name}/rekey", "Rekey a node group after a node compromise: start a new key epoch and renew its certificates with new private keys", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeGroupRekey).withStatus(http.StatusOK), a.groupRekey)
}

func (a *API) groupKeyStatus(name fleet.GroupName) (*Body[client.GroupKeys], error) {
	v := a.view()
	if _, ok := v.Group(name); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	k := client.GroupKeys{GroupEpoch: v.Epoch(name), Origins: []client.OriginKey{}}
	k.Next = k.Since.Add(fleet.EpochLifetime)
	for tenant := range v.TenantsOf(name) {
		for _, h := range v.HostsOf(tenant.ID) {
			if c, ok := v.Certificate(h.Name); ok && k.NeedsRekey(c.Certificate) {
				k.Waiting++
			}
		}
		for _, c := range v.OriginCertsOfTenant(tenant.ID) {
			if k.OriginNeedsRekey(c.OriginCert) {
				k.Origins = append(k.Origins, client.OriginKey{Tenant: c.Tenant, Host: c.Host, Origin: c.Origin})
			}
		}
	}
	return &Body[client.GroupKeys]{Body: k}, nil
}

func (a *API) groupKeys(_ context.Context, in *GroupRead) (*Body[client.GroupKeys], error) {
	return a.groupKeyStatus(fleet.GroupName(in.Name))
}

// GroupRekeyInput is the request to rekey a node group.
type GroupRekeyInput struct {
	GroupPath
	Body client.GroupRekey
}

func (a *API) groupRekey(ctx context.Context, in *GroupRekeyInput) (*Body[fleet.GroupEpoch], error) {
	name := fleet.GroupName(in.Name)
	if _, ok := a.view().Group(name); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, name); err != nil {
		return nil, err
	}
	b := command.GroupRekey{Group: name, From: a.view().Epoch(name).Number, Cause: fleet.EpochRekey, Certificates: !in.Body.EpochOnly}
	e, err := propose[fleet.GroupEpoch](ctx, a, b)
	return &Body[fleet.GroupEpoch]{Body: e}, err
}
