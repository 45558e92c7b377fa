package fsm

import (
	"cmp"
	"reflect"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// auditedWithdrawal is the audit representation of a withdrawn release and the groups that were rolled back from it.
type auditedWithdrawal struct {
	Release   fleet.PublishedRules `json:"release"`
	Withdrawn *fleet.Withdrawal    `json:"withdrawn,omitempty"`
	Groups    []fleet.Group        `json:"groups,omitempty"`
}

func (p *processor) releaseWithdraw(b *command.ReleaseWithdraw) (any, error) {
	before, _ := p.tx.NodeReleases()
	r, ok := before.RulesRelease(b.Version)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "version",
			"release %.40s does not exist: see 'fleetctl ruleset list'", b.Version)
	}
	if w, withdrawn := before.Withdrawals[r.Digest]; withdrawn {
		return nil, fleet.NewError(fleet.ErrConflict, "version", "release %s was already withdrawn: %s", b.Version, w.Reason)
	}
	w := fleet.Withdrawal{At: p.header.Time, Reason: p.header.Reason}
	next := before.WithWithdrawal(r.Digest, w)
	next.Meta = p.meta(before.Meta)
	p.tx.PutNodeReleases(next)
	after := auditedWithdrawal{Release: r, Withdrawn: &w, Groups: p.rollBackGroups(before)}
	return w, p.audit(b, "release/ruleset/"+r.Version, "", auditedWithdrawal{Release: r}, after)
}

// rollBackGroups rolls back the groups that run or are rolling out managed rules that are no longer deployable. It
// returns the affected groups. The before argument is the previously published release list.
func (p *processor) rollBackGroups(before release.Published) (affected []fleet.Group) {
	published, _ := p.tx.NodeReleases()
	for _, g := range p.tx.Groups() {
		rules, changed := g.Rules(), false
		for _, version := range rules.Versions() {
			if reason := withdrawalReason(before, published, version); reason != "" {
				rules, changed = rules.Without(version, "release "+version+" was withdrawn: "+reason), true
			}
		}
		if changed {
			g.Ruleset, g.Meta = &rules, p.meta(g.Meta)
			p.tx.PutGroup(g)
			affected = append(affected, g)
		}
	}
	return affected
}

// withdrawalReason returns why groups must stop running a managed rules release, or "" if they may continue.
func withdrawalReason(before, published release.Published, version string) string {
	r, listed := published.RulesRelease(version)
	if old, _ := before.RulesRelease(version); !listed || old.Digest != r.Digest {
		return "the signers removed it from the release list"
	}
	if w, withdrawn := published.Withdrawals[r.Digest]; withdrawn {
		return cmp.Or(w.Reason, "no reason was given")
	}
	return ""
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

// auditedPublication is the audit representation of a publication and the groups that it rolled back.
type auditedPublication struct {
	release.Summary
	Groups []fleet.Group `json:"groups,omitempty"`
}

// nodeReleasesPut stores metadata that the proposer has verified. Verifying it here could let members of different
// versions reach different results and diverge.
func (p *processor) nodeReleasesPut(b *command.NodeReleasesPut) (any, error) {
	before, exists := p.tx.NodeReleases()
	if err := checkPreconditions(command.Put{Create: b.IfRevision == 0, IfRevision: b.IfRevision}, exists, before.Meta,
		"release list"); err != nil {
		return nil, err
	}
	if b.Published.ID != release.PublishedID {
		return nil, fleet.Invalid("id", "%q is not the ID of the release list", b.Published.ID)
	}
	next := b.Published
	next.Meta = p.meta(before.Meta)
	p.tx.PutNodeReleases(next)
	after := auditedPublication{Summary: next.Summary(), Groups: p.rollBackGroups(before)}
	return after.Summary, p.audit(b, "node_releases", "", orNil(before.Summary(), exists), after)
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
		return fleet.NewError(fleet.ErrTooLarge, "finding",
			"the limit of %d open findings is reached: close some first", len(all))
	}
	p.tx.DeleteReleaseFinding(oldest.ID)
	return nil
}

func (p *processor) releaseFindingClose(b *command.ReleaseFindingClose) (any, error) {
	before, ok := p.tx.ReleaseFinding(b.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "finding",
			"finding %.128s does not exist: see 'fleetctl release finding list'", b.ID)
	}
	if p.header.Reason == "" {
		return nil, fleet.Invalid("reason", "a reason is required to close %s", before)
	}
	f := before
	f.ClosedAt, f.CloseReason, f.Meta = p.header.Time, p.header.Reason, p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", before, f)
}
