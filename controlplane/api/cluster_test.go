package api_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// Rejoins a member whose removal was interrupted before the leader removed its vote.
func TestMemberJoin_RemovesStaleVoter(t *testing.T) {
	f := open(t, 1)
	f.log.staleVoters = map[fleet.MemberID]bool{"m1": true, "m9": true}
	voted := map[fleet.MemberID]bool{}
	join := func(id fleet.MemberID) response {
		var tok apiv1.JoinTokenCreated
		f.op().call("POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinMember}).want(201).into(&tok)
		f.log.beforePropose = func(fleet.MemberID) error { // runs under the log's lock, before the join is applied
			voted[id] = f.log.staleVoters[id]
			return nil
		}
		m := fleet.Member{
			ID: id, Format: command.Format, API: "192.0.2.9:1", Raft: "192.0.2.9:2", NATS: "192.0.2.9:3",
			NATSRoute: "192.0.2.9:4", DNS: "192.0.2.9:5",
		}
		return f.at(0, "").call("POST", "/v1/cluster/join",
			apiv1.MemberJoin{Token: tok.Secret, Member: m, CSR: csr(t), APICSR: csr(t), Sent: time.Now().UTC()})
	}
	join("m9").want(201)
	if voted["m9"] {
		t.Error("the member joined with its old vote")
	}
	// A join under an existing ID does not remove that member's vote.
	if got := join("m1").want(409); !strings.Contains(got.Detail, "m1 is taken") {
		t.Errorf("got %s", got.body)
	}
	if !f.log.staleVoters["m1"] {
		t.Error("the existing member lost its vote")
	}
}
