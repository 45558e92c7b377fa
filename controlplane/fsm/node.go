package fsm

import (
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) nodeEnroll(b *command.NodeEnroll) (any, error) {
	if _, taken := p.tx.Node(b.ID); taken {
		return nil, fleet.NewError(fleet.ErrConflict, "node",
			"node ID %s is in use: choose another; the ID of a revoked node cannot be reused", b.ID)
	}
	t, err := p.consumeJoinToken(b.Token, fleet.JoinNode, string(b.ID))
	if err != nil {
		return nil, err
	}
	n := fleet.Node{ID: b.ID, Spec: b.Spec, Identity: b.Identity, Meta: p.meta(fleet.Meta{})}
	n.Identity.RevokedAt = time.Time{}
	n.Spec.Group, n.Spec.Region, n.Spec.Cordoned = t.Group, t.Region, false
	n.Observed = fleet.NodeObserved{State: fleet.NodeEnrolled, Since: p.header.Time}
	if err := p.checkNode(n); err != nil {
		return nil, err
	}
	p.tx.PutNode(n)
	return n, p.audit(b, "node/"+string(n.ID), "", nil, n)
}

// checkNode validates a node and checks that no other active node uses its addresses.
func (p *processor) checkNode(n fleet.Node) error {
	if err := n.Validate(); err != nil {
		return err
	}
	for _, a := range n.Spec.Addresses {
		for _, o := range p.tx.NodesAt(a) {
			if o.ID != n.ID && o.Identity.RevokedAt.IsZero() {
				return fleet.NewError(fleet.ErrConflict, "addresses",
					"address %s belongs to node %s: revoke that node first if it is permanently lost", a, o.ID)
			}
		}
	}
	return nil
}

// activeNode returns a node that exists and is not revoked.
func (p *processor) activeNode(id fleet.NodeID) (fleet.Node, error) {
	n, ok := p.tx.Node(id)
	switch {
	case !ok:
		return n, fleet.NewError(fleet.ErrNotFound, "node", "node %s does not exist", id)
	case !n.Identity.RevokedAt.IsZero():
		return n, fleet.NewError(fleet.ErrDenied, "node", "node %s was revoked: enroll the machine as a new node", id)
	}
	return n, nil
}

func (p *processor) nodePut(b *command.NodePut) (any, error) {
	before, ok := p.tx.Node(b.ID)
	if b.Create && !ok {
		return nil, fleet.Invalid("node", "nodes are created by enrollment: create a join token and start the node with it")
	}
	if err := checkPreconditions(b.Put, ok, before.Meta, "node "+string(b.ID)); err != nil {
		return nil, err
	}
	if _, err := p.activeNode(b.ID); err != nil {
		return nil, err
	}
	n := before
	n.Spec, n.Meta = b.Spec, p.meta(before.Meta)
	if err := p.checkNode(n); err != nil {
		return nil, err
	}
	if _, known := p.tx.Group(n.Spec.Group); !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", n.Spec.Group)
	}
	if from, _ := p.tx.Group(before.Spec.Group); n.Spec.Group != before.Spec.Group && from.ClientOwned() {
		return nil, fleet.NewError(fleet.ErrConflict, "group",
			"node %s is a client's machine and cannot leave node group %s: revoke it instead", n.ID, from.Name)
	}
	p.tx.PutNode(n)
	return n, p.audit(b, "node/"+string(n.ID), "", before, n)
}

func (p *processor) nodeRevoke(b *command.NodeRevoke) error {
	before, err := p.activeNode(b.ID)
	if err != nil {
		return err
	}
	n := before
	n.Identity.RevokedAt, n.Meta = p.header.Time, p.meta(before.Meta)
	p.tx.PutNode(n)
	return p.audit(b, "node/"+string(n.ID), "", before, n)
}

func (p *processor) nodesReport(b *command.NodesReport) {
	for _, r := range b.Reports {
		if n, err := p.activeNode(r.ID); err == nil {
			if r.PartialManifests {
				r.Observed.Manifests = fleet.MergeManifestReports(n.Observed.Manifests, r.Observed.Manifests)
			}
			n.Observed = r.Observed
			p.tx.PutNode(n)
		}
	}
}

func (p *processor) manifestsAdvance(b *command.ManifestsAdvance) error {
	cluster, _ := p.tx.Cluster()
	for _, a := range b.Manifests {
		if err := p.checkManifest(a); err != nil {
			return err
		}
		before, ok := p.tx.Manifest(a.Group, a.Kind)
		next := fleet.Version{Incarnation: cluster.Incarnation, Generation: 1}
		if ok && before.Version.Incarnation == cluster.Incarnation {
			next = before.Next()
		}
		if a.Version != next {
			return fleet.NewError(fleet.ErrStale, "manifest",
				"manifest %s of group %s is at generation %d, so the next is %d, not %d",
				a.Kind, a.Group, before.Version.Generation, next.Generation, a.Version.Generation)
		}
		h := fleet.GroupManifest{Group: a.Group, Kind: a.Kind, Version: a.Version, Root: a.Root, Meta: p.meta(before.Meta)}
		p.tx.PutManifest(h)
		if err := p.audit(b, "manifest/"+string(a.Group)+"/"+string(a.Kind), "", orNil(before, ok), h); err != nil {
			return err
		}
	}
	return nil
}

func (p *processor) checkManifest(a command.ManifestAdvance) error {
	if err := a.Kind.Validate(); err != nil {
		return err
	}
	if _, ok := p.tx.Group(a.Group); !ok {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", a.Group)
	}
	return a.Root.Validate()
}

func (p *processor) nodeRotate(b *command.NodeRotate) (any, error) {
	before, err := p.activeNode(b.ID)
	if err != nil {
		return nil, err
	}
	if err := before.CheckAccess(); err != nil {
		return nil, err
	}
	n := before
	switch {
	case b.SPKI == before.Identity.SPKI:
		// The node holds the current key and is retrying after a lost response.
	case b.From == before.Identity.SPKI:
		n.Identity.SPKI = b.SPKI
		n.Renewal.Generation++
	default:
		return p.lockNode(before, "a machine with a copy of the identity requested a renewal with a superseded key")
	}
	n.Identity.NotAfter, n.Meta = b.NotAfter, p.meta(before.Meta)
	p.tx.PutNode(n)
	return n, p.audit(b, "node/"+string(n.ID), "", before, n)
}

func (p *processor) nodeLock(b *command.NodeLock) (any, error) {
	before, err := p.activeNode(b.ID)
	switch {
	case err != nil:
		return nil, err
	case b.Reason == "" || len(b.Reason) > fleet.MaxCommentLength:
		return nil, fleet.Invalid("reason", "a lock needs a reason of 1 to %d bytes", fleet.MaxCommentLength)
	case before.Lock != nil:
		return nil, fleet.NewError(fleet.ErrConflict, "node", "node %s is already locked: %s", b.ID, before.Lock.Reason)
	}
	return p.lockNode(before, b.Reason)
}

// lockNode locks a node. It is audited as node_lock regardless of which command detected the clone.
func (p *processor) lockNode(before fleet.Node, reason string) (any, error) {
	n := before
	n.Lock, n.Meta = &fleet.NodeLock{At: p.header.Time, Reason: reason}, p.meta(before.Meta)
	p.tx.PutNode(n)
	return n, p.audit(command.NodeLock{}, "node/"+string(n.ID), "", before, n)
}

func (p *processor) nodeUnlock(b *command.NodeUnlock) (any, error) {
	before, err := p.activeNode(b.ID)
	if err != nil {
		return nil, err
	}
	if before.Lock == nil {
		return nil, fleet.NewError(fleet.ErrConflict, "node", "node %s is not locked", b.ID)
	}
	n := before
	n.Lock, n.Meta = nil, p.meta(before.Meta)
	p.tx.PutNode(n)
	return n, p.audit(b, "node/"+string(n.ID), "", before, n)
}
