package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

func (a *API) registerNodeRollouts() {
	read := func(id, path, summary string) operation {
		return op(id, http.MethodGet, path, summary, operators, fleet.PermNodesRead, fleet.DutyNodeUpdate)
	}
	write := func(id, method, path, summary string, t command.Type) operation {
		return op(id, method, path, summary, operators, fleet.PermNodesWrite, fleet.DutyNodeUpdate).changes(t)
	}
	handle(a, op("rollout-list", http.MethodGet, "/v1/rollouts", "Rollouts of releases of the edge hosts' programs, of managed rules, of kill switches and of patch plans, the newest first, without their nodes; a tenant sees its own", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.rolloutList)
	handle(a, op("rollout-show", http.MethodGet, "/v1/rollouts/{id}", "A rollout, its nodes, verdicts and events", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.rolloutShow)
	handle(a, op("rollout-plan", http.MethodPost, "/v1/rollouts/plan", "What a rollout would do; nothing changes", operators, fleet.PermNodesRead, fleet.DutyNodeUpdate).answering(http.StatusOK), a.rolloutPlan)
	handle(a, write("rollout-start", http.MethodPost, "/v1/rollouts", "Start a rollout", command.TypeNodeRolloutStart), a.rolloutStart)
	handle(a, op("rollout-action", http.MethodPost, "/v1/rollouts/{id}/actions", "Pause, resume, slow, promote, abort, retry or undo a rollout", anyToken, fleet.PermNodesWrite, fleet.DutyNodeUpdate).changes(command.TypeNodeRolloutAdvance).answering(http.StatusOK), a.rolloutAct)
	handle(a, op("node-upgrade", http.MethodPost, "/v1/nodes/upgrade", "A client has nodes that it runs itself take a release", anyToken, fleet.PermNodesWrite, fleet.DutyNodeUpdate).changes(command.TypeNodeRolloutStart), a.nodeUpgrade)
	handle(a, read("rollout-policy-show", "/v1/groups/{name}/updates", "How releases reach a node group, and which were good there"), a.updatesShow)
	handle(a, write("rollout-policy-update", http.MethodPost, "/v1/groups/{name}/updates", "Say how releases reach a node group", command.TypeRolloutPolicyPut).answering(http.StatusOK), a.updatesPut)
	handle(a, read("freeze-list", "/v1/freezes", "What holds rollouts"), a.freezeList)
	handle(a, write("freeze-create", http.MethodPost, "/v1/freezes", "Hold rollouts until a time, or those of one release, or pin a group to a release", command.TypeFreezePut), a.freezeCreate)
	handle(a, write("freeze-delete", http.MethodDelete, "/v1/freezes/{id}", "Lift a freeze", command.TypeFreezeDelete), a.freezeDelete)
}

func (a *API) listed(name string) fleet.Digest {
	p, _ := a.view().NodeReleases()
	return p.Listed(name)
}

func (a *API) rolloutList(ctx context.Context, _ *ReadQuery) (*Body[client.Page[fleet.NodeRollout]], error) {
	list := []fleet.NodeRollout{}
	for _, r := range a.view().NodeRollouts() {
		if a.sees(ctx, r) {
			list = append(list, r.Summary())
		}
	}
	slices.SortFunc(list, func(x, y fleet.NodeRollout) int {
		if y.Precedes(x) {
			return -1
		}
		return 1
	})
	return &Body[client.Page[fleet.NodeRollout]]{Body: client.Page[fleet.NodeRollout]{Items: list}}, nil
}

// sees reports whether a rollout is the caller's to see: a client has its own.
func (a *API) sees(ctx context.Context, r fleet.NodeRollout) bool {
	t := callerOf(ctx).token
	return t.Party() != fleet.Client || r.Owner == fleet.Client && a.runs(t, r.Group)
}

func (a *API) snapshot(ctx context.Context, id string) (rollout.Snapshot, error) {
	v := a.view()
	r, ok := v.NodeRollout(fleet.RolloutID(id))
	if !ok || !a.sees(ctx, r) {
		return rollout.Snapshot{}, fleet.NewError(fleet.ErrNotFound, "rollout", "rollout %.64s does not exist: see 'fleetctl rollout history'", id)
	}
	return rollout.Take(v, r, a.listed), nil
}

func (a *API) rolloutShow(ctx context.Context, in *IDRead) (*Body[client.Rollout], error) {
	s, err := a.snapshot(ctx, in.ID)
	return &Body[client.Rollout]{Body: a.rolloutView(s)}, err
}

func (a *API) rolloutView(s rollout.Snapshot) client.Rollout {
	out := client.Rollout{NodeRollout: s.Rollout, Regions: map[fleet.NodeID]fleet.RegionName{}}
	for _, n := range s.Nodes {
		out.Regions[n.ID] = n.Spec.Region
	}
	if !s.Rollout.State.IsTerminal() {
		out.WaitingFor = s.Waits(a.o.Now())
	}
	return out
}

// planned is a plan with all that a rollout of it needs.
type planned struct {
	client.RolloutPlan
	rollout fleet.NodeRollout
}

// plan makes the plan of a request from the state as it is now: for the whole group, unless of names nodes. Its id stands for all that it says.
func (a *API) plan(ctx context.Context, q client.RolloutRequest, of client.NodeUpgrade) (p planned, err error) {
	if err := a.authorizeGroup(ctx, fleet.DutyNodeUpdate, q.Group); err != nil {
		return p, err
	}
	v := a.view()
	published, _ := v.NodeReleases()
	way := rollout.Request{Nodes: v.NodesOf(q.Group), Named: of.Nodes, Seed: string(q.Group) + "/" + q.Release}
	way.Group, _ = v.Group(q.Group)
	policy := v.Updates(q.Group).Policy
	if q.Emergency {
		policy = policy.ForEmergency()
	}
	if len(of.Nodes) > 0 {
		way.Owner = fleet.Client
		policy = policy.ForNamedNodes(of.AllowOutage)
	}
	to, err := wanted(v, q, &way)
	if err != nil {
		return p, err
	}
	way.Policy = policy
	made := way.Plan()
	if to.Kind == "" && !slices.Contains(published.Available, to.Version) {
		made.Blockers = append(made.Blockers, "the members do not hold the files of release "+to.Version+" yet")
	}
	if ring, open := rollout.Ring(v, q.Group), published.Promotions[to.Version].Ring; to.Kind == "" && ring > open && !q.Emergency && way.Owner != fleet.Client {
		made.Blockers = append(made.Blockers, fmt.Sprintf("group %s is in ring %d, and %s is open to ring %d: see 'fleetctl release promote'", q.Group, ring, to, open))
	}
	policy.Waves = made.Waves
	p.rollout = fleet.NodeRollout{Owner: way.Owner, Group: q.Group, To: to, Emergency: q.Emergency, Policy: policy, Updates: made.Turns}
	b, err := json.Marshal([]any{p.rollout, made.Left, made.Blockers})
	if err != nil {
		return p, fmt.Errorf("encode plan: %w", err)
	}
	p.RolloutPlan = client.RolloutPlan{ID: "plan-" + fleet.DigestOf(b).Hex()[:16], Group: q.Group, Release: p.rollout.To, Waves: made.Waves, Blockers: made.Blockers, ExpectedSeconds: made.Expected, Updates: []client.RolloutNodeUpdate{}}
	next := p.rollout
	next.State = fleet.NodeRolloutReady
	next.CreatedAt = a.o.Now()
	next.IgnoredFindings, _ = fleet.CheckFindings(v.ReleaseFindings(), to, true, "planned") // it does not wait for these: it starts despite them, or not at all
	s := rollout.Take(v, next, a.listed)
	p.WaitingFor, p.RollbackTo = s.Blocked(a.o.Now()), s.Stable.Version
	for _, t := range made.Turns {
		n, _ := v.Node(t.Node)
		p.Updates = append(p.Updates, client.RolloutNodeUpdate{NodeUpdate: t, Region: n.Spec.Region})
	}
	for _, l := range made.Left {
		p.Skipped = append(p.Skipped, client.SkippedNode(l))
	}
	return p, nil
}

// wanted has a request be of what is published under a name: managed rules, a release of the programs, or a patch plan. Clients patch their hosts themselves.
func wanted(v *state.View, asked client.RolloutRequest, q *rollout.Request) (to fleet.ListedRelease, err error) {
	name := asked.Release
	if asked.Ruleset {
		if to, q.Ruleset = v.ListedRuleset(name), name; to.Version == "" {
			return to, fleet.NewError(fleet.ErrNotFound, "release", "rule set %.64s does not exist, or was withdrawn: see 'fleetctl ruleset list'", name)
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
		return fleet.ListedRelease{Kind: fleet.ReleaseHostPatch, Version: name, Digest: digest}, nil
	}
	return to, fleet.NewError(fleet.ErrNotFound, "release", "neither a release nor a patch plan %.64s is listed: see 'fleetctl release list'", name)
}

func (a *API) rolloutPlan(ctx context.Context, in *Input[client.RolloutRequest]) (*Body[client.RolloutPlan], error) {
	p, err := a.plan(ctx, in.Body, client.NodeUpgrade{})
	return &Body[client.RolloutPlan]{Body: p.RolloutPlan}, err
}

func (a *API) rolloutStart(ctx context.Context, in *Input[client.RolloutStart]) (*Body[fleet.NodeRollout], error) {
	p, err := a.plan(ctx, in.Body.RolloutRequest, client.NodeUpgrade{})
	if err != nil {
		return nil, err
	}
	if in.Body.Plan != "" && in.Body.Plan != p.ID {
		return nil, fleet.NewError(fleet.ErrConflict, "plan", "the fleet is another than that of %.40s, and the plan would be %s: look at 'fleetctl rollout plan' again", in.Body.Plan, p.ID)
	}
	return a.start(ctx, p, command.NodeRolloutStart{Supersede: in.Body.Supersede, IgnoreFindings: in.Body.IgnoreFindings})
}

func (a *API) start(ctx context.Context, p planned, b command.NodeRolloutStart) (*Body[fleet.NodeRollout], error) {
	if len(p.Blockers) > 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "release", "the rollout cannot start: %s", p.Blockers[0])
	}
	b.Rollout = p.rollout
	b.Rollout.ID = fleet.RolloutID(newID("ro"))
	r, err := propose[fleet.NodeRollout](ctx, a, b)
	return &Body[fleet.NodeRollout]{Body: r}, err
}

// RolloutActInput is what people ask of a rollout.
type RolloutActInput struct {
	IDPath
	Body client.RolloutAction
}

func (a *API) rolloutAct(ctx context.Context, in *RolloutActInput) (*Body[fleet.NodeRollout], error) {
	s, err := a.snapshot(ctx, in.ID)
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
	if switches && rollout.Act(in.Body.Action) == rollout.ActRetry {
		return a.retrySwitches(ctx, s)
	}
	waves := in.Body.Waves
	if waves == 0 {
		waves = s.Rollout.Wave + 1
	}
	// A rollout that goes on changes all the time, which is no reason to refuse a person.
	return retryOnConflict(ctx, func() (*Body[fleet.NodeRollout], error) {
		if s, err = a.snapshot(ctx, in.ID); err != nil {
			return nil, err
		}
		var c fleet.RolloutChange
		if in.Body.Action == "throttle" {
			c, err = s.Slow(in.Body.Pace)
		} else {
			c, err = s.Do(rollout.Act(in.Body.Action), waves, callerOf(ctx).reason, a.o.Now().UTC())
		}
		if err != nil {
			return nil, err
		}
		r, err := propose[fleet.NodeRollout](ctx, a, command.NodeRolloutAdvance{ID: s.Rollout.ID, IfRevision: s.Rollout.Revision, Action: in.Body.Action, Change: c})
		return &Body[fleet.NodeRollout]{Body: r}, err
	})
}

func (a *API) updatesShow(_ context.Context, in *GroupRead) (*Body[fleet.GroupUpdates], error) {
	name := fleet.GroupName(in.Name)
	if _, ok := a.view().Group(name); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	return &Body[fleet.GroupUpdates]{Body: a.view().Updates(name)}, nil
}

// UpdatesInput is a group's policy.
type UpdatesInput struct {
	GroupPath
	Body fleet.RolloutPolicy
}

func (a *API) updatesPut(ctx context.Context, in *UpdatesInput) (*Body[fleet.GroupUpdates], error) {
	name := fleet.GroupName(in.Name)
	if err := a.authorizeGroup(ctx, fleet.DutyNodeUpdate, name); err != nil {
		return nil, err
	}
	u, err := propose[fleet.GroupUpdates](ctx, a, command.RolloutPolicyPut{Group: name, IfRevision: a.view().Updates(name).Revision, Policy: in.Body})
	return &Body[fleet.GroupUpdates]{Body: u}, err
}

func (a *API) freezeList(_ context.Context, _ *ReadQuery) (*Body[client.Page[fleet.Freeze]], error) {
	list := slices.DeleteFunc(a.view().Freezes(), func(f fleet.Freeze) bool { return !a.o.Now().Before(f.Expires) })
	return &Body[client.Page[fleet.Freeze]]{Body: client.Page[fleet.Freeze]{Items: append([]fleet.Freeze{}, list...)}}, nil
}

func (a *API) freezeCreate(ctx context.Context, in *Input[client.FreezeCreate]) (*Body[fleet.Freeze], error) {
	b := in.Body
	f, err := propose[fleet.Freeze](ctx, a, command.FreezePut{Freeze: fleet.Freeze{ID: newID("fz"), Group: b.Group, Except: b.Except, Only: b.Only, Expires: b.Expires.UTC()}})
	return &Body[fleet.Freeze]{Body: f}, err
}

func (a *API) freezeDelete(ctx context.Context, in *IDPath) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.FreezeDelete{ID: in.ID})
	return &Body[Empty]{}, err
}
