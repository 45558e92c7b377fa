package api_test

import (
	"crypto/ed25519"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// supervisedNode enrolls a node with a supervisor report and marks all releases as available.
func (f *fixture) supervisedNode(id fleet.NodeID, last byte) {
	f.t.Helper()
	f.node(id, last)
	f.propose(command.NodesReport{
		Reports: []command.NodeReport{
			{
				ID: id, Observed: fleet.NodeObserved{
					State: fleet.NodeUp, Serving: true, Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64"},
				},
			},
		},
	})
	p, _ := f.members[0].state.Read().NodeReleases()
	p.Available = nil
	for _, r := range p.Releases() {
		p.Available = append(p.Available, r.Version)
	}
	f.propose(command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
}

func TestRollout_PlanStartAndActions(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	var online apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	op.call("POST", "/v1/releases", repository(t, online, "1.0.0")).want(200)
	for i, id := range []fleet.NodeID{"n1", "n2", "n3"} {
		f.supervisedNode(id, byte(i+1))
	}
	req := apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}
	var plan apiv1.RolloutPlan
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	if len(plan.NodeUpdates) != 3 || len(plan.Blockers) > 0 || plan.NodeUpdates[0].Region == "" {
		t.Fatalf("%+v", plan)
	}
	missing := req
	missing.Release = "9.0.0"
	op.call("POST", "/v1/rollouts/plan", missing).want(404)

	// A plan becomes stale when the fleet changes.
	f.supervisedNode("n4", 4)
	a := op.call("POST", "/v1/rollouts", apiv1.RolloutStart{RolloutRequest: req, Plan: plan.ID}).want(409)
	if !strings.Contains(string(a.body), "review 'fleetctl rollout plan' again") {
		t.Error(string(a.body))
	}
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	var r fleet.NodeRollout
	op.with("Edgefleet-Reason", "ticket 7").call("POST", "/v1/rollouts",
		apiv1.RolloutStart{RolloutRequest: req, Plan: plan.ID}).want(201).into(&r)
	if r.State != fleet.NodeRolloutDraft || r.Reason != "ticket 7" || r.CreatedBy == "" {
		t.Errorf("%+v", r)
	}
	op.call("POST", "/v1/rollouts/"+string(r.ID)+"/actions", apiv1.RolloutAction{Action: "resume"}).want(409)
	f.activate(r.ID)
	f.log.beforePropose = func(fleet.MemberID) error { // simulate one concurrent update by the leader
		f.log.beforePropose = nil
		at, _ := f.members[0].state.Read().NodeRollout(r.ID)
		c := fleet.RolloutChange{RolloutProgress: at.RolloutProgress}
		c.LastEvaluatedAt = time.Now().UTC()
		_, err := f.log.raft.Propose(f.t.Context(), command.Header{Time: c.LastEvaluatedAt},
			command.NodeRolloutAdvance{ID: r.ID, IfRevision: at.Revision, Change: c})
		return err
	}
	op.call("POST", "/v1/rollouts/"+string(r.ID)+"/actions", apiv1.RolloutAction{Action: "pause"}).want(200)
	var shown apiv1.Rollout
	op.call("GET", "/v1/rollouts/"+string(r.ID), nil).want(200).into(&shown)
	if shown.State != fleet.NodeRolloutPaused || len(shown.NodeUpdates) != 4 || shown.Regions["n4"] == "" {
		t.Errorf("%+v", shown)
	}

	// The canary's supervisor gets a signed assignment.
	canary := shown.NodeUpdates[0].Node
	var set fleet.ManifestSet
	f.at(0, "", f.nodeCert(canary)).call("POST", "/v1/edge/supervisor",
		fleet.SupervisorReport{Platform: "linux/amd64"}).want(200).into(&set)
	if set.Assignment == nil {
		t.Fatal("got no assignment")
	}
	cluster, _ := f.members[0].state.Read().Cluster()
	var keys []ed25519.PublicKey
	for _, k := range cluster.ManifestKeys {
		keys = append(keys, k)
	}
	if got, err := manifest.VerifyAssignment(*set.Assignment, canary, keys); err != nil ||
		got.Step != fleet.StepStage || got.Release != "1.0.0" {
		t.Errorf("%+v: %v", got, err)
	}
	if got := <-f.reports; got.Node != canary || got.Supervisor == nil {
		t.Errorf("reported %+v", got)
	}

	// The plan reports an active freeze.
	op.with("Edgefleet-Reason", "an incident").call("POST", "/v1/freezes",
		apiv1.FreezeCreate{Expires: time.Now().Add(time.Hour)}).want(201)
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	if !strings.Contains(plan.WaitingFor, "an incident") {
		t.Errorf("the plan waits for %q", plan.WaitingFor)
	}
	// Operators cannot roll out to customer-managed nodes.
	op.with("If-None-Match", "*").call("PUT", "/v1/groups/theirs", `{"form":"on_premise"}`).want(200)
	req.Group = "theirs"
	op.call("POST", "/v1/rollouts", apiv1.RolloutStart{RolloutRequest: req}).want(403)
}

func TestRollout_PatchPlan(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	var online apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	list, err := repository(t, online).AddPlan(fleet.PatchPlan{
		Name: "july", Description: "CVE-2027-1234", OS: "debian 12",
		Packages: []fleet.PackageVersion{{Name: "openssl", Version: "3.0.17"}},
	}, time.Now().AddDate(1, 0, 0))
	must(t, err)
	list, err = list.Sign(offlineKey)
	must(t, err)
	op.call("POST", "/v1/releases", list).want(200)
	for i, id := range []fleet.NodeID{"n1", "n2"} {
		f.supervisedNode(id, byte(i+1))
	}
	f.propose(command.NodesReport{
		Reports: []command.NodeReport{
			{
				ID: "n1", Observed: fleet.NodeObserved{
					State:   fleet.NodeUp,
					Serving: true, Supervisor: &fleet.SupervisorReport{
						Platform: "linux/amd64", System: fleet.NodeSystem{OS: "debian 12"},
					},
				},
			},
		},
	})
	req := apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "july"}
	var plan apiv1.RolloutPlan
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	if plan.Release.Kind != fleet.ReleaseOSPatch || len(plan.NodeUpdates) != 1 || plan.NodeUpdates[0].Node != "n1" ||
		len(plan.Skipped) != 1 || plan.RollbackTo != "" {
		t.Errorf("%+v", plan)
	}
	var r fleet.NodeRollout
	op.call("POST", "/v1/rollouts", apiv1.RolloutStart{RolloutRequest: req}).want(201).into(&r)
	f.activate(r.ID)
	if a, ok := f.members[0].state.Read().Assignment("n1"); !ok || a.Kind != fleet.ReleaseOSPatch ||
		a.Release != "july" || a.Digest != plan.Release.Digest {
		t.Errorf("got assignment %+v", a)
	}
	op.call("POST", "/v1/rollouts/"+string(r.ID)+"/actions", apiv1.RolloutAction{Action: "rollback"}).want(409)

	op.with("If-None-Match", "*").call("PUT", "/v1/groups/theirs", `{"form":"hybrid"}`).want(200)
	req.Group = "theirs"
	op.call("POST", "/v1/rollouts", apiv1.RolloutStart{RolloutRequest: req}).want(403)
}

// activate advances a rollout until its canary is assigned the release.
func (f *fixture) activate(id fleet.RolloutID) {
	f.t.Helper()
	for _, s := range []fleet.NodeRolloutState{fleet.NodeRolloutValidating, fleet.NodeRolloutReady, fleet.NodeRolloutActive} {
		r, _ := f.members[0].state.Read().NodeRollout(id)
		c := fleet.RolloutChange{RolloutProgress: fleet.RolloutProgress{State: s}}
		if s == fleet.NodeRolloutActive {
			first := r.NodeUpdates[0]
			first.State = fleet.NodeUpdateAssigned
			c.NodeUpdates = []fleet.NodeUpdate{first}
		}
		f.propose(command.NodeRolloutAdvance{ID: id, IfRevision: r.Revision, Change: c})
	}
}

// groupOf creates a node group and a tenant in it, moves nodes there, and returns the tenant's token.
func (f *fixture) groupOf(name string, form fleet.Form, nodes ...fleet.NodeID) (token string) {
	f.t.Helper()
	f.op().with("If-None-Match", "*").call("PUT", "/v1/groups/"+name, fleet.GroupSpec{Form: form}).want(200)
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{
		ID: fleet.TenantID(name), Form: form, Group: fleet.GroupName(name),
	}).want(201)
	var created apiv1.TokenCreated
	f.op().call("POST", "/v1/tenants/"+name+"/tokens", apiv1.TokenCreate{}).want(201).into(&created)
	for _, id := range nodes {
		n, _ := f.members[0].state.Read().Node(id)
		n.Spec.Group = fleet.GroupName(name)
		f.propose(command.NodePut{ID: id, Spec: n.Spec})
	}
	return created.Secret
}

// releases publishes the given versions and marks them as available.
func (f *fixture) releases(versions ...string) {
	f.t.Helper()
	var online apiv1.ReleaseKey
	f.op().call("POST", "/v1/release-keys", nil).want(201).into(&online)
	f.op().call("POST", "/v1/releases", repository(f.t, online, versions...)).want(200)
	p, _ := f.members[0].state.Read().NodeReleases()
	p.Available = versions
	f.propose(command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
}

func TestNodeList_CustomerView(t *testing.T) {
	f := open(t, 1)
	f.releases("1.0.0")
	for i, id := range []fleet.NodeID{"n1", "n2", "n3"} {
		f.supervisedNode(id, byte(i+1))
	}
	hybrid, edge := f.groupOf("hybrid", fleet.Hybrid, "n1", "n2"), f.groupOf("edge", fleet.SecurityEdge, "n3")

	var seen apiv1.Page[apiv1.NodeView]
	f.at(0, hybrid).call("GET", "/v1/nodes?limit=1", nil).want(200).into(&seen)
	if len(seen.Items) != 1 || seen.Next != "n1" || seen.Items[0].Update == nil ||
		seen.Items[0].Update.State != fleet.UpdateAvailable || seen.Items[0].Update.Newest != "1.0.0" {
		t.Errorf("%+v", seen)
	}
	f.at(0, hybrid).call("GET", "/v1/nodes?cursor=n1", nil).want(200).into(&seen)
	if len(seen.Items) != 1 || seen.Items[0].ID != "n2" {
		t.Errorf("%+v", seen)
	}
	f.at(0, hybrid).call("GET", "/v1/nodes/n1", nil).want(200)
	f.at(0, hybrid).call("GET", "/v1/nodes/n3", nil).want(404)
	f.at(0, edge).call("GET", "/v1/nodes/n3", nil).want(404)
	f.at(0, hybrid).call("PATCH", "/v1/nodes/n1", map[string]any{"cordoned": true}).want(403)

	f.op().call("GET", "/v1/nodes", nil).want(200).into(&seen)
	if len(seen.Items) != 3 {
		t.Errorf("the vendor sees %d nodes", len(seen.Items))
	}
}

func TestNodeUpgrade_Ownership(t *testing.T) {
	f := open(t, 1)
	f.releases("1.0.0", "1.1.0")
	for i, id := range []fleet.NodeID{"n1", "n2", "n3", "n4"} {
		f.supervisedNode(id, byte(i+1))
	}
	hybrid, edge := f.groupOf("hybrid", fleet.Hybrid, "n1", "n2"), f.groupOf("edge", fleet.SecurityEdge, "n3")
	f.groupOf("premises", fleet.OnPremise, "n4")
	upgrade := func(caller testClient, node fleet.NodeID, status int, want string) {
		t.Helper()
		got := caller.call("POST", "/v1/nodes/upgrade", apiv1.NodeUpgrade{Nodes: []fleet.NodeID{node}}).want(status)
		if !strings.Contains(got.Detail, want) {
			t.Errorf("%s: %s", node, got.Detail)
		}
	}
	upgrade(f.op(), "n1", 403, "belongs to the client in the form hybrid")
	upgrade(f.op(), "n4", 403, "belongs to the client in the form on_premise")
	upgrade(f.op(), "n3", 409, "use 'fleetctl rollout start RELEASE --group edge'")
	upgrade(f.at(0, edge), "n3", 403, "belongs to the vendor in the form security_edge")
	upgrade(f.at(0, hybrid), "n4", 404, "managed by the vendor")
	for _, group := range []fleet.GroupName{"hybrid", "premises"} {
		f.op().call("POST", "/v1/rollouts", apiv1.RolloutStart{
			RolloutRequest: apiv1.RolloutRequest{Group: group, Release: "1.1.0"},
		}).want(403)
	}

	// A vendor freeze applies only to vendor-managed nodes.
	f.op().with("Edgefleet-Reason", "the sale").call("POST", "/v1/freezes",
		apiv1.FreezeCreate{Expires: time.Now().Add(time.Hour)}).want(201)
	var r fleet.NodeRollout
	f.at(0, hybrid).call("POST", "/v1/nodes/upgrade", apiv1.NodeUpgrade{Nodes: []fleet.NodeID{"n2"}}).want(201).into(&r)
	if r.To.Version != "1.1.0" || r.Owner != fleet.Client {
		t.Errorf("%+v", r)
	}
	f.activate(r.ID)
	path := "/v1/rollouts/" + string(r.ID)
	var shown apiv1.Rollout
	f.at(0, hybrid).call("GET", path, nil).want(200).into(&shown)
	if len(shown.NodeUpdates) != 1 || shown.NodeUpdates[0].Node != "n2" || shown.WaitingFor != "" {
		t.Errorf("%+v", shown)
	}
	if a, ok := f.members[0].state.Read().Assignment("n2"); !ok || a.Release != "1.1.0" {
		t.Errorf("got assignment %+v", a)
	}
	f.at(0, edge).call("GET", path, nil).want(404)
	f.op().call("POST", path+"/actions", apiv1.RolloutAction{Action: "abort"}).want(403)
	f.at(0, hybrid).call("POST", path+"/actions", apiv1.RolloutAction{Action: "abort"}).want(200)
}

func TestNodeUpgrade_ManagedRules(t *testing.T) {
	f := open(t, 1)
	f.releases("1.0.0")
	f.supervisedNode("n1", 1)
	f.supervisedNode("n2", 2)
	owner := f.at(0, f.groupOf("hybrid", fleet.Hybrid, "n1", "n2"))
	var repo release.Repository
	f.op().call("GET", "/v1/releases/repository", nil).want(200).into(&repo)
	rules := rulesFile(t, "SecAction id:1")
	f.upload(rules)
	f.op().call("POST", "/v1/releases", withRules(t, repo, "1.9.0", rules)).want(200)
	f.markRulesAvailable()
	q := apiv1.NodeUpgrade{Nodes: []fleet.NodeID{"n1"}, Release: "1.9.0", Ruleset: true}
	owner.call("POST", "/v1/nodes/upgrade", q).want(422)
	q.Nodes = append(q.Nodes, "n2")
	f.op().call("POST", "/v1/nodes/upgrade", q).want(403)
	var r fleet.NodeRollout
	owner.call("POST", "/v1/nodes/upgrade", q).want(201).into(&r)
	if r.To.Kind != fleet.ReleaseRuleset || r.Owner != fleet.Client || len(r.Policy.Waves) != 2 {
		t.Errorf("%+v", r)
	}
}

func TestRolloutStart_CriticalFinding(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	f.releases("1.0.0")
	for i, id := range []fleet.NodeID{"n1", "n2"} {
		f.supervisedNode(id, byte(i+1))
	}
	op.call("POST", "/v1/release-findings", apiv1.ReleaseFindingAdd{
		Release: "1.0.0", Name: "cve-2027-1", Severity: fleet.FindingCritical,
	}).want(201)
	start := apiv1.RolloutStart{RolloutRequest: apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}}
	if got := op.call("POST", "/v1/rollouts", start).want(409); !strings.Contains(got.Detail,
		"cve-2027-1 (critical) of release 1.0.0 is open") {
		t.Error(got.Detail)
	}
	start.IgnoreFindings = true
	op.call("POST", "/v1/rollouts", start).want(422)
	op.with("Edgefleet-Reason", "fixes a more severe issue").call("POST", "/v1/rollouts", start).want(201)
	last := f.audit()[len(f.audit())-1]
	if last.Reason != "fixes a more severe issue" ||
		!strings.Contains(string(last.After), `"ignored_findings":["cve-2027-1"]`) {
		t.Errorf("got audit entry %s: %s", last.Reason, last.After)
	}
	op.call("POST", "/v1/release-findings/1.0.0/cve-2027-1/close", nil).want(422)
	op.with("Edgefleet-Reason", "never called").call("POST", "/v1/release-findings/1.0.0/cve-2027-1/close", nil).want(200)
	var list apiv1.Page[fleet.ReleaseFinding]
	op.call("GET", "/v1/release-findings", nil).want(200).into(&list)
	if len(list.Items) != 1 || list.Items[0].IsOpen() || list.Items[0].CloseReason != "never called" {
		t.Errorf("%+v", list.Items)
	}
}

func TestEnroll_RejectsUnsupportedVersion(t *testing.T) {
	f := open(t, 1)
	var online apiv1.ReleaseKey
	f.op().call("POST", "/v1/release-keys", nil).want(201).into(&online)
	ended := fleet.NodeRelease{
		Version: "1.0.0", SupportedUntil: time.Now().Add(-time.Hour),
		Binaries: map[string]fleet.Binaries{
			"linux/amd64": {Worker: fleet.Content{Digest: fleet.DigestOf(workerBinary), Size: int64(len(workerBinary))}},
		},
	}
	r, err := repository(t, online).Add(ended, time.Now().AddDate(1, 0, 0))
	must(t, err)
	f.op().call("POST", "/v1/releases", addRelease(t, r, "1.1.0")).want(200)
	var token apiv1.JoinTokenCreated
	f.op().call("POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode}).want(201).into(&token)
	req := enrollment(t, token.Secret)
	for _, req.Software = range []string{"1.0.0", "v0.9.0"} {
		if got := f.at(0, "").call("POST", "/v1/edge/enroll", req).want(403); !strings.Contains(got.Detail,
			"too old: support for 1.0.0 ended on") {
			t.Errorf("%s: %s", req.Software, got.Detail)
		}
	}
	req.Software = "1.1.0"
	f.at(0, "").call("POST", "/v1/edge/enroll", req).want(201) // with the same token
}

func TestKillSwitch_AllTypes(t *testing.T) {
	op := open(t, 1).op()
	values := map[fleet.KillSwitchType]string{
		fleet.KillRuleKind: string(fleet.RuleVPatch), fleet.KillAttackType: string(fleet.AttackSQLi),
		fleet.KillManagedRule: "942100", fleet.KillMode: string(fleet.ModeMonitoring),
	}
	for _, kind := range fleet.KillSwitchTypes {
		op.call("POST", "/v1/killswitches", apiv1.KillSwitchCreate{
			Type: kind, Value: values[kind], ExpiresAt: time.Now().Add(time.Hour),
		}).want(201)
	}
}
