package fleet

import (
	"slices"
	"strings"
	"time"
)

// Region is the operator-controlled state of a region. Regions that were never changed have no record.
type Region struct {
	// Name is the name of the region.
	Name RegionName `json:"name"`
	// Withdrawn is set while the region's nodes are withdrawn from DNS.
	Withdrawn *RegionWithdrawal `json:"withdrawn,omitempty"`
	Meta
}

// RegionWithdrawal records when and why a region was withdrawn from DNS.
type RegionWithdrawal struct {
	// At is the time of the withdrawal.
	At time.Time `json:"at"`
	// Reason is the operator's justification.
	Reason string `json:"reason,omitempty"`
	// Forced reports whether the withdrawal also applies to hosts that have no other nodes. Such hosts resolve to no
	// address.
	Forced bool `json:"forced,omitempty"`
}

// DNSSet is the last-known-good set of nodes in DNS answers for the hosts of a group, optionally restricted to some
// regions.
type DNSSet struct {
	// Key is the group name followed by the sorted regions, separated by slashes.
	Key string `json:"key"`
	// Group is the node group.
	Group GroupName `json:"group"`
	// Regions is the list of regions that the set is restricted to. Empty means all regions.
	Regions []RegionName `json:"regions,omitempty"`
	// Nodes is the sorted list of nodes in the set.
	Nodes []NodeID `json:"nodes,omitempty"`
	// Removed is the sorted list of nodes that were removed from the set. A node that is not on this list joins the set
	// as soon as it is healthy.
	Removed []DNSRemoval `json:"removed,omitempty"`
	// Frozen is set while more than half of the expected nodes are unhealthy. No node is removed from a frozen set.
	Frozen *DNSFreeze `json:"frozen,omitempty"`
	Meta
}

// DNSRemoval records that a node was removed from a record set.
type DNSRemoval struct {
	// Node is the removed node.
	Node NodeID `json:"node"`
	// At is the time of the removal.
	At time.Time `json:"at"`
	// Reason is down, not_serving, cordoned, locked or region_withdrawn.
	Reason string `json:"reason"`
	// ReturnsAt is when the node rejoins the set if it stays healthy until then.
	ReturnsAt time.Time `json:"returns_at,omitzero"`
}

// Values of DNSRemoval.Reason.
const (
	DNSRemovedDown       = "down"
	DNSRemovedNotServing = "not_serving"
	DNSRemovedCordoned   = "cordoned"
	DNSRemovedLocked     = "locked"
	DNSRemovedRegion     = "region_withdrawn"
)

// DNSFreeze records that a record set is frozen because more than half of its expected nodes are unhealthy.
type DNSFreeze struct {
	// Since is when the set was frozen.
	Since time.Time `json:"since"`
	// Healthy is the number of healthy nodes at the last evaluation.
	Healthy int `json:"healthy"`
	// Expected is the number of nodes that were expected to serve at the last evaluation.
	Expected int `json:"expected"`
}

// DNSSetKey returns the key of the record set for a group and an optional list of regions.
func DNSSetKey(g GroupName, regions []RegionName) string {
	names := slices.Compact(slices.Sorted(slices.Values(regions)))
	return strings.Join(append([]string{string(g)}, asStrings(names)...), "/")
}

// Record set limits.
const (
	// MaxDNSSets is the maximum number of stored record sets. Answers for further region combinations are computed
	// without history.
	MaxDNSSets = 1024
	// MaxNodeWeight is the maximum DNS weight of a node. DefaultNodeWeight applies if no weight is set.
	MaxNodeWeight     = 100
	DefaultNodeWeight = 10
)

// EffectiveWeight returns the node's weight in DNS answers, with the default applied.
func (s NodeSpec) EffectiveWeight() int {
	if s.Weight == 0 {
		return DefaultNodeWeight
	}
	return s.Weight
}

// Validate checks the invariants of s.
func (s DNSSet) Validate() error {
	if s.Key != DNSSetKey(s.Group, s.Regions) || len(s.Regions) > MaxRegionsPerHost {
		return Invalid("dns_set", "key %.80q does not match group %s and regions %s", s.Key, s.Group,
			strings.Join(asStrings(s.Regions), ", "))
	}
	return ValidateID("group", s.Group)
}

func asStrings[T ~string](in []T) []string {
	out := make([]string, len(in))
	for i, v := range in {
		out[i] = string(v)
	}
	return out
}

// Healthy reports whether the node is up and serving traffic.
func (n Node) Healthy() bool { return n.Observed.State == NodeUp && n.Observed.Serving }

// DNSExclusionReason returns why the node must be omitted from DNS regardless of its health, or "" if it is eligible.
// known is false if the node was revoked or has never reported.
func (n Node) DNSExclusionReason(withdrawn map[RegionName]*RegionWithdrawal) (reason string, known bool) {
	switch {
	case !n.Identity.RevokedAt.IsZero(), n.Observed.State == NodeEnrolled, n.Observed.State == "":
		return "", false
	case n.Lock != nil:
		return DNSRemovedLocked, true
	case n.Spec.Cordoned:
		return DNSRemovedCordoned, true
	case withdrawn[n.Spec.Region] != nil:
		return DNSRemovedRegion, true
	}
	return "", true
}
