package client

import (
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Request and response bodies that are not domain objects.
type (
	// Page is one page of a list.
	Page[T any] struct {
		Items []T    `json:"items" doc:"Items on this page."`
		Next  string `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
	}

	// TenantCreate is the request to create a tenant.
	TenantCreate struct {
		ID             fleet.TenantID  `json:"id" doc:"Tenant ID: 1 to 63 characters of a-z, 0-9 and '-'." example:"acme"`
		Name           string          `json:"name,omitempty" doc:"Display name."`
		Form           fleet.Form      `json:"form,omitempty" doc:"Deployment form: security_edge (default), hybrid or on_premise. Must match the node group."`
		Group          fleet.GroupName `json:"group,omitempty" doc:"Node group that serves the tenant. Defaults to the group named default. A hybrid or on_premise group serves a single tenant."`
		AllowedOrigins []netip.Prefix  `json:"allowed_origins,omitempty" doc:"Private address ranges that the tenant's origins may use."`
		EventDays      int             `json:"event_days,omitempty" minimum:"0" maximum:"3650" doc:"Attack event retention in days. Zero uses the control plane's retention."`
		AllowedTargets []netip.Prefix  `json:"allowed_targets,omitempty" doc:"Private address ranges that the tenant's integrations may send events to."`
	}
	// TenantUpdate is the request to update a tenant. Omitted fields are unchanged.
	TenantUpdate struct {
		// Name is the display name.
		Name  *string          `json:"name,omitempty"`
		Form  *fleet.Form      `json:"form,omitempty" doc:"Deployment form: security_edge, hybrid or on_premise. Must match the node group."`
		Group *fleet.GroupName `json:"group,omitempty" doc:"Node group that serves the tenant. Can be changed only while the tenant has no hosts."`
		// AllowedOrigins is the list of private address ranges that the tenant's origins may use.
		AllowedOrigins *[]netip.Prefix `json:"allowed_origins,omitempty"`
		// EventDays is the attack event retention in days. Zero uses the control plane's retention.
		EventDays *int `json:"event_days,omitempty" minimum:"0" maximum:"3650"`
		// AllowedTargets is the list of private address ranges that the tenant's integrations may send events to.
		AllowedTargets *[]netip.Prefix `json:"allowed_targets,omitempty"`
	}

	// JoinTokenCreate is the request to create a join token.
	JoinTokenCreate struct {
		Kind   fleet.JoinKind   `json:"kind" doc:"Type of process that the token admits: node or member."`
		Group  fleet.GroupName  `json:"group,omitempty" doc:"Node group to join. Defaults to the group named default."`
		Region fleet.RegionName `json:"region,omitempty" doc:"For a node, its region (the region named default if omitted). For a member, the region that its configuration must specify."`
		TTL    string           `json:"ttl,omitempty" doc:"Token lifetime, at most 15m." example:"10m"`
	}
	// JoinTokenCreated is a new join token with its secret, which is returned only once.
	JoinTokenCreated struct {
		fleet.JoinToken
		Secret string `json:"token,omitempty" doc:"The join token. It is returned only once."`
		Note   string `json:"note,omitempty" doc:"Explains why the secret is omitted from an idempotent replay."`
	}

	// HostCreate is the request to protect a hostname.
	HostCreate struct {
		Name        string             `json:"name" doc:"DNS name to protect." example:"api.example.com"`
		Origins     []fleet.Origin     `json:"origins" doc:"Origin servers that requests are forwarded to."`
		Mode        fleet.Mode         `json:"mode,omitempty" doc:"Protection mode: off, monitoring (default), safe_blocking, block or inherit."`
		Regions     []fleet.RegionName `json:"regions,omitempty" doc:"Regions that serve the host. Defaults to all."`
		TLS         *fleet.HostTLS     `json:"tls,omitempty" doc:"Client-facing TLS settings. Defaults to TLS 1.2 or later without client authentication."`
		Forwarding  *fleet.Forwarding  `json:"forwarding,omitempty" doc:"Origin forwarding settings. Defaults to round robin with the nodes' limits."`
		Certificate string             `json:"certificate,omitempty" enum:",acme,uploaded,none" doc:"Certificate source: acme (default; issued and renewed automatically), own (uploaded) or none (a CDN in front terminates client TLS)."`
	}
	// HostUpdate is the request to update a host. Omitted fields are unchanged.
	HostUpdate struct {
		// Origins is the complete new list of origin servers.
		Origins *[]fleet.Origin `json:"origins,omitempty"`
		// Mode is the protection mode: off, monitoring, safe_blocking, block or inherit.
		Mode *fleet.Mode `json:"mode,omitempty"`
		// Regions is the list of regions that serve the host. An empty list means all.
		Regions     *[]fleet.RegionName `json:"regions,omitempty"`
		TLS         *fleet.HostTLS      `json:"tls,omitempty" doc:"Replaces the client-facing TLS settings."`
		Forwarding  *fleet.Forwarding   `json:"forwarding,omitempty" doc:"Replaces the origin forwarding settings."`
		FailPolicy  *fleet.FailPolicy   `json:"fail_policy,omitempty" doc:"Replaces the policy for requests that cannot be inspected, by cause."`
		Sensitivity *fleet.Sensitivity  `json:"sensitivity,omitempty" doc:"Replaces the sensitivity of the managed rules."`
		Instance    *string             `json:"instance,omitempty" maxLength:"63" doc:"Application that the host belongs to, for use in rule conditions. Empty for none."`
		Certificate *string             `json:"certificate,omitempty" enum:"acme,uploaded,none" doc:"Certificate source: acme (issued and renewed automatically), own (uploaded) or none (a CDN in front terminates client TLS)."`
	}
	// HostView is a host with its required DNS records and status.
	HostView struct {
		fleet.Host
		// Records is the list of DNS records that the host's owner must create.
		Records   []fleet.Record `json:"records"`
		Contested bool           `json:"contested,omitempty" doc:"Whether another account has an unproven claim to an overlapping name. The first to prove ownership keeps the name. Until then, only the earlier claim is served."`
		// Advice is the list of suggested fixes for unmet conditions.
		Advice []fleet.HostAdvice `json:"advice,omitempty"`
		// Services is the list of Consul service origins with their resolved servers.
		Services []fleet.ResolvedOrigin `json:"services,omitempty"`
		// Change is the rollout status of the latest change, until every node has applied it.
		Change *fleet.ChangeStatus `json:"change,omitempty"`
		// Uninspected is a summary of requests that got no inspection slot in the last 24 hours, if any.
		Uninspected *UninspectedView `json:"uninspected,omitempty"`
	}
	// UninspectedView counts a host's requests that overloaded nodes did not inspect.
	UninspectedView struct {
		fleet.Uninspected
		Advice string `json:"advice" doc:"Suggested remedy for the host's owner."`
	}

	// RuleCreate is the request to create a rule.
	RuleCreate struct {
		ID fleet.RuleID `json:"id,omitempty" doc:"Rule ID. Generated if omitted."`
		// Spec is the rule definition.
		Spec fleet.RuleSpec `json:"spec"`
	}
	// RuleTest is the request to match a sample request against rules. The sample is not sent anywhere.
	RuleTest struct {
		Spec   *fleet.RuleSpec `json:"spec,omitempty" doc:"Rule to test. Defaults to the tenant's stored rules."`
		Method string          `json:"method,omitempty" doc:"HTTP method. Defaults to GET."`
		URL    string          `json:"url" doc:"Absolute URL." example:"https://api.example.com/?q=x"`
		// Header is the set of request headers.
		Header map[string][]string `json:"header,omitempty"`
		// Body is the request body.
		Body string `json:"body,omitempty" maxLength:"65536"`
	}
	// RuleMatch is a rule that matches the sample request.
	RuleMatch struct {
		// Rule is the rule ID.
		Rule fleet.RuleID `json:"rule,omitempty"`
		// AttackType is the attack type that the rule reports.
		AttackType fleet.AttackType `json:"attack_type"`
		// Point is the part of the request that matched.
		Point fleet.Point `json:"point"`
		// Parameter is the name of the parameter that matched, if any.
		Parameter string `json:"parameter,omitempty"`
	}

	// RulesetStatus reports how far a tenant's rules, or a node group's manifest, have propagated to the nodes.
	RulesetStatus struct {
		// Group is the node group.
		Group fleet.GroupName `json:"group"`
		// Kind is the manifest kind.
		Kind fleet.ManifestKind `json:"kind"`
		// Version is the current manifest version.
		Version fleet.Version `json:"version"`
		// Root is the digest of the root bundle.
		Root fleet.Digest `json:"root"`
		// Committed is the time at which the leader committed the version.
		Committed time.Time `json:"committed"`
		// Pending reports whether a newer version is being built or is in canary. No node counts as live until that
		// completes.
		Pending bool `json:"pending,omitempty"`
		// Live is the number of nodes that are up and run the version.
		Live int `json:"live"`
		// Nodes is the number of nodes that should run the version.
		Nodes int `json:"nodes"`
		// P50 is the median time from commit to activation, in seconds.
		P50 float64 `json:"p50_seconds"`
		// P99 is the 99th percentile of the time from commit to activation, in seconds.
		P99 float64 `json:"p99_seconds"`
		// Waiting is the list of nodes that do not run the version yet.
		Waiting []WaitingNode `json:"waiting,omitempty"`
		// Change is the rollout status of the tenant's latest change, until it is promoted to every node.
		Change *fleet.ChangeStatus `json:"change,omitempty"`
	}
	// KillSwitchCreate is the request to temporarily disable a feature on the nodes.
	KillSwitchCreate struct {
		// Type is the kind of feature to disable.
		Type      fleet.KillSwitchType `json:"type" enum:"rule_kind,attack_type,managed_rule,engine,lists,mode"`
		Value     string               `json:"value,omitempty" maxLength:"64" doc:"Depending on type: a rule kind, an attack type, a managed rule ID, or the strictest mode still allowed."`
		Tenant    fleet.TenantID       `json:"tenant,omitempty" doc:"Tenant to apply the kill switch to. Defaults to all tenants."`
		ExpiresAt time.Time            `json:"expires_at" doc:"Expiry time, at most 30 days ahead."`
	}
	// CanarySet is the request to set a node group's canary policy for tenant changes.
	CanarySet struct {
		BakeSeconds int `json:"bake_seconds" minimum:"0" maximum:"600" doc:"Seconds that the canary node must run a change without errors before it is promoted. Zero deploys to all nodes at once."`
	}
	// WaitingNode is a node that does not run a version yet.
	WaitingNode struct {
		// Node is the node ID.
		Node fleet.NodeID `json:"node"`
		// State is the node's state.
		State fleet.NodeState `json:"state"`
		// Reason is the node's error if it rejected the version.
		Reason string `json:"reason,omitempty"`
	}

	// NodeUpdate is the request to update a node. Omitted fields are unchanged.
	NodeUpdate struct {
		// Cordoned reports whether the node is excluded from DNS answers.
		Cordoned *bool `json:"cordoned,omitempty"`
		// Region is the node's region.
		Region *fleet.RegionName `json:"region,omitempty"`
		Weight *int              `json:"weight,omitempty" minimum:"0" maximum:"100" doc:"Relative share of DNS answers, 1 to 100. Zero selects the default of 10."`
		Labels *fleet.NodeLabels `json:"labels,omitempty" doc:"Replaces all labels of the node."`
	}

	// ClusterStatus is a member's view of the cluster.
	ClusterStatus struct {
		fleet.Cluster
		// Member is the ID of the responding member.
		Member fleet.MemberID `json:"member"`
		// Leader is the ID of the leader. It is omitted if there is none.
		Leader fleet.MemberID `json:"leader,omitempty"`
		// Term is the current Raft term.
		Term uint64 `json:"term"`
		// Index is the member's Raft log index.
		Index uint64 `json:"index"`
		// Applied is the last log index applied to the member's state.
		Applied uint64 `json:"applied"`
		// StateHash is the digest of the member's state at the applied index. It is set only with hash=true.
		StateHash string `json:"state_hash,omitempty"`
		// Members is the list of cluster members.
		Members []MemberStatus `json:"members"`
		// Format is the newest log format that all members support.
		Format int `json:"format"`
		// OlderMembers is the list of members that do not support the responding member's newer log format.
		OlderMembers []fleet.MemberID `json:"older_members,omitempty"`
	}
	// MemberStatus is a member and its Raft role.
	MemberStatus struct {
		fleet.Member
		Suffrage string `json:"suffrage" doc:"Raft role: voter, nonvoter, or joining if the member has not started yet."`
		// Leader reports whether the member is the leader.
		Leader bool `json:"leader"`
		// Health is the member's health. It is set only if requested.
		Health *MemberHealth `json:"health,omitempty"`
	}
	// MemberHealth is a member's health as observed by the responding member.
	MemberHealth struct {
		// Healthy reports whether the member is reachable and up to date.
		Healthy bool   `json:"healthy"`
		Detail  string `json:"detail,omitempty" doc:"Reason why the member is unhealthy."`
		// LagEntries is the number of log entries by which the member trails the leader.
		LagEntries uint64 `json:"lag_entries"`
		// Stats is the member's own Raft statistics.
		Stats *RaftStats `json:"stats,omitempty"`
	}
	// RaftStats is a member's self-reported Raft status.
	RaftStats struct {
		// Member is the member ID.
		Member fleet.MemberID `json:"member"`
		State  string         `json:"state" doc:"Raft state: leader, follower, candidate or shutdown."`
		// Term is the current Raft term.
		Term     uint64 `json:"term"`
		LastTerm uint64 `json:"last_term" doc:"Term of the last log entry."`
		// LastIndex is the index of the last log entry.
		LastIndex uint64 `json:"last_index"`
		// Commit is the commit index.
		Commit uint64 `json:"commit"`
		// Applied is the last applied index.
		Applied uint64 `json:"applied"`
		// LastContactMS is the time since the last contact with the leader, in milliseconds. It is omitted on the
		// leader and before the first contact.
		LastContactMS *int64 `json:"last_contact_ms,omitempty"`
		// KEKs is the list of loaded key-encryption key names, newest last.
		KEKs []string `json:"keks,omitempty"`
		// Sandbox reports whether the member can confine the edgenode binaries that it runs.
		Sandbox fleet.Check `json:"sandbox,omitzero"`
	}

	// LeaderTransfer is the request to transfer leadership to another voter.
	LeaderTransfer struct {
		To     fleet.MemberID `json:"to,omitempty" doc:"Voter to transfer leadership to. Defaults to the most up-to-date voter."`
		Reason string         `json:"reason,omitempty" maxLength:"512" doc:"Reason to record in the audit log."`
	}
	// LeaderTransferred is the result of a leadership transfer.
	LeaderTransferred struct {
		// From is the previous leader.
		From fleet.MemberID `json:"from"`
		// Leader is the new leader.
		Leader fleet.MemberID `json:"leader"`
	}

	// MemberJoin is the request to exchange a member join token for an identity.
	MemberJoin struct {
		// Token is the member join token.
		Token string `json:"token"`
		// Member is the joining member with its advertised addresses.
		Member fleet.Member `json:"member"`
		// CSR is the PEM certificate signing request for the member identity.
		CSR string `json:"csr"`
		// APICSR is the PEM certificate signing request for the API listener.
		APICSR string `json:"api_csr"`
		// Sent is the joining member's current time, used to detect clock skew.
		Sent time.Time `json:"sent"`
	}
	// MemberJoined is a new member's identity and cluster.
	MemberJoined struct {
		// Cluster is the cluster that was joined.
		Cluster fleet.Cluster `json:"cluster"`
		// Certificate is the PEM member certificate.
		Certificate string `json:"certificate"`
		// APICertificate is the PEM certificate chain for the API listener.
		APICertificate string `json:"api_certificate"`
		// Members is the list of current members.
		Members []fleet.Member `json:"members"`
	}
)
