package fsm

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	file "github.com/edgefleet/edgefleet/fleet/snapshot"
)

// maxParts is the maximum number of parts of a restore. It allows slightly more than the maximum snapshot size.
const maxParts = 2048

func (p *processor) snapshotStage(b *command.SnapshotStage) error {
	if err := fleet.ValidateID("restore", b.Restore); err != nil {
		return err
	}
	if b.Seq == 0 {
		p.tx.Unstage()
	}
	if len(b.Data) == 0 {
		return nil
	}
	if staged := p.tx.StagedParts(b.Restore); b.Seq != staged || staged >= maxParts {
		return fleet.NewError(fleet.ErrConflict, "restore",
			"part %d of restore %s does not follow the %d staged parts: another restore began, or the snapshot "+
				"has too many parts; restart the restore", b.Seq, b.Restore, staged)
	}
	p.tx.Stage(state.StagedPart{Seq: b.Seq, Restore: b.Restore, Data: b.Data})
	return nil
}

// clusterRestore replaces the desired state with that of a snapshot. Tables that package state marks as preserved keep
// their rows, including members, nodes, API access, cluster keys and the audit log. See mergeSnapshot for the objects
// that are merged.
func (p *processor) clusterRestore(b *command.ClusterRestore) (any, error) {
	cluster, _ := p.tx.Cluster()
	if staged := p.tx.StagedParts(b.Restore); staged != b.Parts || staged == 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "restore",
			"restore %s has %d of %d parts because another restore began: restart the restore", b.Restore, staged, b.Parts)
	}
	// The digest does not depend on the member's version, so all members reject a corrupt snapshot.
	e, err := file.Verify(p.tx.StagedReader(b.Restore))
	if err != nil {
		return nil, err
	}
	if e.SHA256 != b.SHA256 || e.Cluster != cluster.ID {
		return nil, fleet.NewError(fleet.ErrConflict, "snapshot",
			"the staged snapshot belongs to cluster %s and has the digest %.12s; cluster %s expected %.12s", e.Cluster,
			e.SHA256, cluster.ID, b.SHA256)
	}
	origin := fleet.SnapshotOrigin{Incarnation: e.Incarnation, Index: e.Index, Time: e.Time, StateHash: e.StateHash}
	rec := fleet.IncarnationRecord{Cause: fleet.IncarnationByRestore, Snapshot: &origin, Statement: &b.Statement}
	if rec.Number, err = p.verifyStatement(b.Statement, cluster); err != nil {
		return nil, err
	}
	_, content, err := file.Open(p.tx.StagedReader(b.Restore))
	if err != nil {
		return nil, err
	}
	from, err := state.Load(content)
	if err != nil {
		// The leader loaded these bytes successfully before it proposed the restore. A member that cannot load them
		// would diverge if it continued.
		panic(fmt.Sprintf("cannot restore the snapshot of log entry %d; halting to avoid divergence: %v", p.index, err))
	}
	p.mergeSnapshot(from.Read())
	for _, t := range p.tx.Tenants() {
		if err := p.placeTenant(t); err != nil {
			return nil, fleet.NewError(fleet.ErrConflict, "snapshot",
				"the snapshot places tenant %s in node group %s, whose form or owner has changed since: restore a newer snapshot",
				t.ID, t.Spec.Group)
		}
	}
	p.tx.Unstage()
	p.enterIncarnation(&rec, cluster)
	return rec, p.audit(b, fmt.Sprintf("cluster/%s", cluster.ID), "", cluster.Cluster, rec)
}

// mergeSnapshot replaces the desired state with that of a snapshot. Existing groups, newer certificates, issued labels
// and the published release list survive the restore.
func (p *processor) mergeSnapshot(from *state.View) {
	groups, certificates := p.tx.Groups(), slices.Collect(p.tx.Certificates())
	for _, t := range p.tx.Tenants() {
		if _, ok := from.Tenant(t.ID); !ok {
			p.tx.DeleteTenant(t.ID) // also deletes its rows in the tables that a restore preserves
		}
	}
	p.tx.RestoreDesiredState(from)
	for _, g := range groups {
		p.mergeGroup(g)
	}
	for _, c := range certificates {
		old, ok := p.tx.Certificate(c.Host)
		if h, known := p.tx.Host(c.Host); known && !h.Deleting() && h.Tenant == c.Tenant && (!ok ||
			old.Generation < c.Generation) {
			p.tx.PutCertificate(c)
		}
	}
	for _, l := range from.Labels() {
		if _, ok := p.tx.Label(l.Label); !ok {
			p.tx.PutLabel(l)
		}
	}
	if _, ok := p.tx.NodeReleases(); !ok { // existing metadata wins, so withdrawals are preserved
		if r, ok := from.NodeReleases(); ok {
			p.tx.PutNodeReleases(r)
		}
	}
	p.reconcileIntegrations()
	published, _ := p.tx.NodeReleases()
	p.rollBackGroups(published) // the snapshot's groups may predate a withdrawal
	p.restoreLabels()
}

// mergeGroup preserves the parts of a group that a restore must not roll back. A group that is missing from the
// snapshot is kept, because its nodes still exist. The managed rules under test are kept, because a restore leaves
// their rollout running. The form and owner are kept, because they determine who owns the nodes.
func (p *processor) mergeGroup(current fleet.Group) {
	g, ok := p.tx.Group(current.Name)
	if !ok {
		g = current
	}
	g.Spec, g.Owner = current.Spec, current.Owner
	if g.Ruleset != nil || current.Ruleset != nil {
		rules := g.Rules()
		rules.Canary = current.Rules().Canary
		g.Ruleset = &rules
	}
	p.tx.PutGroup(g)
}

// verifyStatement verifies an incarnation statement against the cluster and returns the incarnation number.
func (p *processor) verifyStatement(s fleet.SignedIncarnation, cluster fleet.ClusterRecord) (uint64, error) {
	i, err := manifest.VerifyIncarnation(s, cluster.RecoveryKey, cluster.ID)
	if err != nil {
		return 0, err
	}
	if i.Number <= cluster.Incarnation {
		return 0, fleet.NewError(fleet.ErrConflict, "incarnation",
			"the statement is for incarnation %d, but the cluster is already in %d: sign a statement for a later incarnation",
			i.Number, cluster.Incarnation)
	}
	if !slices.ContainsFunc(cluster.ManifestKeys, func(k []byte) bool {
		return slices.ContainsFunc(i.ManifestKeys, func(stated []byte) bool { return bytes.Equal(k, stated) })
	}) {
		return 0, fleet.NewError(fleet.ErrConflict, "manifest_keys",
			"the statement lists none of the cluster's manifest keys, so nodes would reject its manifests: sign "+
				"a statement for the keys in 'fleetctl cluster status -o json'")
	}
	return i.Number, nil
}

// enterIncarnation moves the cluster into the incarnation of rec.
func (p *processor) enterIncarnation(rec *fleet.IncarnationRecord, cluster fleet.ClusterRecord) {
	rec.From, rec.Meta = cluster.Incarnation, p.meta(fleet.Meta{})
	p.tx.PutIncarnation(*rec)
	cluster.Incarnation, cluster.Meta = rec.Number, p.meta(cluster.Meta)
	p.tx.PutCluster(cluster)
	p.tx.DeleteManifests() // generations restart at 1
}

func (p *processor) incarnationStart(b *command.IncarnationStart) (any, error) {
	cluster, ok := p.tx.Cluster()
	if !ok {
		return nil, fleet.NewError(fleet.ErrConflict, "cluster", "the cluster is not initialized")
	}
	rec := fleet.IncarnationRecord{Number: b.Number, Cause: b.Cause}
	if !slices.Contains([]fleet.IncarnationCause{
		fleet.IncarnationByRestore, fleet.IncarnationByRecovery, fleet.IncarnationByOperator,
	}, b.Cause) {
		return nil, fleet.Invalid("cause", "%q is not a valid cause of an incarnation", string(b.Cause))
	}
	if len(b.Statement.Statement) > 0 {
		number, err := p.verifyStatement(b.Statement, cluster)
		if err != nil {
			return nil, err
		}
		if number != b.Number {
			return nil, fleet.Invalid("number", "the statement is for incarnation %d, not %d", number, b.Number)
		}
		rec.Statement = &b.Statement
	}
	if b.Number <= cluster.Incarnation {
		return nil, fleet.NewError(fleet.ErrConflict, "incarnation",
			"incarnation %d is not later than %d, the current incarnation", b.Number, cluster.Incarnation)
	}
	if b.Snapshot != (fleet.SnapshotOrigin{}) {
		rec.Snapshot = &b.Snapshot
	}
	if b.Cause != fleet.IncarnationByOperator {
		p.tx.DeleteJoinTokens() // they may have been used after the recovered state was written
		p.tx.Unstage()
	}
	if len(b.Members) > 0 {
		p.tx.DeleteMembers()
		for _, m := range b.Members {
			m.Meta = p.meta(fleet.Meta{})
			p.tx.PutMember(m)
		}
	}
	if b.Token.ID != "" {
		if err := checkToken(b.Token); err != nil {
			return nil, err
		}
		t := b.Token
		t.Meta = p.meta(fleet.Meta{})
		p.tx.PutToken(t)
	}
	p.enterIncarnation(&rec, cluster)
	return rec, p.audit(b, "cluster/"+string(cluster.ID), "", cluster.Cluster, rec)
}

func (p *processor) drillPut(b *command.DrillPut) (any, error) {
	d := b.Drill
	if err := d.Validate(); err != nil {
		return nil, err
	}
	before, ok := p.tx.Drill(d.ID)
	if err := checkPreconditions(b.Put, ok, before.Meta, "drill "+d.ID); err != nil {
		return nil, err
	}
	if ok && before.State != fleet.DrillRunning {
		return nil, fleet.NewError(fleet.ErrConflict, "drill", "drill %s has ended: start a new drill", d.ID)
	}
	d.Meta = p.meta(before.Meta)
	p.tx.PutDrill(d)
	if !ok {
		p.tx.TrimDrills(maxDrills)
	}
	return d, p.audit(b, "drill/"+d.ID, "", orNil(before, ok), d)
}

// maxDrills is the number of most recent drills that are retained.
const maxDrills = 200
