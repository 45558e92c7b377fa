package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerNodes() {
	server.Handle(a.Server, server.Operation{
		ID: "node-list", Tag: tagNodes,
		Method: http.MethodGet, Path: "/v1/nodes",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:       []state.Table{state.Nodes, state.NodeReleases, state.ReleaseFindings, state.Groups, state.Tenants},
		Summary:     "List nodes",
		Description: "A tenant token sees only its self-managed nodes.",
	}, a.nodeList)
	server.Handle(a.Server, server.Operation{
		ID: "node-show", Tag: tagNodes,
		Method: http.MethodGet, Path: "/v1/nodes/{id}",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Nodes, state.NodeReleases, state.ReleaseFindings, state.Groups, state.Tenants},
		Summary: "Get a node",
	}, a.nodeShow)
	server.Handle(a.Server, server.Operation{
		ID: "node-update", Tag: tagNodes,
		Method: http.MethodPatch, Path: "/v1/nodes/{id}",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeNodePut, Conditional: true,
		Summary: "Update a node's cordon status, region, weight or labels",
	}, a.nodeUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "node-revoke", Tag: tagNodes,
		Method: http.MethodDelete, Path: "/v1/nodes/{id}",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit:   command.TypeNodeRevoke,
		Summary: "Revoke a node's identity permanently",
	}, a.nodeRevoke)
	server.Handle(a.Server, server.Operation{
		ID: "group-put", Tag: tagNodes,
		Method: http.MethodPut, Path: "/v1/groups/{name}",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeGroupPut, Conditional: true,
		Summary: "Create or update a node group",
	}, a.groupPut)
	server.Handle(a.Server, server.Operation{
		ID: "group-show", Tag: tagNodes,
		Method: http.MethodGet, Path: "/v1/groups/{name}",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.Groups},
		Summary: "Get a node group",
	}, a.groupShow)
	server.Handle(a.Server, server.Operation{
		ID: "group-list", Tag: tagNodes,
		Method: http.MethodGet, Path: "/v1/groups",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.Groups},
		Summary: "List node groups",
	}, a.groupList)
	a.registerGroupKeys()
}

// NodeListQuery filters the node list.
type NodeListQuery struct {
	ListQuery
	Overdue bool `query:"overdue" doc:"Return only nodes with an overdue release or operating system update."`
}

func (a *API) nodeList(ctx context.Context, in *NodeListQuery) (*Body[apiv1.Page[apiv1.NodeView]], error) {
	v, releases := a.view(), a.catalog()
	nodes := v.NodesAfter(in.Cursor, in.Limit+1)
	if t := server.CallerOf(ctx).Token; t.Party() == fleet.Client || in.Overdue {
		nodes = slices.DeleteFunc(v.Nodes(), func(n fleet.Node) bool {
			return string(n.ID) <= in.Cursor || t.Party() == fleet.Client && !a.ownsGroup(t, n.Spec.Group) ||
				in.Overdue && !a.nodeView(n, releases).Overdue()
		})
	}
	views := make([]apiv1.NodeView, len(nodes))
	for i, n := range nodes {
		views[i] = a.nodeView(n, releases)
	}
	return page(views, in.Limit, func(n apiv1.NodeView) string { return string(n.ID) }), nil
}

// IDRead is the request to read an object by ID.
type IDRead struct {
	IDPath
	ReadQuery
}

func (a *API) node(id string) (fleet.Node, error) {
	n, ok := a.view().Node(fleet.NodeID(id))
	if !ok {
		return n, fleet.NewError(fleet.ErrNotFound, "node", "node %s does not exist", id)
	}
	return n, nil
}

func (a *API) nodeShow(ctx context.Context, in *IDRead) (*Body[apiv1.NodeView], error) {
	n, err := a.node(in.ID)
	if t := server.CallerOf(ctx).Token; err == nil && t.Party() == fleet.Client && !a.ownsGroup(t, n.Spec.Group) {
		err = fleet.NewError(fleet.ErrNotFound, "node", "node %s does not exist", in.ID)
	}
	if err != nil {
		return nil, err
	}
	return &Body[apiv1.NodeView]{Body: a.nodeView(n, a.catalog())}, nil
}

// nodeView adds the update and patch status to a node.
func (a *API) nodeView(n fleet.Node, releases fleet.Catalog) apiv1.NodeView {
	g, _ := a.view().Group(n.Spec.Group)
	return apiv1.NodeView{
		Node: n, Update: releases.VersionStatus(n, a.o.Now()), Patching: g.PatchStatus(n, releases.Plans, a.o.Now()),
	}
}

// NodeUpdateInput is the request to update a node.
type NodeUpdateInput struct {
	IDPath
	Body apiv1.NodePatch
}

func (a *API) nodeUpdate(ctx context.Context, in *NodeUpdateInput) (*Body[fleet.Node], error) {
	n, err := server.RetryOnConflict(ctx, func() (fleet.Node, error) {
		n, err := a.node(in.ID)
		if err != nil {
			return n, err
		}
		if err := a.authorizeGroup(ctx, fleet.DutyOperating, n.Spec.Group); err != nil {
			return n, err
		}
		set(&n.Spec.Cordoned, in.Body.Cordoned)
		set(&n.Spec.Region, in.Body.Region)
		set(&n.Spec.Labels, in.Body.Labels)
		set(&n.Spec.Weight, in.Body.Weight)
		return propose[fleet.Node](ctx, a, command.NodePut{Put: server.PreconditionFor(ctx, n.Meta), ID: n.ID, Spec: n.Spec})
	})
	return &Body[fleet.Node]{Body: n}, err
}

func (a *API) nodeRevoke(ctx context.Context, in *IDPath) (*Body[Empty], error) {
	n, err := a.node(in.ID)
	if err != nil {
		return nil, err
	}
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, n.Spec.Group); err != nil {
		return nil, err
	}
	_, err = propose[any](ctx, a, command.NodeRevoke{ID: n.ID})
	return &Body[Empty]{}, err
}

func (a *API) groupList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Group]], error) {
	return &Body[apiv1.Page[fleet.Group]]{Body: apiv1.Page[fleet.Group]{Items: a.view().Groups()}}, nil
}

// GroupPath identifies a node group.
type GroupPath struct {
	Name string `path:"name" maxLength:"63" doc:"Node group name."`
}

// GroupPutInput is the request to create or update a node group.
type GroupPutInput struct {
	GroupPath
	Body fleet.GroupSpec
}

func (a *API) groupPut(ctx context.Context, in *GroupPutInput) (*Body[fleet.Group], error) {
	name := fleet.GroupName(in.Name)
	if _, exists := a.view().Group(name); exists {
		if err := a.authorizeGroup(ctx, fleet.DutyOperating, name); err != nil {
			return nil, err
		}
	}
	g, err := propose[fleet.Group](ctx, a, command.GroupPut{Put: server.Precondition(ctx), Name: name, Spec: in.Body})
	return &Body[fleet.Group]{Body: g}, err
}

// GroupRead is the request to read a node group.
type GroupRead struct {
	GroupPath
	ReadQuery
}

func (a *API) groupShow(_ context.Context, in *GroupRead) (*Body[fleet.Group], error) {
	g, ok := a.view().Group(fleet.GroupName(in.Name))
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", in.Name)
	}
	return &Body[fleet.Group]{Body: g}, nil
}

func (a *API) registerGroupKeys() {
	server.Handle(a.Server, server.Operation{
		ID: "group-keys", Tag: tagNodes,
		Method: http.MethodGet, Path: "/v1/groups/{name}/keys",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch: []state.Table{
			state.Groups, state.Epochs, state.Tenants, state.Hosts, state.Certificates, state.Clusters,
		},
		Summary: "Get the key epoch and rekey progress of a node group",
	}, a.groupKeys)
	server.Handle(a.Server, server.Operation{
		ID: "group-rekey", Tag: tagNodes,
		Method: http.MethodPost, Path: "/v1/groups/{name}/rekey",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeGroupRekey, Status: http.StatusOK,
		Summary:     "Rekey a node group after a node compromise",
		Description: "It starts a new key epoch and renews the certificates with new private keys.",
	}, a.groupRekey)
}

func (a *API) groupKeyStatus(name fleet.GroupName) (*Body[apiv1.GroupKeys], error) {
	v := a.view()
	if _, ok := v.Group(name); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	k := apiv1.GroupKeys{GroupEpoch: v.Epoch(name), Origins: []apiv1.OriginKey{}}
	k.Next = k.Since.Add(fleet.EpochLifetime)
	for tenant := range v.TenantsOf(name) {
		for _, h := range v.HostsOf(tenant.ID) {
			if c, ok := v.Certificate(h.Name); ok && k.NeedsRekey(c.Certificate) {
				k.Waiting++
			}
		}
		for _, c := range v.OriginCertsOfTenant(tenant.ID) {
			if k.OriginNeedsRekey(c.OriginCert) {
				k.Origins = append(k.Origins, apiv1.OriginKey{Tenant: c.Tenant, Host: c.Host, Origin: c.Origin})
			}
		}
	}
	return &Body[apiv1.GroupKeys]{Body: k}, nil
}

func (a *API) groupKeys(_ context.Context, in *GroupRead) (*Body[apiv1.GroupKeys], error) {
	return a.groupKeyStatus(fleet.GroupName(in.Name))
}

// GroupRekeyInput is the request to rekey a node group.
type GroupRekeyInput struct {
	GroupPath
	Body apiv1.GroupRekey
}

func (a *API) groupRekey(ctx context.Context, in *GroupRekeyInput) (*Body[fleet.GroupEpoch], error) {
	name := fleet.GroupName(in.Name)
	if _, ok := a.view().Group(name); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, name); err != nil {
		return nil, err
	}
	b := command.GroupRekey{
		Group: name, From: a.view().Epoch(name).Number, Cause: fleet.EpochRekey, Certificates: !in.Body.EpochOnly,
	}
	e, err := propose[fleet.GroupEpoch](ctx, a, b)
	return &Body[fleet.GroupEpoch]{Body: e}, err
}

// authorizeGroup checks that the caller's party has the duty under the group's deployment form. To a tenant, a group
// that it does not own is reported as not found.
func (a *API) authorizeGroup(ctx context.Context, duty fleet.DutyID, name fleet.GroupName) error {
	g, ok := a.view().Group(name)
	t := server.CallerOf(ctx).Token
	if !ok || t.Party() == fleet.Client && !a.ownsGroup(t, name) {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	return fleet.Authorize(duty, g.Spec.Form, t.Party())
}
