package api_test

import (
	"crypto/ed25519"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// supervisedNode enrolls a node with a supervisor report and marks all releases as available.
func (f *fixture) supervisedNode(id fleet.NodeID, last byte) {
	f.t.Helper()
	f.node(id, last)
	f.propose(command.NodesReport{Reports: []command.NodeReport{{ID: id, Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true, Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64"}}}}})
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
	var online client.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	op.call("POST", "/v1/releases", repository(t, online, "1.0.0")).want(200)
	for i, id := range []fleet.NodeID{"n1", "n2", "n3"} {
		f.supervisedNode(id, byte(i+1))
	}
	req := client.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}
	var plan client.RolloutPlan
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	if len(plan.NodeUpdates) != 3 || len(plan.Blockers) > 0 || plan.NodeUpdates[0].Region == "" {
		t.Fatalf("%+v", plan)
	}
	missing := req
	missing.Release = "9.0.0"
	op.call("POST", "/v1/rollouts/plan", missing).want(404)

	// A plan becomes stale when the fleet changes.
	f.supervisedNode("n4", 4)
	a := op.call("POST", "/v1/rollouts", client.RolloutStart{RolloutRequest: req, Plan: plan.ID}).want(409)
	if !strings.Contains(string(a.body), "review 'fleetctl rollout plan' again") {
		t.Error(string(a.body))
	}
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	var r fleet.NodeRollout
	op.with("Edgefleet-Reason", "ticket 7").call("POST", "/v1/rollouts", client.RolloutStart{RolloutRequest: req, Plan: plan.ID}).want(201).into(&r)
	if r.State != fleet.NodeRolloutDraft || r.Reason != "ticket 7" || r.CreatedBy == "" {
		t.Errorf("%+v", r)
	}
	op.call("POST", "/v1/rollouts/"+string(r.ID)+"/actions", client.RolloutAction{Action: "resume"}).want(409)
	f.activate(r.ID)
	f.log.beforePropose = func(fleet.MemberID) error { // simulate one concurrent update by the leader
		f.log.beforePropose = nil
		at, _ := f.members[0].state.Read().NodeRollout(r.ID)
		c := fleet.RolloutChange{RolloutProgress: at.RolloutProgress}
		c.LastEvaluatedAt = time.Now().UTC()
		_, err := f.log.propose(command.Header{Time: c.LastEvaluatedAt}, command.NodeRolloutAdvance{ID: r.ID, IfRevision: at.Revision, Change: c})
		return err
	}
	op.call("POST", "/v1/rollouts/"+string(r.ID)+"/actions", client.RolloutAction{Action: "pause"}).want(200)
	var shown client.Rollout
	op.call("GET", "/v1/rollouts/"+string(r.ID), nil).want(200).into(&shown)
	if shown.State != fleet.NodeRolloutPaused || len(shown.NodeUpdates) != 4 || shown.Regions["n4"] == "" {
		t.Errorf("%+v", shown)
	}

	// The canary's supervisor gets a signed assignment.
	canary := shown.NodeUpdates[0].Node
	var set fleet.ManifestSet
	f.at(0, "", f.nodeCert(canary)).call("POST", "/v1/edge/supervisor", fleet.SupervisorReport{Platform: "linux/amd64"}).want(200).into(&set)
	if set.Assignment == nil {
		t.Fatal("got no assignment")
	}
	cluster, _ := f.members[0].state.Read().Cluster()
	var keys []ed25519.PublicKey
	for _, k := range cluster.ManifestKeys {
		keys = append(keys, k)
	}
	if got, err := manifest.VerifyAssignment(*set.Assignment, canary, keys); err != nil || got.Step != fleet.StepStage || got.Release != "1.0.0" {
		t.Errorf("%+v: %v", got, err)
	}
	if got := <-f.reports; got.Node != canary || got.Supervisor == nil {
		t.Errorf("reported %+v", got)
	}

	// The plan reports an active freeze.
	op.with("Edgefleet-Reason", "an incident").call("POST", "/v1/freezes", client.FreezeCreate{Expires: time.Now().Add(time.Hour)}).want(201)
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	if !strings.Contains(plan.WaitingFor, "an incident") {
		t.Errorf("the plan waits for %q", plan.WaitingFor)
	}
	// Operators cannot roll out to customer-managed nodes.
	op.with("If-None-Match", "*").call("PUT", "/v1/groups/theirs", `{"form":"on_premise"}`).want(200)
	req.Group = "theirs"
	op.call("POST", "/v1/rollouts", client.RolloutStart{RolloutRequest: req}).want(403)
}

func TestRollout_PatchPlan(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	var online client.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	list, err := repository(t, online).AddPlan(fleet.PatchPlan{Name: "july", Description: "CVE-2027-1234", OS: "debian 12", Packages: []fleet.PackageVersion{{Name: "openssl", Version: "3.0.17"}}}, time.Now().AddDate(1, 0, 0))
	must(t, err)
	list, err = list.Sign(offlineKey)
	must(t, err)
	op.call("POST", "/v1/releases", list).want(200)
	for i, id := range []fleet.NodeID{"n1", "n2"} {
		f.supervisedNode(id, byte(i+1))
	}
	f.propose(command.NodesReport{Reports: []command.NodeReport{{ID: "n1", Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true, Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64", System: fleet.NodeSystem{OS: "debian 12"}}}}}})
	req := client.RolloutRequest{Group: fleet.DefaultGroup, Release: "july"}
	var plan client.RolloutPlan
	op.call("POST", "/v1/rollouts/plan", req).want(200).into(&plan)
	if plan.Release.Kind != fleet.ReleaseOSPatch || len(plan.NodeUpdates) != 1 || plan.NodeUpdates[0].Node != "n1" || len(plan.Skipped) != 1 || plan.RollbackTo != "" {
		t.Errorf("%+v", plan)
	}
	var r fleet.NodeRollout
	op.call("POST", "/v1/rollouts", client.RolloutStart{RolloutRequest: req}).want(201).into(&r)
	f.activate(r.ID)
	if a, ok := f.members[0].state.Read().Assignment("n1"); !ok || a.Kind != fleet.ReleaseOSPatch || a.Release != "july" || a.Digest != plan.Release.Digest {
		t.Errorf("got assignment %+v", a)
	}
	op.call("POST", "/v1/rollouts/"+string(r.ID)+"/actions", client.RolloutAction{Action: "rollback"}).want(409)

	op.with("If-None-Match", "*").call("PUT", "/v1/groups/theirs", `{"form":"hybrid"}`).want(200)
	req.Group = "theirs"
	op.call("POST", "/v1/rollouts", client.RolloutStart{RolloutRequest: req}).want(403)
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
