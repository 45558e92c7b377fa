package fsm

import (
	"reflect"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// releasePut stores a release statement. The signatures are verified by the nodes, which alone have the trusted keys.
func (p *processor) releasePut(b *command.ReleasePut) (any, error) {
	r, err := release.ParseStatement(b.Signed)
	if err != nil {
		return nil, err
	}
	if r.Kind != fleet.ReleaseRuleset {
		return nil, fleet.Invalid("kind", "releases of kind %s cannot be published here: use kind %s", r.Kind, fleet.ReleaseRuleset)
	}
	before, exists := p.tx.Release(r.Kind, r.Version)
	if exists && before.Digest != r.Digest {
		return nil, fleet.NewError(fleet.ErrConflict, "version", "release %s already exists with different content: use a new version", r.Version)
	}
	all := p.tx.Releases()
	for _, other := range all {
		if other.Digest == r.Digest && other.Withdrawn != nil {
			return nil, fleet.NewError(fleet.ErrConflict, "digest", "this content was withdrawn as release %s: %s", other.Version, other.Withdrawn.Reason)
		}
	}
	if !exists && len(all) >= fleet.MaxReleases {
		return nil, fleet.NewError(fleet.ErrTooLarge, "releases", "the limit of %d releases is reached", len(all))
	}
	rec := fleet.ReleaseRecord{Release: r, Signed: b.Signed, Meta: p.meta(before.Meta)}
	p.tx.PutRelease(rec)
	return rec, p.audit(b, releaseObject(r), "", orNil(before, exists), rec)
}

func releaseObject(r fleet.Release) string { return "release/" + string(r.Kind) + "/" + r.Version }

// auditedWithdrawal is the audit representation of a withdrawn release and the groups that were rolled back from it.
type auditedWithdrawal struct {
	Release fleet.ReleaseRecord `json:"release"`
	Groups  []fleet.Group       `json:"groups,omitempty"`
}

func (p *processor) releaseWithdraw(b *command.ReleaseWithdraw) (any, error) {
	before, ok := p.tx.Release(b.Kind, b.Version)
	if !ok {
		return nil, errReleaseNotFound(b.Version)
	}
	if before.Withdrawn != nil {
		return nil, fleet.NewError(fleet.ErrConflict, "version", "release %s was already withdrawn: %s", b.Version, before.Withdrawn.Reason)
	}
	rec := before
	rec.Withdrawn, rec.Meta = &fleet.Withdrawal{At: p.header.Time, Reason: p.header.Reason}, p.meta(before.Meta)
	p.tx.PutRelease(rec)
	after := auditedWithdrawal{Release: rec, Groups: p.rollBackGroups(rec)}
	return rec, p.audit(b, releaseObject(rec.Release), "", before, after)
}

// rollBackGroups removes a withdrawn release from the groups that run it or are rolling it out, and returns those
// groups.
func (p *processor) rollBackGroups(r fleet.ReleaseRecord) (affected []fleet.Group) {
	for _, g := range p.tx.Groups() {
		if g.Ruleset == nil {
			continue
		}
		next, changed := g.Ruleset.Without(r.Version, "release "+r.Version+" was withdrawn: "+r.Withdrawn.Reason)
		if !changed {
			continue
		}
		g.Ruleset, g.Meta = &next, p.meta(g.Meta)
		p.tx.PutGroup(g)
		affected = append(affected, g)
	}
	return affected
}

// syncGroupRuleset updates a group's managed rules to match the state of their rollout.
func (p *processor) syncGroupRuleset(before fleet.NodeRolloutState, r fleet.NodeRollout) error {
	g, ok := p.tx.Group(r.Group)
	next := g.Rules().ApplyRollout(before, r)
	if !ok || reflect.DeepEqual(next, g.Rules()) {
		return nil
	}
	if r.State == fleet.NodeRolloutActive || r.State == fleet.NodeRolloutSucceeded {
		if p.tx.ListedRuleset(r.To.Version) != r.To {
			return fleet.NewError(fleet.ErrConflict, "version", "%s was withdrawn", r.To)
		}
		if err := p.checkOwnership(r); err != nil {
			return err
		}
	}
	g.Ruleset, g.Meta = &next, p.meta(g.Meta)
	p.tx.PutGroup(g)
	return nil
}

func errReleaseNotFound(version string) error {
	return fleet.NewError(fleet.ErrNotFound, "version", "release %.40s does not exist: see 'fleetctl ruleset list'", version)
}

// nodeReleasesPut stores metadata that the proposer has verified. Verifying it here could let members of different
// versions reach different results and diverge.
func (p *processor) nodeReleasesPut(b *command.NodeReleasesPut) (any, error) {
	before, exists := p.tx.NodeReleases()
	if err := checkPreconditions(command.Put{Create: b.IfRevision == 0, IfRevision: b.IfRevision}, exists, before.Meta, "release list"); err != nil {
		return nil, err
	}
	if b.Published.ID != release.PublishedID {
		return nil, fleet.Invalid("id", "%q is not the ID of the release list", b.Published.ID)
	}
	next := b.Published
	next.Meta = p.meta(before.Meta)
	p.tx.PutNodeReleases(next)
	return next.Summary(), p.audit(b, "node_releases", "", orNil(before.Summary(), exists), next.Summary())
}

func (p *processor) releaseFindingPut(b *command.ReleaseFindingPut) (any, error) {
	f := b.Finding
	f.ID = fleet.FindingID(f.Release, f.Name)
	if err := f.Validate(); err != nil {
		return nil, err
	}
	before, ok := p.tx.ReleaseFinding(f.ID)
	if all := p.tx.ReleaseFindings(); !ok && len(all) >= fleet.MaxFindings {
		if err := p.evictFinding(all); err != nil {
			return nil, err
		}
	}
	f.Meta = p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", orNil(before, ok), f)
}

// evictFinding makes room for a new finding by deleting the finding that was closed first.
func (p *processor) evictFinding(all []fleet.ReleaseFinding) error {
	var oldest *fleet.ReleaseFinding
	for _, f := range all {
		if !f.IsOpen() && (oldest == nil || f.ClosedAt.Before(oldest.ClosedAt)) {
			oldest = &f
		}
	}
	if oldest == nil {
		return fleet.NewError(fleet.ErrTooLarge, "finding", "the limit of %d open findings is reached: close some first", len(all))
	}
	p.tx.DeleteReleaseFinding(oldest.ID)
	return nil
}

func (p *processor) releaseFindingClose(b *command.ReleaseFindingClose) (any, error) {
	before, ok := p.tx.ReleaseFinding(b.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "finding", "finding %.128s does not exist: see 'fleetctl release finding list'", b.ID)
	}
	if p.header.Reason == "" {
		return nil, fleet.Invalid("reason", "a reason is required to close %s", before)
	}
	f := before
	f.ClosedAt, f.CloseReason, f.Meta = p.header.Time, p.header.Reason, p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", before, f)
}
