package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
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

	// WaitingNode is a node that does not run a version yet.
	WaitingNode struct {
		// Node is the node ID.
		Node fleet.NodeID `json:"node"`
		// State is the node's state.
		State fleet.NodeState `json:"state"`
		// Reason is the node's error if it rejected the version.
		Reason string `json:"reason,omitempty"`
	}
)
