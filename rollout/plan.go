package rollout

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Request asks for a plan: which nodes of a group get a release, and when.
type Request struct {
	Group fleet.Group
	Nodes []fleet.Node
	// Release is what the nodes get, or Patch, if it is not nil, or the managed rules of the version Ruleset, if there is one.
	Release fleet.NodeRelease
	Patch   *fleet.PatchPlan
	Ruleset string
	Policy  fleet.RolloutPolicy
	// Owner is who asks: the client, or the vendor if empty. Named are the only nodes that get the release; none is all.
	Owner fleet.Party
	Named []fleet.NodeID
	// Seed makes the order: the same one gives the same plan.
	Seed string
}

// Plan is the way of a release through a group.
type Plan struct {
	Turns []fleet.NodeUpdate `json:"node_updates"`
	// Waves are those of the policy that have nodes.
	Waves []fleet.WaveSpec `json:"waves"`
	// Left are the nodes that do not get the release, and why.
	Left []LeftNode `json:"left,omitempty"`
	// Blockers are why the rollout cannot start at all.
	Blockers []string `json:"blockers,omitempty"`
	// Expected is how long it takes if nothing holds it, in seconds.
	Expected int `json:"expected_seconds"`
}

// LeftNode is a node that does not get the release.
type LeftNode struct {
	Node   fleet.NodeID `json:"node"`
	Reason string       `json:"reason"`
}

// Plan decides once which node gets the release in which wave.
func (q Request) Plan() Plan {
	var p Plan
	if err := q.Group.AuthorizeUpdate(cmp.Or(q.Owner, fleet.Vendor)); err != nil {
		p.Blockers = append(p.Blockers, err.Error())
		return p
	}
	var nodes []fleet.Node
	regions := map[fleet.RegionName]int{}
	for _, n := range q.Nodes {
		named := len(q.Named) == 0 || slices.Contains(q.Named, n.ID) // the others count among those that serve their region
		if why := q.leaves(n); named && why != "" {
			p.Left = append(p.Left, LeftNode{Node: n.ID, Reason: why})
		} else if named {
			nodes = append(nodes, n)
		}
		if !n.Spec.Cordoned && n.CheckAccess() == nil {
			regions[n.Spec.Region]++
		}
	}
	slices.SortFunc(p.Left, func(a, b LeftNode) int { return cmp.Compare(a.Node, b.Node) })
	q.order(nodes)
	p.Turns, p.Waves = deal(q.Policy, nodes, q.from)
	for _, n := range nodes {
		if q.Ruleset == "" && MaxOut(q.Policy, regions[n.Spec.Region]) == 0 {
			p.Blockers = append(p.Blockers, fmt.Sprintf("node %s is the only one of region %s: allow the outage, or add a node", n.ID, n.Spec.Region))
		}
	}
	if len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n fleet.Node) bool { return q.Policy.Waves[0].Matches(n.Spec) }) {
		p.Blockers = append(p.Blockers, "no node has the regions and labels of the canary's wave: label one, or change the policy")
	}
	if len(nodes) == 0 {
		p.Blockers = append(p.Blockers, "no node can take it")
	}
	slices.Sort(p.Blockers)
	p.Expected = q.expected(p, nodes, regions)
	return p
}

// leaves is why a node does not get the release; empty if it does.
func (q Request) leaves(n fleet.Node) string {
	h := n.Observed.Supervisor
	switch {
	case n.CheckAccess() != nil:
		return "it is revoked or locked"
	case n.Spec.Cordoned:
		return "it is cordoned"
	case q.Ruleset != "" && q.Ruleset == q.from(n):
		return "it runs the rule set"
	case q.Ruleset != "":
		return ""
	case h == nil:
		return "it has no supervisor, or was not heard of yet"
	case q.Patch != nil:
		return patched(*q.Patch, h.System)
	case h.Release == q.Release.Version:
		return "it runs the release"
	case !q.Release.CanUpgradeFrom(h.Release):
		return fmt.Sprintf("it runs %s, which release %s may not follow", h.Release, q.Release.Version)
	}
	if _, ok := q.Release.Binaries[h.Platform]; !ok {
		return "the release has no program for " + h.Platform
	}
	return ""
}

// patched is why a patch plan is not for a host; empty if it is.
func patched(p fleet.PatchPlan, s fleet.NodeSystem) string {
	switch {
	case s.OS != p.OS:
		return fmt.Sprintf("it has %s, and the plan is for %s", cmp.Or(s.OS, "a system that is not known"), p.OS)
	case slices.Contains(s.Plans, p.Name):
		return "the plan was applied there"
	}
	return ""
}

// order sorts the nodes by the seed; those that are up come first, so that the canary is one of them, and of a region with others.
func (q Request) order(nodes []fleet.Node) {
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

// deal deals the nodes out; from is what each has. A wave that would have none is left out, so that small groups have fewer.
func deal(p fleet.RolloutPolicy, nodes []fleet.Node, from func(fleet.Node) string) (turns []fleet.NodeUpdate, waves []fleet.WaveSpec) {
	taken := make([]bool, len(nodes))
	for _, w := range p.Waves {
		until, before := cmp.Or(w.Nodes, (len(nodes)*w.Percent+99)/100), len(turns)
		for i, n := range nodes {
			if len(turns) >= until {
				break
			}
			if taken[i] || !w.Matches(n.Spec) {
				continue
			}
			taken[i] = true
			turns = append(turns, fleet.NodeUpdate{Node: n.ID, Wave: len(waves), From: from(n), State: fleet.NodeUpdateWaiting})
		}
		if len(turns) > before {
			waves = append(waves, w)
		}
	}
	return turns, waves
}

// from is what a node has instead of the release; nothing, for a patch plan.
func (q Request) from(n fleet.Node) string {
	if q.Patch != nil {
		return ""
	}
	if q.Ruleset != "" {
		return cmp.Or(q.Group.Rules().Release, fleet.BuiltIn)
	}
	return n.Observed.Supervisor.Release
}

// expected adds up the bakes, and the switches of each wave: the first node alone, then as many at one time as may.
func (q Request) expected(p Plan, nodes []fleet.Node, size map[fleet.RegionName]int) int {
	region := map[fleet.NodeID]fleet.RegionName{}
	for _, n := range nodes {
		region[n.ID] = n.Spec.Region
	}
	start, total := 10, 0 // seconds until a new worker serves
	if q.Patch != nil {
		start = 300 // or until a host is patched
	}
	for i, w := range p.Waves {
		if q.Ruleset != "" { // nobody waits for a slot
			total += w.Bake + start
			continue
		}
		count, rounds := map[fleet.RegionName]int{}, 1
		for _, t := range p.Turns {
			if t.Wave == i {
				count[region[t.Node]]++
			}
		}
		for r, n := range count {
			out := max(1, MaxOut(q.Policy, size[r]))
			rounds = max(rounds, 1+(n-1+out-1)/out)
		}
		total += w.Bake + rounds*(q.Policy.Probation+start)
	}
	return total
}
