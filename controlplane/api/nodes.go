package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerNodes() {
	handle(a, op("node-list", http.MethodGet, "/v1/nodes", "List nodes. A tenant token sees only its self-managed nodes", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.nodeList)
	handle(a, op("node-show", http.MethodGet, "/v1/nodes/{id}", "Get a node", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.nodeShow)
	handle(a, op("node-update", http.MethodPatch, "/v1/nodes/{id}", "Update a node's cordon status, region, weight or labels", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeNodePut).withRevision(), a.nodeUpdate)
	handle(a, op("node-revoke", http.MethodDelete, "/v1/nodes/{id}", "Revoke a node's identity permanently", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeNodeRevoke), a.nodeRevoke)
	handle(a, op("group-put", http.MethodPut, "/v1/groups/{name}", "Create or update a node group", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeGroupPut).withRevision(), a.groupPut)
	handle(a, op("group-show", http.MethodGet, "/v1/groups/{name}", "Get a node group", operators, fleet.PermNodesRead, fleet.DutyOperating), a.groupShow)
	handle(a, op("group-list", http.MethodGet, "/v1/groups", "List node groups", operators, fleet.PermNodesRead, fleet.DutyOperating), a.groupList)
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
	if t := callerOf(ctx).token; t.Party() == fleet.Client || in.Overdue {
		nodes = slices.DeleteFunc(v.Nodes(), func(n fleet.Node) bool {
			return string(n.ID) <= in.Cursor || t.Party() == fleet.Client && !a.ownsGroup(t, n.Spec.Group) || in.Overdue && !a.nodeView(n, releases).Overdue()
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
	if t := callerOf(ctx).token; err == nil && t.Party() == fleet.Client && !a.ownsGroup(t, n.Spec.Group) {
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
	return apiv1.NodeView{Node: n, Update: releases.VersionStatus(n, a.o.Now()), Patching: g.PatchStatus(n, releases.Plans, a.o.Now())}
}

// NodeUpdateInput is the request to update a node.
type NodeUpdateInput struct {
	IDPath
	Body apiv1.NodeUpdate
}

func (a *API) nodeUpdate(ctx context.Context, in *NodeUpdateInput) (*Body[fleet.Node], error) {
	n, err := retryOnConflict(ctx, func() (fleet.Node, error) {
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
		return propose[fleet.Node](ctx, a, command.NodePut{Put: preconditionFor(ctx, n.Meta), ID: n.ID, Spec: n.Spec})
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
	g, err := propose[fleet.Group](ctx, a, command.GroupPut{Put: precondition(ctx), Name: name, Spec: in.Body})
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
	handle(a, op("group-keys", http.MethodGet, "/v1/groups/{name}/keys", "Get the key epoch and rekey progress of a node group", operators, fleet.PermNodesRead, fleet.DutyOperating), a.groupKeys)
	handle(a, op("group-rekey", http.MethodPost, "/v1/groups/{name}/rekey", "Rekey a node group after a node compromise: start a new key epoch and renew its certificates with new private keys", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeGroupRekey).withStatus(http.StatusOK), a.groupRekey)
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
	b := command.GroupRekey{Group: name, From: a.view().Epoch(name).Number, Cause: fleet.EpochRekey, Certificates: !in.Body.EpochOnly}
	e, err := propose[fleet.GroupEpoch](ctx, a, b)
	return &Body[fleet.GroupEpoch]{Body: e}, err
}
