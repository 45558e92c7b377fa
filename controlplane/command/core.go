package command

import (
	"github.com/edgefleet/edgefleet/fleet"
)

// Put holds the preconditions of a write.
type Put struct {
	// Create requires that the object does not exist. If Create is false, the object must exist.
	Create bool `json:"create,omitempty"`
	// IfRevision, if not zero, must equal the current revision of the object.
	IfRevision uint64 `json:"if_revision,omitempty"`
}

type (
	// ClusterInit is the first command of a cluster. The result is a fleet.Cluster.
	ClusterInit struct {
		Cluster fleet.ClusterRecord `json:"cluster"`
		Member  fleet.Member        `json:"member"`
		Token   fleet.TokenRecord   `json:"token"`
	}
	// MemberPut records a member's addresses. The result is a fleet.Member.
	MemberPut struct {
		Member fleet.Member `json:"member"`
	}
	// GroupPut creates or updates a node group. The result is a fleet.Group.
	GroupPut struct {
		Put
		Name fleet.GroupName `json:"name"`
		Spec fleet.GroupSpec `json:"spec"`
	}
	// TenantPut creates or updates a tenant. The result is a fleet.Tenant.
	TenantPut struct {
		Put
		ID   fleet.TenantID   `json:"id"`
		Spec fleet.TenantSpec `json:"spec"`
	}
	// TenantDelete deletes a tenant and everything that it owns, such as users, tokens and rules. The tenant must have
	// no hosts.
	TenantDelete struct {
		ID         fleet.TenantID `json:"id"`
		IfRevision uint64         `json:"if_revision,omitempty"`
	}
	// TokenDelete revokes an API token. If Tenant is set, the token must belong to that tenant.
	TokenDelete struct {
		ID     fleet.TokenID  `json:"id"`
		Tenant fleet.TenantID `json:"tenant,omitempty"`
	}
	// HostPut creates or updates a host. Label is used only on creation. The result is a fleet.Host.
	HostPut struct {
		Put
		Name   fleet.HostName `json:"name"`
		Tenant fleet.TenantID `json:"tenant"`
		Spec   fleet.HostSpec `json:"spec"`
		Label  string         `json:"label,omitempty"`
	}
	// HostDelete deletes a host with its certificate, orders and challenges. The label stays reserved.
	HostDelete struct {
		Name       fleet.HostName `json:"name"`
		Tenant     fleet.TenantID `json:"tenant"`
		IfRevision uint64         `json:"if_revision,omitempty"`
	}
	// HostObserve stores the status of a host as observed by the leader. It is not audited because it does not change
	// desired state.
	HostObserve struct {
		Name     fleet.HostName     `json:"name"`
		Tenant   fleet.TenantID     `json:"tenant"`
		Observed fleet.HostObserved `json:"observed"`
	}
	// RulePut creates or updates a rule. The result is a fleet.Rule.
	RulePut struct {
		Put
		ID     fleet.RuleID   `json:"id"`
		Tenant fleet.TenantID `json:"tenant"`
		Spec   fleet.RuleSpec `json:"spec"`
	}
	// RuleDelete deletes a rule.
	RuleDelete struct {
		ID         fleet.RuleID   `json:"id"`
		Tenant     fleet.TenantID `json:"tenant"`
		IfRevision uint64         `json:"if_revision,omitempty"`
	}
	// JoinTokenPut creates a join token. The result is a fleet.JoinToken.
	JoinTokenPut struct {
		Token fleet.JoinTokenRecord `json:"token"`
	}
	// NodeEnroll consumes a join token and creates the node. The result is a fleet.Node.
	NodeEnroll struct {
		Token    fleet.TokenID      `json:"token"`
		ID       fleet.NodeID       `json:"id"`
		Spec     fleet.NodeSpec     `json:"spec"`
		Identity fleet.NodeIdentity `json:"identity"`
	}
	// NodePut updates a node's spec. The result is a fleet.Node.
	NodePut struct {
		Put
		ID   fleet.NodeID   `json:"id"`
		Spec fleet.NodeSpec `json:"spec"`
	}
	// NodeRevoke permanently revokes a node's identity.
	NodeRevoke struct {
		ID fleet.NodeID `json:"id"`
	}
	// NodesReport stores a batch of node reports. Unknown nodes are ignored. It is not audited.
	NodesReport struct {
		Reports []NodeReport `json:"reports"`
	}
	// NodeReport is the new observed state of a node.
	NodeReport struct {
		ID       fleet.NodeID       `json:"id"`
		Observed fleet.NodeObserved `json:"observed"`
		// PartialManifests reports whether Observed lists only the manifest reports that changed. Manifest reports make
		// up most of a node report, and usually at most one of them changes.
		PartialManifests bool `json:"partial_manifests,omitempty"`
	}
	// ManifestsAdvance advances each of the given manifests by one generation.
	ManifestsAdvance struct {
		Manifests []ManifestAdvance `json:"manifests"`
	}
	// ManifestAdvance is the next manifest of one kind for a node group.
	ManifestAdvance struct {
		Group   fleet.GroupName    `json:"group"`
		Kind    fleet.ManifestKind `json:"kind"`
		Version fleet.Version      `json:"version"`
		Root    fleet.Digest       `json:"root"`
	}
	// ChallengePut publishes the response to an ACME challenge.
	ChallengePut struct {
		Challenge fleet.Challenge `json:"challenge"`
	}
	// ChallengeDelete withdraws the response to an ACME challenge.
	ChallengeDelete struct {
		Host  fleet.HostName      `json:"host"`
		Via   fleet.ChallengeType `json:"via"`
		Token string              `json:"token"`
	}
	// OrderPut stores an order before it is sent to the CA, and again after each failed attempt. The result is a
	// fleet.Order.
	OrderPut struct {
		Put
		Order fleet.OrderRecord `json:"order"`
	}
	// CertificateCommit atomically stores an issued certificate and deletes its order. The result is a
	// fleet.Certificate.
	CertificateCommit struct {
		Order       fleet.OrderID           `json:"order"`
		Certificate fleet.CertificateRecord `json:"certificate"`
	}
	// EntryPut stores an encrypted value for certmagic, such as an ACME account.
	EntryPut struct {
		Key   string `json:"key"`
		Value []byte `json:"value"`
	}
	// EntryDelete deletes the value at Key and all values below it.
	EntryDelete struct {
		Key string `json:"key"`
	}
	// MemberJoin consumes a join token and creates the member. The result is a fleet.Member.
	MemberJoin struct {
		Token  fleet.TokenID `json:"token"`
		Member fleet.Member  `json:"member"`
	}
)

// Type implements Body.
func (ClusterInit) Type() Type { return TypeClusterInit }

// Type implements Body.
func (MemberPut) Type() Type { return TypeMemberPut }

// Type implements Body.
func (GroupPut) Type() Type { return TypeGroupPut }

// Type implements Body.
func (TenantPut) Type() Type { return TypeTenantPut }

// Type implements Body.
func (TenantDelete) Type() Type { return TypeTenantDelete }

// Type implements Body.
func (TokenDelete) Type() Type { return TypeTokenDelete }

// Type implements Body.
func (HostPut) Type() Type { return TypeHostPut }

// Type implements Body.
func (HostDelete) Type() Type { return TypeHostDelete }

// Type implements Body.
func (HostObserve) Type() Type { return TypeHostObserve }

// Type implements Body.
func (RulePut) Type() Type { return TypeRulePut }

// Type implements Body.
func (RuleDelete) Type() Type { return TypeRuleDelete }

// Type implements Body.
func (JoinTokenPut) Type() Type { return TypeJoinTokenPut }

// Type implements Body.
func (NodeEnroll) Type() Type { return TypeNodeEnroll }

// Type implements Body.
func (NodePut) Type() Type { return TypeNodePut }

// Type implements Body.
func (NodeRevoke) Type() Type { return TypeNodeRevoke }

// Type implements Body.
func (NodesReport) Type() Type { return TypeNodesReport }

// Type implements Body.
func (ManifestsAdvance) Type() Type { return TypeManifestsAdvance }

// Type implements Body.
func (ChallengePut) Type() Type { return TypeChallengePut }

// Type implements Body.
func (ChallengeDelete) Type() Type { return TypeChallengeDelete }

// Type implements Body.
func (OrderPut) Type() Type { return TypeOrderPut }

// Type implements Body.
func (CertificateCommit) Type() Type { return TypeCertificateCommit }

// Type implements Body.
func (EntryPut) Type() Type { return TypeEntryPut }

// Type implements Body.
func (EntryDelete) Type() Type { return TypeEntryDelete }

// Type implements Body.
func (MemberJoin) Type() Type { return TypeMemberJoin }
