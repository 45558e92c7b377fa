package fsm

import (
	"reflect"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// releases applies the commands about releases.
func (p *processor) releases(b command.Body) (obj any, known bool, err error) {
	switch b := b.(type) {
	case *command.ReleasePut:
		obj, err = p.releasePut(b)
	case *command.ReleaseWithdraw:
		obj, err = p.releaseWithdraw(b)
	case *command.GroupRulesetPut:
		obj, err = p.groupRulesetPut(b)
	case *command.NodeReleasesPut:
		obj, err = p.nodeReleasesPut(b)
	default:
		return nil, false, nil
	}
	return obj, true, err
}

// releasePut stores what a release says. Who signed it is checked by the nodes, which alone know whom they trust.
func (p *processor) releasePut(b *command.ReleasePut) (any, error) {
	r, err := release.Statement(b.Signed)
	if err != nil {
		return nil, err
	}
	if r.Kind != fleet.ReleaseRuleset {
		return nil, fleet.Invalid("kind", "releases of kind %s are not published here yet: give one of kind %s", r.Kind, fleet.ReleaseRuleset)
	}
	before, had := p.tx.Release(r.Kind, r.Version)
	if had && before.Digest != r.Digest {
		return nil, fleet.NewError(fleet.ErrConflict, "version", "release %s exists with another content: give this one a version of its own", r.Version)
	}
	all := p.tx.Releases()
	for _, other := range all {
		if other.Digest == r.Digest && other.Withdrawn != nil {
			return nil, fleet.NewError(fleet.ErrConflict, "digest", "this content was withdrawn as release %s: %s", other.Version, other.Withdrawn.Reason)
		}
	}
	if !had && len(all) >= fleet.MaxReleases {
		return nil, fleet.NewError(fleet.ErrTooLarge, "releases", "there are %d releases; that is the limit", len(all))
	}
	rec := fleet.ReleaseRecord{Release: r, Signed: b.Signed, Meta: p.meta(before.Meta)}
	p.tx.PutRelease(rec)
	return rec, p.audit(b, releaseObject(r), "", orNil(before, had), rec)
}

func releaseObject(r fleet.Release) string { return "release/" + string(r.Kind) + "/" + r.Version }

// auditedWithdrawal is a withdrawn release and the groups that ran or tried it, as they are now.
type auditedWithdrawal struct {
	Release fleet.ReleaseRecord `json:"release"`
	Groups  []fleet.Group       `json:"groups,omitempty"`
}

func (p *processor) releaseWithdraw(b *command.ReleaseWithdraw) (any, error) {
	before, ok := p.tx.Release(b.Kind, b.Version)
	if !ok {
		return nil, noRelease(b.Version)
	}
	if before.Withdrawn != nil {
		return nil, fleet.NewError(fleet.ErrConflict, "version", "release %s was withdrawn already: %s", b.Version, before.Withdrawn.Reason)
	}
	rec := before
	rec.Withdrawn, rec.Meta = &fleet.Withdrawal{At: p.header.Time, Reason: p.header.Reason}, p.meta(before.Meta)
	p.tx.PutRelease(rec)
	after := auditedWithdrawal{Release: rec, Groups: p.leave(rec)}
	return rec, p.audit(b, releaseObject(rec.Release), "", before, after)
}

// leave takes a withdrawn release from the groups that run or try it, and returns them.
func (p *processor) leave(r fleet.ReleaseRecord) (left []fleet.Group) {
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
		left = append(left, g)
	}
	return left
}

// followRuleset has a group's nodes run the managed rules that a step of their rollout says.
func (p *processor) followRuleset(before fleet.NodeRolloutState, r fleet.NodeRollout) error {
	g, ok := p.tx.Group(r.Group)
	next := g.Rules().ApplyRollout(before, r)
	if !ok || reflect.DeepEqual(next, g.Rules()) {
		return nil
	}
	if r.State == fleet.NodeRolloutActive || r.State == fleet.NodeRolloutSucceeded {
		if p.tx.ListedRuleset(r.To.Version) != r.To {
			return fleet.NewError(fleet.ErrConflict, "version", "%s was withdrawn", r.To)
		}
		if err := p.owned(r); err != nil {
			return err
		}
	}
	g.Ruleset, g.Meta = &next, p.meta(g.Meta)
	p.tx.PutGroup(g)
	return nil
}

func noRelease(version string) error {
	return fleet.NewError(fleet.ErrNotFound, "version", "release %.40s does not exist: see 'fleetctl ruleset list'", version)
}

func (p *processor) groupRulesetPut(b *command.GroupRulesetPut) (any, error) {
	before, ok := p.tx.Group(b.Group)
	if err := check(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "node group "+string(b.Group)); err != nil {
		return nil, err
	}
	for _, version := range []string{b.Ruleset.Release, b.Ruleset.Previous} {
		r, ok := p.tx.Release(fleet.ReleaseRuleset, version)
		switch {
		case version == "":
		case !ok:
			return nil, noRelease(version)
		case r.Withdrawn != nil:
			return nil, fleet.NewError(fleet.ErrConflict, "version", "release %s was withdrawn: %s", version, r.Withdrawn.Reason)
		}
	}
	g := before
	g.Ruleset, g.Meta = &b.Ruleset, p.meta(before.Meta)
	p.tx.PutGroup(g)
	return g, p.audit(b, "group/"+string(g.Name), "", before, g)
}
