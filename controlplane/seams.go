package controlplane

import (
	"crypto/tls"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/fleet"
)

// Consensus adapts node for the API and the leader loops. It is exported for fault tests that assemble a member without
// Run.
func Consensus(node *consensus.Node, member fleet.MemberID, raftTLS *tls.Config) server.Consensus {
	return proposer{node: node, member: member, raftTLS: raftTLS}
}
