package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

func (a *API) registerNodeRollouts() {
	server.Handle(a.Server, server.Operation{
		ID: "rollout-list", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/rollouts",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:       []state.Table{state.NodeRollouts},
		Summary:     "List rollouts of binaries, managed rules, kill switches and patch plans, newest first",
		Description: "A tenant token sees only its own.",
	}, a.rolloutList)
	server.Handle(a.Server, server.Operation{
		ID: "rollout-show", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/rollouts/{id}",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.NodeRollouts, state.Freezes, state.Tenants},
		Summary: "Get a rollout with its nodes, gate verdicts and events",
	}, a.rolloutShow)
	server.Handle(a.Server, server.Operation{
		ID: "rollout-plan", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/rollouts/plan",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeUpdate,
		Status:  http.StatusOK,
		Summary: "Preview a rollout without starting it",
	}, a.rolloutPlan)
	server.Handle(a.Server, server.Operation{
		ID: "rollout-start", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/rollouts",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeUpdate,
		Audit:    command.TypeNodeRolloutStart,
		Approval: server.When(isEmergency),
		Summary:  "Start a rollout",
	}, a.rolloutStart)
	server.Handle(a.Server, server.Operation{
		ID: "rollout-action", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/rollouts/{id}/actions",
		Scope: server.AnyToken, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeUpdate,
		Audit: command.TypeNodeRolloutAdvance, Status: http.StatusOK,
		Approval: server.When(a.skipsWaves),
		Summary:  "Pause, resume, slow, promote, abort, retry or undo a rollout",
	}, a.rolloutAction)
	server.Handle(a.Server, server.Operation{
		ID: "node-upgrade", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/nodes/upgrade",
		Scope: server.AnyToken, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeUpdate,
		Audit:   command.TypeNodeRolloutStart,
		Summary: "Upgrade self-managed nodes to a release",
	}, a.nodeUpgrade)
	server.Handle(a.Server, server.Operation{
		ID: "rollout-policy-show", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/groups/{name}/updates",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeUpdate,
		Watch:   []state.Table{state.Updates},
		Summary: "Get a node group's rollout policy and last known good releases",
	}, a.rolloutPolicyShow)
	server.Handle(a.Server, server.Operation{
		ID: "rollout-policy-update", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/groups/{name}/updates",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeUpdate,
		Audit: command.TypeRolloutPolicyPut, Status: http.StatusOK,
		Approval: server.When(a.isFasterThanEmergency),
		Summary:  "Set a node group's rollout policy",
	}, a.rolloutPolicyPut)
	server.Handle(a.Server, server.Operation{
		ID: "freeze-list", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/freezes",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeUpdate,
		Watch:   []state.Table{state.Freezes},
		Summary: "List active freezes",
	}, a.freezeList)
	server.Handle(a.Server, server.Operation{
		ID: "freeze-create", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/freezes",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeUpdate,
		Audit:   command.TypeFreezePut,
		Summary: "Freeze rollouts until a given time, block one release, or pin a group to a release",
	}, a.freezeCreate)
	server.Handle(a.Server, server.Operation{
		ID: "freeze-delete", Tag: tagRollouts,
		Method: http.MethodDelete, Path: "/v1/freezes/{id}",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeUpdate,
		Audit:   command.TypeFreezeDelete,
		Summary: "Lift a freeze",
	}, a.freezeDelete)
}

func (a *API) releaseDigest(name string) fleet.Digest {
	p, _ := a.view().NodeReleases()
	return p.ListedDigest(name)
}

func (a *API) rolloutList(ctx context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.NodeRollout]], error) {
	list := []fleet.NodeRollout{}
	for _, r := range a.view().NodeRollouts() {
		if a.canSeeRollout(ctx, r) {
			list = append(list, r.Summary())
		}
	}
	slices.SortFunc(list, func(x, y fleet.NodeRollout) int {
		if y.Precedes(x) {
			return -1
		}
		return 1
	})
	return &Body[apiv1.Page[fleet.NodeRollout]]{Body: apiv1.Page[fleet.NodeRollout]{Items: list}}, nil
}

// canSeeRollout reports whether the caller may see r. Customers see only their own rollouts.
func (a *API) canSeeRollout(ctx context.Context, r fleet.NodeRollout) bool {
	t := server.CallerOf(ctx).Token
	return t.Party() != fleet.Client || r.Owner == fleet.Client && a.ownsGroup(t, r.Group)
}

func (a *API) rolloutSnapshot(ctx context.Context, id string) (rollout.Snapshot, error) {
	v := a.view()
	r, ok := v.NodeRollout(fleet.RolloutID(id))
	if !ok || !a.canSeeRollout(ctx, r) {
		return rollout.Snapshot{}, fleet.NewError(fleet.ErrNotFound, "rollout",
			"rollout %.64s does not exist: see 'fleetctl rollout history'", id)
	}
	return rollout.NewSnapshot(v, r, a.releaseDigest), nil
}

func (a *API) rolloutShow(ctx context.Context, in *IDRead) (*Body[apiv1.Rollout], error) {
	s, err := a.rolloutSnapshot(ctx, in.ID)
	return &Body[apiv1.Rollout]{Body: a.rolloutView(s)}, err
}

func (a *API) rolloutView(s rollout.Snapshot) apiv1.Rollout {
	out := apiv1.Rollout{NodeRollout: s.Rollout, Regions: map[fleet.NodeID]fleet.RegionName{}}
	for _, n := range s.Nodes {
		out.Regions[n.ID] = n.Spec.Region
	}
	if !s.Rollout.State.IsTerminal() {
		out.WaitingFor = s.WaitReason(a.o.Now())
	}
	return out
}

// rolloutDraft is a plan together with the rollout that would execute it.
type rolloutDraft struct {
	apiv1.RolloutPlan
	rollout fleet.NodeRollout
}

// plan builds a plan from the current state, for the whole group or for the nodes listed in upgrade. The plan ID is a
// digest of its contents.
func (a *API) plan(ctx context.Context, q apiv1.RolloutRequest, upgrade apiv1.NodeUpgrade) (p rolloutDraft, err error) {
	if err := a.authorizeGroup(ctx, fleet.DutyNodeUpdate, q.Group); err != nil {
		return p, err
	}
	v := a.view()
	published, _ := v.NodeReleases()
	req := rollout.Request{Nodes: v.NodesOf(q.Group), Only: upgrade.Nodes, Seed: string(q.Group) + "/" + q.Release}
	req.Group, _ = v.Group(q.Group)
	policy := v.Updates(q.Group).Policy
	if q.Emergency {
		policy = policy.ForEmergency()
	}
	if len(upgrade.Nodes) > 0 {
		req.Owner = fleet.Client
		policy = policy.ForNamedNodes(upgrade.AllowOutage)
	}
	to, err := resolveRelease(v, q, &req)
	if err != nil {
		return p, err
	}
	req.Policy = policy
	result := req.Plan()
	rules, listed := published.RulesRelease(to.Version)
	if to.Kind == "" && !slices.Contains(published.Available, to.Version) ||
		to.Kind == fleet.ReleaseRuleset && listed && !rules.Available {
		result.Blockers = append(result.Blockers, "the members have not replicated the files of release "+to.Version+" yet")
	}
	if ring, open := rollout.Ring(v, q.Group), published.Promotions[to.Version].Ring; to.Kind == "" && ring > open &&
		!q.Emergency && req.Owner != fleet.Client {
		result.Blockers = append(result.Blockers,
			fmt.Sprintf("group %s is in ring %d, but %s is promoted only to ring %d: see 'fleetctl release promote'",
				q.Group, ring, to, open))
	}
	policy.Waves = result.Waves
	p.rollout = fleet.NodeRollout{
		Owner: req.Owner, Group: q.Group, To: to, Emergency: q.Emergency, Policy: policy, NodeUpdates: result.NodeUpdates,
	}
	b, err := json.Marshal([]any{p.rollout, result.Skipped, result.Blockers})
	if err != nil {
		return p, fmt.Errorf("encode plan: %w", err)
	}
	p.RolloutPlan = apiv1.RolloutPlan{
		ID: "plan-" + fleet.DigestOf(b).Hex()[:16], Group: q.Group, Release: p.rollout.To, Waves: result.Waves,
		Blockers: result.Blockers, ExpectedSeconds: result.ExpectedSeconds, NodeUpdates: []apiv1.RolloutNodeUpdate{},
	}
	next := p.rollout
	next.State = fleet.NodeRolloutReady
	next.CreatedAt = a.o.Now()
	// Open findings never make a rollout wait: they either block the start or are ignored.
	next.IgnoredFindings, _ = fleet.CheckFindings(v.ReleaseFindings(), to, true, "planned")
	s := rollout.NewSnapshot(v, next, a.releaseDigest)
	p.WaitingFor, p.RollbackTo = s.BlockedReason(a.o.Now()), s.Stable.Version
	for _, t := range result.NodeUpdates {
		n, _ := v.Node(t.Node)
		p.NodeUpdates = append(p.NodeUpdates, apiv1.RolloutNodeUpdate{NodeUpdate: t, Region: n.Spec.Region})
	}
	for _, l := range result.Skipped {
		p.Skipped = append(p.Skipped, apiv1.SkippedNode(l))
	}
	return p, nil
}

// resolveRelease looks up the requested managed rules release, binary release or patch plan, and sets it in q. Patch
// plans do not apply to customer-managed nodes.
func resolveRelease(v *state.View, requested apiv1.RolloutRequest, q *rollout.Request) (to fleet.ListedRelease, err error) {
	name := requested.Release
	if requested.Ruleset {
		if to, q.Ruleset = v.ListedRuleset(name), name; to.Version == "" {
			return to, fleet.NewError(fleet.ErrNotFound, "release",
				"ruleset %.64s does not exist or was withdrawn: see 'fleetctl ruleset list'", name)
		}
		return to, nil
	}
	p, _ := v.NodeReleases()
	if release, digest, ok := p.Release(name); ok {
		q.Release = release
		return fleet.ListedRelease{Version: name, Digest: digest}, nil
	}
	if plan, digest, ok := p.Plan(name); ok && q.Owner != fleet.Client {
		q.Patch = &plan
		return fleet.ListedRelease{Kind: fleet.ReleaseOSPatch, Version: name, Digest: digest}, nil
	}
	return to, fleet.NewError(fleet.ErrNotFound, "release",
		"no release or patch plan named %.64s is listed: see 'fleetctl release list'", name)
}

func (a *API) rolloutPlan(ctx context.Context, in *Input[apiv1.RolloutRequest]) (*Body[apiv1.RolloutPlan], error) {
	p, err := a.plan(ctx, in.Body, apiv1.NodeUpgrade{})
	return &Body[apiv1.RolloutPlan]{Body: p.RolloutPlan}, err
}

func (a *API) rolloutStart(ctx context.Context, in *Input[apiv1.RolloutStart]) (*Body[fleet.NodeRollout], error) {
	p, err := a.plan(ctx, in.Body.RolloutRequest, apiv1.NodeUpgrade{})
	if err != nil {
		return nil, err
	}
	if in.Body.Plan != "" && in.Body.Plan != p.ID {
		return nil, fleet.NewError(fleet.ErrConflict, "plan",
			"the fleet has changed since %.40s, and the plan is now %s: review 'fleetctl rollout plan' again",
			in.Body.Plan, p.ID)
	}
	return a.startRollout(ctx, p, command.NodeRolloutStart{
		Supersede: in.Body.Supersede, IgnoreFindings: in.Body.IgnoreFindings,
	})
}

func (a *API) startRollout(
	ctx context.Context, p rolloutDraft, b command.NodeRolloutStart,
) (*Body[fleet.NodeRollout], error) {
	if len(p.Blockers) > 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "release", "the rollout cannot start: %s", p.Blockers[0])
	}
	b.Rollout = p.rollout
	b.Rollout.ID = fleet.RolloutID(newID("ro"))
	r, err := propose[fleet.NodeRollout](ctx, a, b)
	return &Body[fleet.NodeRollout]{Body: r}, err
}

// RolloutActionInput is the request to control a rollout.
type RolloutActionInput struct {
	IDPath
	Body apiv1.RolloutAction
}

func (a *API) rolloutAction(ctx context.Context, in *RolloutActionInput) (*Body[fleet.NodeRollout], error) {
	s, err := a.rolloutSnapshot(ctx, in.ID)
	if err != nil {
		return nil, err
	}
	duty, switches := fleet.DutyNodeUpdate, s.Rollout.To.Kind == fleet.ReleaseKillSwitch
	if switches {
		duty = fleet.DutyOperating
	}
	if err := a.authorizeGroup(ctx, duty, s.Rollout.Group); err != nil {
		return nil, err
	}
	if switches && rollout.Action(in.Body.Action) == rollout.ActionRetry {
		return a.retrySwitches(ctx, s)
	}
	waves := in.Body.Waves
	if waves == 0 {
		waves = s.Rollout.Wave + 1
	}
	// A running rollout changes constantly, so retry conflicts instead of failing the request.
	return server.RetryOnConflict(ctx, func() (*Body[fleet.NodeRollout], error) {
		if s, err = a.rolloutSnapshot(ctx, in.ID); err != nil {
			return nil, err
		}
		var c fleet.RolloutChange
		if in.Body.Action == "throttle" {
			c, err = s.Throttle(in.Body.Pace)
		} else {
			c, err = s.ApplyAction(rollout.Action(in.Body.Action), waves, server.CallerOf(ctx).Reason, a.o.Now().UTC())
		}
		if err != nil {
			return nil, err
		}
		r, err := propose[fleet.NodeRollout](ctx, a,
			command.NodeRolloutAdvance{ID: s.Rollout.ID, IfRevision: s.Rollout.Revision, Action: in.Body.Action, Change: c})
		return &Body[fleet.NodeRollout]{Body: r}, err
	})
}

func (a *API) rolloutPolicyShow(_ context.Context, in *GroupRead) (*Body[fleet.GroupUpdates], error) {
	name := fleet.GroupName(in.Name)
	if _, ok := a.view().Group(name); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	return &Body[fleet.GroupUpdates]{Body: a.view().Updates(name)}, nil
}

// RolloutPolicyInput is the request to set a group's rollout policy.
type RolloutPolicyInput struct {
	GroupPath
	Body fleet.RolloutPolicy
}

func (a *API) rolloutPolicyPut(ctx context.Context, in *RolloutPolicyInput) (*Body[fleet.GroupUpdates], error) {
	name := fleet.GroupName(in.Name)
	if err := a.authorizeGroup(ctx, fleet.DutyNodeUpdate, name); err != nil {
		return nil, err
	}
	u, err := propose[fleet.GroupUpdates](ctx, a,
		command.RolloutPolicyPut{Group: name, IfRevision: a.view().Updates(name).Revision, Policy: in.Body})
	return &Body[fleet.GroupUpdates]{Body: u}, err
}

func (a *API) freezeList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Freeze]], error) {
	list := slices.DeleteFunc(a.view().Freezes(), func(f fleet.Freeze) bool { return !a.o.Now().Before(f.Expires) })
	return &Body[apiv1.Page[fleet.Freeze]]{Body: apiv1.Page[fleet.Freeze]{Items: append([]fleet.Freeze{}, list...)}}, nil
}

func (a *API) freezeCreate(ctx context.Context, in *Input[apiv1.FreezeCreate]) (*Body[fleet.Freeze], error) {
	b := in.Body
	f, err := propose[fleet.Freeze](ctx, a, command.FreezePut{
		Freeze: fleet.Freeze{ID: newID("fz"), Group: b.Group, Except: b.Except, Only: b.Only, Expires: b.Expires.UTC()},
	})
	return &Body[fleet.Freeze]{Body: f}, err
}

func (a *API) freezeDelete(ctx context.Context, in *IDPath) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.FreezeDelete{ID: in.ID})
	return &Body[Empty]{}, err
}

func (a *API) catalog() fleet.Catalog {
	p, _ := a.view().NodeReleases()
	return fleet.Catalog{Listed: p.Releases(), Available: p.Available, Findings: a.view().ReleaseFindings(), Plans: p.Plans()}
}

// ownsGroup reports whether the token's tenant owns the group's nodes.
func (a *API) ownsGroup(t fleet.Token, name fleet.GroupName) bool {
	g, _ := a.view().Group(name)
	return g.Owner != "" && g.Owner == t.Tenant
}

// nodeUpgrade starts a rollout to the listed nodes, on behalf of the tenant that owns them.
func (a *API) nodeUpgrade(ctx context.Context, in *Input[apiv1.NodeUpgrade]) (*Body[fleet.NodeRollout], error) {
	q, t := in.Body, server.CallerOf(ctx).Token
	var group fleet.GroupName
	var platform string
	for i, id := range q.Nodes {
		n, err := a.node(string(id))
		if err != nil || t.Party() == fleet.Client && !a.ownsGroup(t, n.Spec.Group) {
			return nil, fleet.NewError(fleet.ErrNotFound, "nodes",
				"node %.64s does not exist or is managed by the vendor: see 'fleetctl node list'", id)
		}
		if i > 0 && n.Spec.Group != group {
			return nil, fleet.Invalid("nodes", "node %s is in group %s but %s is in %s: upgrade each group separately",
				q.Nodes[0], group, id, n.Spec.Group)
		}
		if group = n.Spec.Group; n.Observed.Supervisor != nil {
			platform = n.Observed.Supervisor.Platform
		}
	}
	if err := a.authorizeGroup(ctx, fleet.DutyNodeUpdate, group); err != nil {
		return nil, err
	}
	if t.Party() == fleet.Vendor {
		return nil, fleet.NewError(fleet.ErrConflict, "nodes",
			"the vendor updates group %s in waves: use 'fleetctl rollout start RELEASE --group %[1]s'", group)
	}
	if q.Ruleset && (q.Release == "" ||
		slices.ContainsFunc(a.view().NodesOf(group), func(n fleet.Node) bool { return !slices.Contains(q.Nodes, n.ID) })) {
		return nil, fleet.Invalid("ruleset",
			"all nodes of group %s run the same managed rules release: specify its version and list every node", group)
	}
	if q.Release == "" {
		if q.Release = a.catalog().Newest(platform); q.Release == "" {
			return nil, fleet.NewError(fleet.ErrNotFound, "release", "there is no release for node %s yet", q.Nodes[0])
		}
	}
	p, err := a.plan(ctx, apiv1.RolloutRequest{Group: group, Release: q.Release, Ruleset: q.Ruleset}, q)
	if err != nil {
		return nil, err
	}
	if len(p.Skipped) > 0 && !q.Ruleset { // a skipped node gets managed rules later, with its group
		return nil, fleet.NewError(fleet.ErrConflict, "nodes", "node %s cannot take release %s: %s", p.Skipped[0].Node,
			q.Release, p.Skipped[0].Reason)
	}
	return a.startRollout(ctx, p, command.NodeRolloutStart{Supersede: q.Supersede, IgnoreFindings: q.IgnoreFindings})
}

func (a *API) registerKillSwitches() {
	server.Handle(a.Server, server.Operation{
		ID: "killswitch-list", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/killswitches",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.KillSwitches},
		Summary: "List active kill switches",
	}, a.killSwitchList)
	server.Handle(a.Server, server.Operation{
		ID: "killswitch-on", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/killswitches",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit:   command.TypeKillSwitchPut,
		Summary: "Activate a kill switch, starting with a canary node",
	}, a.killSwitchOn)
	server.Handle(a.Server, server.Operation{
		ID: "killswitch-off", Tag: tagRollouts,
		Method: http.MethodDelete, Path: "/v1/killswitches/{id}",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit:   command.TypeKillSwitchDelete,
		Summary: "Deactivate a kill switch, starting with a canary node",
	}, a.killSwitchOff)
}

func (a *API) killSwitchList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.KillSwitch]], error) {
	return &Body[apiv1.Page[fleet.KillSwitch]]{
		Body: apiv1.Page[fleet.KillSwitch]{Items: append([]fleet.KillSwitch{}, a.view().KillSwitches()...)},
	}, nil
}

func (a *API) killSwitchOn(ctx context.Context, in *Input[apiv1.KillSwitchCreate]) (*Body[fleet.KillSwitch], error) {
	if err := a.authorizeAllGroups(ctx); err != nil {
		return nil, err
	}
	b := in.Body
	k, err := propose[fleet.KillSwitch](ctx, a,
		command.KillSwitchPut{Kind: b.Type, Value: b.Value, Tenant: b.Tenant, ExpiresAt: b.ExpiresAt.UTC()})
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
		return nil, fleet.NewError(fleet.ErrConflict, "rollout",
			"nothing to retry: the group's kill switches come from rollout %s, which is %s", last.ID, last.State)
	}
	next := rollout.PlanSwitches(v, s.Group, last)
	if len(next.NodeUpdates) == 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "rollout",
			"no node of group %s is up to be the canary: see 'fleetctl node list'", s.Group.Name)
	}
	r, err := propose[fleet.NodeRollout](ctx, a, command.NodeRolloutStart{Rollout: next, Supersede: true})
	return &Body[fleet.NodeRollout]{Body: r}, err
}

// authorizeAllGroups checks that the caller may operate every group that has nodes, because a kill switch applies to
// all groups.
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

// isEmergency reports whether the request starts an emergency rollout, which reaches all nodes within minutes.
func isEmergency(in *Input[apiv1.RolloutStart]) bool { return in.Body.Emergency }

// skipsWaves reports whether the action promotes a vendor's rollout past more than its current wave.
func (a *API) skipsWaves(in *RolloutActionInput) bool {
	if rollout.Action(in.Body.Action) != rollout.ActionPromote {
		return false
	}
	r, _ := a.view().NodeRollout(fleet.RolloutID(in.ID))
	return in.Body.Waves > r.Wave+1 && r.Owner != fleet.Client
}

func (a *API) isFasterThanEmergency(in *RolloutPolicyInput) bool {
	return in.Body.IsFasterThanEmergency(len(a.view().NodesOf(fleet.GroupName(in.Name))))
}
