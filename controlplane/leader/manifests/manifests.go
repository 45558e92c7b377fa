// Package manifests implements the leader loop that turns desired state into signed manifests. When the bundle tree of
// a group and kind differs from the committed manifest, the loop commits the next generation and publishes it to the
// nodes.
//
// While a canary tests tenant changes, it gets separate manifests with a higher generation than those of its group. It
// therefore runs the right content regardless of the order in which manifests arrive. After the test, the group gets a
// new manifest that supersedes both, even if its content is unchanged.
//
// Package blobs derives the content, and package bus transports the manifests. Lost messages are harmless because nodes
// also poll.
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

// Library derives bundle trees and signs manifests.
type Library interface {
	// Run calls changed after each state change that affects manifests, until ctx is canceled.
	Run(ctx context.Context, changed func(context.Context) error) error
	// Roots returns the roots of the trees of the group and of its canary.
	Roots(g fleet.GroupName, k fleet.ManifestKind) (all, canary fleet.Digest)
	GroupManifests(v *state.View, g fleet.GroupName) ([]fleet.SignedManifest, error)
	NodeManifests(v *state.View, g fleet.GroupName, n fleet.NodeID) ([]fleet.SignedManifest, error)
	Blob(d fleet.Digest) ([]byte, error)
}

// Loop commits and publishes manifests.
type Loop struct {
	State    *state.Store
	Library  Library
	Proposer leader.Proposer
	// Publish sends a message to nodes. Errors are not fatal because nodes also poll.
	Publish func(subject string, data []byte) error
	Now     func() time.Time

	// published holds the versions last sent on each subject.
	published map[string]map[fleet.ManifestKind]fleet.Version
	// trees holds the bundle trees last published to each group.
	trees map[fleet.GroupName]map[fleet.ManifestKind]*bundle.Index
}

// maxInlineBytes limits the size of the blobs that are sent along with manifests. They go to every node of the group,
// including nodes that must fetch other blobs anyway.
const maxInlineBytes = 64 << 10

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	l.published, l.trees = map[string]map[fleet.ManifestKind]fleet.Version{},
		map[fleet.GroupName]map[fleet.ManifestKind]*bundle.Index{}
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
	var canaryOnly command.CanaryManifestsAdvance
	for _, g := range v.Groups() {
		for _, kind := range fleet.ManifestKinds {
			root, canaryRoot := l.Library.Roots(g.Name, kind)
			if root == "" {
				continue
			}
			canary := canaries[g.Name]
			if canaryRoot == root {
				canary = "" // no change of this kind is under test
			}
			cur, ok := v.Manifest(g.Name, kind)
			if !ok || cur.Root != root || cur.Version.Incarnation != cluster.Incarnation ||
				cur.Canary != nil && cur.Canary.Node != canary {
				cur = fleet.GroupManifest{Version: nextVersion(cur, cluster.Incarnation)}
				all.Manifests = append(all.Manifests,
					command.ManifestAdvance{Group: g.Name, Kind: kind, Version: cur.Version, Root: root})
			}
			if canary != "" && (cur.Canary == nil || cur.Canary.Root != canaryRoot) {
				canaryOnly.Manifests = append(canaryOnly.Manifests, command.CanaryManifestAdvance{
					Group: g.Name, Kind: kind, Node: canary, Version: cur.Next(), Root: canaryRoot,
				})
			}
		}
	}
	if len(all.Manifests) > 0 {
		if err := l.propose(ctx, all); err != nil {
			return err
		}
	}
	if len(canaryOnly.Manifests) > 0 {
		if err := l.propose(ctx, canaryOnly); err != nil {
			return err
		}
	}
	return l.publishChanged(l.State.Read())
}

func (l *Loop) propose(ctx context.Context, b command.Body) error {
	if _, err := l.Proposer.Propose(ctx, leader.Header("manifests", l.Now()), b); err != nil {
		return fmt.Errorf("advance manifests: %w", err)
	}
	return nil
}

// nextVersion returns the version that follows a manifest and its canary's manifest in an incarnation.
func nextVersion(h fleet.GroupManifest, incarnation uint64) fleet.Version {
	if h.Version.Incarnation != incarnation {
		return fleet.Version{Incarnation: incarnation, Generation: 1}
	}
	return h.Next()
}

// canariesOf returns the node of each group that is testing changes.
func canariesOf(v *state.View) map[fleet.GroupName]fleet.NodeID {
	nodes := map[fleet.GroupName]fleet.NodeID{}
	for _, r := range v.TenantRollouts() {
		if g, ok := v.GroupOf(r); ok && r.State == fleet.RolloutCanary {
			nodes[g] = r.Node
		}
	}
	return nodes
}

// publishChanged publishes the manifests that have advanced. It sends the canary's manifests first, so that the canary
// does not briefly run the group's content.
func (l *Loop) publishChanged(v *state.View) error {
	for _, g := range v.Groups() {
		all, canaryOnly := map[fleet.ManifestKind]fleet.Version{}, map[fleet.ManifestKind]fleet.Version{}
		var canary fleet.NodeID
		for _, kind := range fleet.ManifestKinds {
			h, ok := v.Manifest(g.Name, kind)
			if !ok {
				continue
			}
			all[kind] = h.Version
			if h.Canary != nil {
				canaryOnly[kind], canary = h.Canary.Version, h.Canary.Node
			}
		}
		if canary != "" {
			if err := l.send(v, g.Name, canary.ManifestSubject(), canaryOnly, func() ([]fleet.SignedManifest, error) {
				return l.Library.NodeManifests(v, g.Name, canary)
			}); err != nil {
				return err
			}
		}
		if err := l.send(v, g.Name, g.Name.ManifestSubject(), all, func() ([]fleet.SignedManifest, error) {
			return l.Library.GroupManifests(v, g.Name)
		}); err != nil {
			return err
		}
	}
	return nil
}

// send publishes manifests on subject unless these versions were the last sent.
func (l *Loop) send(
	v *state.View, g fleet.GroupName, subject string, versions map[fleet.ManifestKind]fleet.Version,
	sign func() ([]fleet.SignedManifest, error),
) error {
	if maps.Equal(l.published[subject], versions) {
		return nil
	}
	signedManifests, err := sign()
	if err != nil {
		return fmt.Errorf("sign manifests for %s: %w", subject, err)
	}
	blobs, trees := l.inlineBlobs(g, signedManifests)
	data, err := json.Marshal(fleet.ManifestSet{Manifests: signedManifests, Blobs: blobs, Incarnation: v.Statement()})
	if err != nil {
		return fmt.Errorf("encode manifests for %s: %w", subject, err)
	}
	if l.Publish(subject, data) == nil {
		l.published[subject] = versions
		if subject == g.ManifestSubject() {
			l.trees[g] = trees
		}
	}
	return nil
}

// inlineBlobs returns the blobs that are new since the group's last publication, or nil if they exceed maxInlineBytes.
// A small change then reaches the nodes in one message instead of three more round trips. It also returns the trees of
// the manifests.
func (l *Loop) inlineBlobs(
	g fleet.GroupName, signedManifests []fleet.SignedManifest,
) (blobs [][]byte, trees map[fleet.ManifestKind]*bundle.Index) {
	trees = map[fleet.ManifestKind]*bundle.Index{}
	size := 0
	for _, signed := range signedManifests {
		var h manifest.Manifest
		// Only manifests of tenant content have a bundle tree.
		if json.Unmarshal(signed.Manifest, &h) != nil || !slices.Contains(fleet.TenantKinds, h.Kind) {
			continue
		}
		before := l.trees[g][h.Kind]
		tree, err := bundle.Read(h.Root, before, l.Library.Blob)
		if err != nil {
			continue // nodes fetch it instead
		}
		if trees[h.Kind] = tree; before == nil {
			continue
		}
		for d := range tree.AddedSince(before) {
			if b, err := l.Library.Blob(d); err == nil { // on error, nodes fetch it instead
				blobs, size = append(blobs, b), size+len(b)
			}
		}
	}
	if size > maxInlineBytes {
		blobs = nil
	}
	return blobs, trees
}
