package rollout

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Request describes a rollout to plan.
type Request struct {
	Group fleet.Group
	Nodes []fleet.Node
	// Release, Patch and Ruleset select what to deploy. A non-nil Patch takes precedence, then a non-empty Ruleset (a
	// managed rules version), then Release.
	Release fleet.NodeRelease
	Patch   *fleet.PatchPlan
	Ruleset string
	Policy  fleet.RolloutPolicy
	// Owner is the requesting party, or empty for the vendor. The Only field, if not empty, restricts the rollout to
	// the listed nodes.
	Owner fleet.Party
	Only  []fleet.NodeID
	// Seed determines the order of the nodes. The same seed yields the same plan.
	Seed string
}

// Plan assigns the nodes of a group to waves.
type Plan struct {
	NodeUpdates []fleet.NodeUpdate `json:"node_updates"`
	// Waves are the policy's waves that have at least one node.
	Waves []fleet.WaveSpec `json:"waves"`
	// Skipped lists the nodes that do not get the release.
	Skipped []SkippedNode `json:"skipped,omitempty"`
	// Blockers are the reasons that the rollout cannot start.
	Blockers []string `json:"blockers,omitempty"`
	// ExpectedSeconds is the estimated duration without holds.
	ExpectedSeconds int `json:"expected_seconds"`
}

// SkippedNode is a node that a plan excludes, with the reason.
type SkippedNode struct {
	Node   fleet.NodeID `json:"node"`
	Reason string       `json:"reason"`
}

// Plan assigns each eligible node to a wave.
func (q Request) Plan() Plan {
	var p Plan
	if err := q.Group.AuthorizeUpdate(cmp.Or(q.Owner, fleet.Vendor)); err != nil {
		p.Blockers = append(p.Blockers, err.Error())
		return p
	}
	var nodes []fleet.Node
	regions := map[fleet.RegionName]int{}
	for _, n := range q.Nodes {
		selected := len(q.Only) == 0 || slices.Contains(q.Only, n.ID) // unselected nodes still count toward their region's size
		if reason := q.skipReason(n); selected && reason != "" {
			p.Skipped = append(p.Skipped, SkippedNode{Node: n.ID, Reason: reason})
		} else if selected {
			nodes = append(nodes, n)
		}
		if !n.Spec.Cordoned && n.CheckAccess() == nil {
			regions[n.Spec.Region]++
		}
	}
	slices.SortFunc(p.Skipped, func(a, b SkippedNode) int { return cmp.Compare(a.Node, b.Node) })
	q.sortNodes(nodes)
	kind := q.kind()
	p.NodeUpdates, p.Waves = assignWaves(q.Policy, nodes, func(n fleet.Node) string { return kind.currentVersion(q, n) })
	for _, n := range nodes {
		if !kind.UsesManifest() && MaxUnavailable(q.Policy, regions[n.Spec.Region]) == 0 {
			p.Blockers = append(p.Blockers,
				fmt.Sprintf("node %s is the only node in region %s: allow the outage or add a node", n.ID, n.Spec.Region))
		}
	}
	if len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n fleet.Node) bool { return q.Policy.Waves[0].Matches(n.Spec) }) {
		p.Blockers = append(p.Blockers,
			"no node matches the regions and labels of the canary wave: label a node or change the policy")
	}
	if len(nodes) == 0 {
		p.Blockers = append(p.Blockers, "no node is eligible")
	}
	slices.Sort(p.Blockers)
	p.ExpectedSeconds = q.estimateSeconds(p, nodes, regions)
	return p
}

// kind returns the policy for the kind of release that q deploys.
func (q Request) kind() KindPolicy {
	switch {
	case q.Patch != nil:
		return PolicyFor(fleet.ReleaseOSPatch)
	case q.Ruleset != "":
		return PolicyFor(fleet.ReleaseRuleset)
	}
	return binaryPolicy
}

// skipReason returns why n does not get the release, or "" if it does.
func (q Request) skipReason(n fleet.Node) string {
	switch {
	case n.CheckAccess() != nil:
		return "it is revoked or locked"
	case n.Spec.Cordoned:
		return "it is cordoned"
	case !q.kind().UsesManifest() && n.Observed.Supervisor == nil:
		return "it has no supervisor or has not reported yet"
	}
	return q.kind().skipReason(q, n)
}

func binarySkipReason(q Request, n fleet.Node) string {
	h := n.Observed.Supervisor
	switch {
	case h.Release == q.Release.Version:
		return "it already runs the release"
	case !q.Release.CanUpgradeFrom(h.Release):
		return fmt.Sprintf("it runs %s, which cannot upgrade to release %s", h.Release, q.Release.Version)
	}
	if _, ok := q.Release.Binaries[h.Platform]; !ok {
		return "the release has no binary for " + h.Platform
	}
	return ""
}

func patchSkipReason(q Request, n fleet.Node) string {
	switch s := n.Observed.Supervisor.System; {
	case s.OS != q.Patch.OS:
		return fmt.Sprintf("it runs %s, but the plan is for %s", cmp.Or(s.OS, "an unknown system"), q.Patch.OS)
	case slices.Contains(s.Plans, q.Patch.Name):
		return "the plan is already applied"
	}
	return ""
}

func rulesetSkipReason(q Request, n fleet.Node) string {
	if q.Ruleset == currentRuleset(q, n) {
		return "it already runs the rule set"
	}
	return ""
}

// currentRuleset returns the version of the managed rules, which is the same on all nodes of the group.
func currentRuleset(q Request, _ fleet.Node) string {
	return cmp.Or(q.Group.Rules().Release, fleet.BuiltIn)
}

// sortNodes orders nodes pseudorandomly, based on the seed. Serving nodes that are not alone in their region come
// first, so that they are preferred as the canary.
func (q Request) sortNodes(nodes []fleet.Node) {
	size := map[fleet.RegionName]int{}
	for _, n := range nodes {
		size[n.Spec.Region]++
	}
	rank := func(n fleet.Node) (r int) {
		if n.Observed.State != fleet.NodeUp || !n.Observed.Serving {
			r += 2
		}
		if size[n.Spec.Region] == 1 {
			r++
		}
		return r
	}
	hash := map[fleet.NodeID][sha256.Size]byte{}
	for _, n := range nodes {
		hash[n.ID] = sha256.Sum256([]byte(q.Seed + "\x00" + string(n.ID)))
	}
	slices.SortFunc(nodes, func(a, b fleet.Node) int {
		x, y := hash[a.ID], hash[b.ID]
		return cmp.Or(cmp.Compare(rank(a), rank(b)), bytes.Compare(x[:], y[:]))
	})
}

// assignWaves assigns nodes to waves in order. from returns a node's current version. Empty waves are omitted, so small
// groups have fewer waves.
func assignWaves(
	p fleet.RolloutPolicy, nodes []fleet.Node, from func(fleet.Node) string,
) (updates []fleet.NodeUpdate, waves []fleet.WaveSpec) {
	taken := make([]bool, len(nodes))
	for _, w := range p.Waves {
		until, before := cmp.Or(w.Nodes, (len(nodes)*w.Percent+99)/100), len(updates)
		for i, n := range nodes {
			if len(updates) >= until {
				break
			}
			if taken[i] || !w.Matches(n.Spec) {
				continue
			}
			taken[i] = true
			updates = append(updates, fleet.NodeUpdate{
				Node: n.ID, Wave: len(waves), From: from(n), State: fleet.NodeUpdateWaiting,
			})
		}
		if len(updates) > before {
			waves = append(waves, w)
		}
	}
	return updates, waves
}

// estimateSeconds sums the bake and update times of all waves. In each wave the first node updates alone, and the rest
// with the maximum allowed concurrency.
func (q Request) estimateSeconds(p Plan, nodes []fleet.Node, size map[fleet.RegionName]int) int {
	region := map[fleet.NodeID]fleet.RegionName{}
	for _, n := range nodes {
		region[n.ID] = n.Spec.Region
	}
	kind, total := q.kind(), 0
	for i, w := range p.Waves {
		if kind.UsesManifest() { // needs no update slots
			total += w.Bake + kind.updateSeconds
			continue
		}
		count, rounds := map[fleet.RegionName]int{}, 1
		for _, t := range p.NodeUpdates {
			if t.Wave == i {
				count[region[t.Node]]++
			}
		}
		for r, n := range count {
			out := max(1, MaxUnavailable(q.Policy, size[r]))
			rounds = max(rounds, 1+(n-1+out-1)/out)
		}
		total += w.Bake + rounds*(q.Policy.Probation+kind.updateSeconds)
	}
	return total
}

// Ring returns a group's release ring, which is the later of the vendor's and the customer's setting.
func Ring(v State, g fleet.GroupName) int {
	return max(v.Updates(g).Policy.Ring, v.UpdatePolicy(g).Ring)
}

// CheckPromotion returns ErrConflict unless r may be promoted from ring to the next ring. Promotion is allowed if r is
// stable in one of the ring's groups, or if the ring has no vendor-managed nodes.
func CheckPromotion(v State, r fleet.ListedRelease, ring int) error {
	if ring >= fleet.LastRing {
		return fleet.NewError(fleet.ErrConflict, "version", "%s is already available to all rings", r)
	}
	var err error
	visited := map[fleet.GroupName]bool{}
	for _, n := range v.Nodes() {
		if visited[n.Spec.Group] || n.CheckAccess() != nil {
			continue
		}
		visited[n.Spec.Group] = true
		switch g, _ := v.Group(n.Spec.Group); {
		case g.AuthorizeUpdate(fleet.Vendor) != nil || Ring(v, g.Name) != ring:
		case slices.Contains(v.Updates(g.Name).Stable, r):
			return nil
		default:
			err = fleet.NewError(fleet.ErrConflict, "version",
				"no rollout of %s has succeeded in ring %d: run 'fleetctl rollout start %s --group %s' first", r, ring,
				r.Version, g.Name)
		}
	}
	return err
}
