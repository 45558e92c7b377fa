// Package manifests is the leader's loop that turns desired state into heads: when the derived tree of a group and kind
// differs from the committed head, it commits the next generation, and tells the nodes.
//
// While a node tries tenants' changes as the canary of its group, it has heads of its own, each one generation after the
// group's: whichever of the two reaches it last, it runs the right one. When it is the canary no more, the group's next
// head, which may have the content of the one before, is after both.
//
// It owns no content (package blobs) and no transport (package bus). A missed message costs nothing: nodes poll.
package manifests

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// Library derives and signs.
type Library interface {
	// Run calls changed after each change of the state that heads depend on, until ctx ends.
	Run(ctx context.Context, changed func(context.Context) error) error
	// Roots are the roots of the group's tree and of its canary's.
	Roots(g fleet.GroupName, k fleet.ManifestKind) (all, canary fleet.Digest)
	GroupManifests(v *state.View, g fleet.GroupName) ([]fleet.SignedManifest, error)
	NodeManifests(v *state.View, g fleet.GroupName, n fleet.NodeID) ([]fleet.SignedManifest, error)
	Blob(d fleet.Digest) ([]byte, error)
}

// Loop is the loop.
type Loop struct {
	State    *state.Store
	Library  Library
	Proposer leader.Proposer
	// Publish sends a message to nodes; an error is not fatal: they poll.
	Publish func(subject string, data []byte) error
	Now     func() time.Time

	// told has the versions that were sent last, by subject.
	told map[string]map[fleet.ManifestKind]fleet.Version
	// trees are those that the nodes of a group were told of last.
	trees map[fleet.GroupName]map[fleet.ManifestKind]*bundle.Index
}

// maxGiven bounds the blobs that are sent with heads, in bytes: they go to all nodes of a group, also to one that lacks more
// and fetches anyway.
const maxGiven = 64 << 10

// Run blocks until ctx ends or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	l.told, l.trees = map[string]map[fleet.ManifestKind]fleet.Version{}, map[fleet.GroupName]map[fleet.ManifestKind]*bundle.Index{}
	return l.Library.Run(ctx, l.step)
}

func (l *Loop) step(ctx context.Context) error {
	v := l.State.Read()
	cluster, ok := v.Cluster()
	if !ok {
		return nil
	}
	canaries := canariesOf(v)
	var all command.ManifestsAdvance
	var own command.CanaryManifestsAdvance
	format, _ := command.Common(v.Members())
	for _, g := range v.Groups() {
		for _, kind := range fleet.ManifestKinds {
			root, trial := l.Library.Roots(g.Name, kind)
			if root == "" || command.SinceHead(kind) > format { // a new kind comes when all members are upgraded
				continue
			}
			canary := canaries[g.Name]
			if trial == root {
				canary = "" // nothing is tried of this kind
			}
			cur, ok := v.Manifest(g.Name, kind)
			if !ok || cur.Root != root || cur.Version.Incarnation != cluster.Incarnation || cur.Canary != nil && cur.Canary.Node != canary {
				cur = fleet.GroupManifest{Version: after(cur, cluster.Incarnation)}
				all.Manifests = append(all.Manifests, command.ManifestAdvance{Group: g.Name, Kind: kind, Version: cur.Version, Root: root})
			}
			if canary != "" && (cur.Canary == nil || cur.Canary.Root != trial) {
				own.Manifests = append(own.Manifests, command.CanaryManifestAdvance{Group: g.Name, Kind: kind, Node: canary, Version: cur.Next(), Root: trial})
			}
		}
	}
	if len(all.Manifests) > 0 {
		if err := l.propose(ctx, all); err != nil {
			return err
		}
	}
	if len(own.Manifests) > 0 {
		if err := l.propose(ctx, own); err != nil {
			return err
		}
	}
	return l.tell(l.State.Read())
}

func (l *Loop) propose(ctx context.Context, b command.Body) error {
	if _, err := l.Proposer.Propose(ctx, leader.Header("heads", l.Now()), b); err != nil {
		return fmt.Errorf("advance heads: %w", err)
	}
	return nil
}

// after is the version that follows a head and its canary's in an incarnation.
func after(h fleet.GroupManifest, incarnation uint64) fleet.Version {
	if h.Version.Incarnation != incarnation {
		return fleet.Version{Incarnation: incarnation, Generation: 1}
	}
	return h.Next()
}

// canariesOf are the nodes that try changes, by group.
func canariesOf(v *state.View) map[fleet.GroupName]fleet.NodeID {
	nodes := map[fleet.GroupName]fleet.NodeID{}
	for _, r := range v.TenantRollouts() {
		if g, ok := v.GroupOf(r); ok && r.State == fleet.RolloutCanary {
			nodes[g] = r.Node
		}
	}
	return nodes
}

// tell sends the heads that moved since the last time: a canary's first, so that it never runs the group's in between.
func (l *Loop) tell(v *state.View) error {
	for _, g := range v.Groups() {
		all, own := map[fleet.ManifestKind]fleet.Version{}, map[fleet.ManifestKind]fleet.Version{}
		var canary fleet.NodeID
		for _, kind := range fleet.ManifestKinds {
			h, ok := v.Manifest(g.Name, kind)
			if !ok {
				continue
			}
			all[kind] = h.Version
			if h.Canary != nil {
				own[kind], canary = h.Canary.Version, h.Canary.Node
			}
		}
		if canary != "" {
			if err := l.send(v, g.Name, canary.ManifestSubject(), own, func() ([]fleet.SignedManifest, error) { return l.Library.NodeManifests(v, g.Name, canary) }); err != nil {
				return err
			}
		}
		if err := l.send(v, g.Name, g.Name.ManifestSubject(), all, func() ([]fleet.SignedManifest, error) { return l.Library.GroupManifests(v, g.Name) }); err != nil {
			return err
		}
	}
	return nil
}

// send publishes heads unless these versions were sent last.
func (l *Loop) send(v *state.View, g fleet.GroupName, subject string, versions map[fleet.ManifestKind]fleet.Version, sign func() ([]fleet.SignedManifest, error)) error {
	if maps.Equal(l.told[subject], versions) {
		return nil
	}
	heads, err := sign()
	if err != nil {
		return fmt.Errorf("sign heads for %s: %w", subject, err)
	}
	blobs, trees := l.news(g, heads)
	data, err := json.Marshal(fleet.ManifestSet{Manifests: heads, Blobs: blobs, Incarnation: v.Statement()})
	if err != nil {
		return fmt.Errorf("encode heads for %s: %w", subject, err)
	}
	if l.Publish(subject, data) == nil {
		l.told[subject] = versions
		if subject == g.ManifestSubject() {
			l.trees[g] = trees
		}
	}
	return nil
}

// news are the contents of heads that the nodes of a group do not have, if they are few bytes: a small change is then at its
// nodes with one message, and not after three more ways to a member and back. trees are what the heads are of.
func (l *Loop) news(g fleet.GroupName, heads []fleet.SignedManifest) (blobs [][]byte, trees map[fleet.ManifestKind]*bundle.Index) {
	trees = map[fleet.ManifestKind]*bundle.Index{}
	size := 0
	for _, signed := range heads {
		var h manifest.Head
		if json.Unmarshal(signed.Manifest, &h) != nil || !slices.Contains(fleet.TenantKinds, h.Kind) { // the others are no trees
			continue
		}
		before := l.trees[g][h.Kind]
		tree, err := bundle.Read(h.Root, before, l.Library.Blob)
		if err != nil {
			continue // nodes fetch it
		}
		if trees[h.Kind] = tree; before == nil {
			continue
		}
		for d := range tree.News(before) {
			if b, err := l.Library.Blob(d); err == nil { // else nodes fetch it
				blobs, size = append(blobs, b), size+len(b)
			}
		}
	}
	if size > maxGiven {
		blobs = nil
	}
	return blobs, trees
}
