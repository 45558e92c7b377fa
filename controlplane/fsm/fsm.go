// Package fsm implements the Raft state machine. It validates committed commands against the state, applies them,
// assigns revisions and extends the audit chain.
//
// The same log must produce the same state on every member, so the package uses no clock, randomness, I/O, goroutines
// or map iteration order. A rejected command returns an error and changes nothing. An entry that cannot be decoded
// causes a panic, because skipping it would let members diverge.
package fsm

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// FSM implements raft.FSM on top of a state.Store.
type FSM struct {
	state *state.Store
}

// New returns a state machine that writes to s.
func New(s *state.Store) *FSM { return &FSM{state: s} }

// Result is the outcome of a command: the resulting object, or the error with which the command was rejected.
type Result struct {
	Object any
	Err    *fleet.Error
}

// Apply applies a committed entry and returns a Result.
func (f *FSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It applies the entries in one transaction and returns a Result for each. The
// outcome does not depend on how the log is split into batches.
func (f *FSM) ApplyBatch(logs []*raft.Log) []any {
	commands := make([]decoded, len(logs))
	for i, l := range logs {
		commands[i] = decode(l)
	}
	results := make([]any, len(logs))
	tx := f.state.Write()
	defer func() { tx.Abort() }()
	for i, c := range commands {
		before := tx.Writes()
		obj, err := c.apply(tx)
		if err == nil {
			results[i] = Result{Object: obj}
			continue
		}
		results[i] = Result{Err: fleet.AsError(err)}
		if tx.Writes() == before {
			continue
		}
		// The rejected command has left partial writes. memdb has no savepoints, so abort the transaction and replay
		// the accepted commands.
		tx.Abort()
		tx = f.state.Write()
		for j, done := range commands[:i] {
			if r, ok := results[j].(Result); ok && r.Err == nil {
				_, _ = done.apply(tx) // deterministic, so it succeeds again
			}
		}
	}
	// Advance the index even for rejected commands, so that members at the same index have the same hash.
	tx.SetIndex(logs[len(logs)-1].Index)
	tx.Commit()
	return results
}

// decoded is a decoded command and its log index.
type decoded struct {
	index  uint64
	header command.Header
	body   command.Body
}

func decode(l *raft.Log) decoded {
	h, body, err := command.Decode(l.Data)
	if err != nil {
		panic(fmt.Sprintf("cannot apply log entry %d (term %d); halting to avoid divergence: %v", l.Index, l.Term, err))
	}
	return decoded{l.Index, h, body}
}

func (d decoded) apply(tx *state.Tx) (any, error) {
	p := &processor{tx: tx, index: d.index, header: d.header}
	return p.applyIdempotent(d.body)
}

// Snapshot captures an immutable view, which can be persisted while later commands are applied.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) { return &snapshot{view: f.state.Read()}, nil }

// Restore atomically replaces the state with a snapshot.
func (f *FSM) Restore(rc io.ReadCloser) error {
	defer func() { _ = rc.Close() }()
	if err := f.state.Restore(rc); err != nil {
		return fmt.Errorf("restore state: %w", err)
	}
	return nil
}

type snapshot struct {
	view *state.View
}

// Persist writes the snapshot to sink.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := s.view.WriteTo(sink); err != nil {
		_ = sink.Cancel()
		return fmt.Errorf("persist snapshot: %w", err)
	}
	return sink.Close()
}

// Release is a no-op because a view holds no resources.
func (*snapshot) Release() {}

// processor applies a single command within a transaction.
type processor struct {
	tx     *state.Tx
	index  uint64
	header command.Header
}

func (p *processor) apply(b command.Body) (any, error) {
	switch b := b.(type) {
	case *command.ClusterInit:
		return p.clusterInit(b)
	case *command.MemberPut:
		return p.memberPut(b)
	case *command.MemberRemove:
		return nil, p.memberRemove(b)
	case *command.GroupPut:
		return p.groupPut(b)
	case *command.TenantPut:
		return p.tenantPut(b)
	case *command.TenantDelete:
		return nil, p.tenantDelete(b)
	case *command.TokenPut:
		return p.tokenPut(b)
	case *command.TokenDelete:
		return nil, p.tokenDelete(b)
	case *command.HostPut:
		return p.hostPut(b, b, false)
	case *command.HostDelete:
		return nil, p.hostDelete(b)
	case *command.HostRetire:
		return p.hostRetire(b)
	case *command.HostObserve:
		return p.hostObserve(b)
	case *command.RulePut:
		return p.rulePut(b)
	case *command.RuleDelete:
		return nil, p.ruleDelete(b)
	case *command.RulesImport:
		return p.rulesImport(b)
	case *command.JoinTokenPut:
		return p.joinTokenPut(b)
	case *command.NodeEnroll:
		return p.nodeEnroll(b)
	case *command.NodeRenew:
		return p.nodeRenew(b)
	case *command.NodePut:
		return p.nodePut(b)
	case *command.NodeRevoke:
		return nil, p.nodeRevoke(b)
	case *command.NodesReport:
		p.nodesReport(b)
		return nil, nil
	case *command.ManifestsAdvance:
		return nil, p.manifestsAdvance(b)
	case *command.ChallengePut:
		return nil, p.challengePut(b)
	case *command.ChallengeDelete:
		return nil, p.challengeDelete(b)
	case *command.OrderPut:
		return p.orderPut(b)
	case *command.OrderProgress:
		return p.orderProgress(b)
	case *command.RenewalPlan:
		return p.renewalPlan(b)
	case *command.CertificateCommit:
		return p.certificateCommit(b)
	case *command.EntryPut:
		return nil, p.entryPut(b)
	case *command.EntryDelete:
		return nil, p.entryDelete(b)
	case *command.MemberJoin:
		return p.memberJoin(b)
	case *command.HostPutConsul:
		return p.hostPut(b, &b.HostPut, true)
	case *command.OriginsResolve:
		return nil, p.originsResolve(b)
	case *command.LeaderTransfer:
		return nil, p.leaderTransfer(b)
	case *command.AuditArchive:
		return nil, p.auditArchive(b)
	case *command.AuditDrop:
		return nil, p.auditDrop(b)
	case *command.AuditCheckpoint:
		return nil, p.auditCheckpoint(b)
	case *command.JoinTokensReap:
		return nil, p.joinTokensReap(b)
	case *command.SnapshotStage:
		return nil, p.snapshotStage(b)
	case *command.ClusterRestore:
		return p.clusterRestore(b)
	case *command.IncarnationStart:
		return p.incarnationStart(b)
	case *command.DrillPut:
		return p.drillPut(b)
	case *command.IdempotencyKeysExpire:
		p.idempotencyKeysExpire(b)
		return nil, nil
	case *command.NodeRotate:
		return p.nodeRotate(b)
	case *command.NodeLock:
		return p.nodeLock(b)
	case *command.NodeUnlock:
		return p.nodeUnlock(b)
	case *command.KEKRotate:
		return nil, p.kekRotate(b)
	case *command.SecretsReencrypt:
		return nil, p.secretsReencrypt(b)
	case *command.RegionPut:
		return p.regionPut(b)
	case *command.DNSSetsPut:
		return nil, p.dnsSetsPut(b)
	case *command.CAObserve:
		return p.caObserve(b)
	case *command.OriginCertPut:
		return p.originCertPut(b)
	case *command.OriginCertDelete:
		return p.originCertDelete(b)
	case *command.IntegrationPut:
		return p.integrationPut(b)
	case *command.IntegrationDelete:
		return p.integrationDelete(b)
	case *command.IntegrationReplay:
		return p.integrationReplay(b)
	case *command.IntegrationsProgress:
		p.integrationsProgress(b)
		return nil, nil
	case *command.MemberRetire:
		return nil, p.memberRetire(b)
	case *command.GroupRekey:
		return p.groupRekey(b)
	case *command.LockAcquire:
		return p.lockAcquire(b)
	case *command.LockRelease:
		return nil, p.lockRelease(b)
	}
	if obj, handled, err := p.applyReleases(b); handled {
		return obj, err
	}
	if obj, handled, err := p.applyAccess(b); handled {
		return obj, err
	}
	if obj, handled, err := p.applyCertificates(b); handled {
		return obj, err
	}
	if obj, handled, err := p.applyTenantRollouts(b); handled {
		return obj, err
	}
	if obj, handled, err := p.applyNodeRollouts(b); handled {
		return obj, err
	}
	if obj, handled, err := p.applyLists(b); handled {
		return obj, err
	}
	panic(fmt.Sprintf("fsm: command %s has no processor", b.Type())) // a bug that any test of the command would catch
}

// meta returns the metadata of an object that the current command writes. The argument is the previous metadata, or
// zero for a new object.
func (p *processor) meta(before fleet.Meta) fleet.Meta {
	m := fleet.Meta{Revision: p.index, CreatedAt: before.CreatedAt, UpdatedAt: p.header.Time}
	if before.Revision == 0 {
		m.CreatedAt = p.header.Time
	}
	return m
}

// checkPreconditions checks the preconditions of a write against the current object, which is called name in errors.
func checkPreconditions(put command.Put, exists bool, current fleet.Meta, name string) error {
	switch {
	case put.Create && exists:
		return fleet.NewError(fleet.ErrConflict, "", "%s already exists: update it, or choose another name", name)
	case !put.Create && !exists:
		return fleet.NewError(fleet.ErrNotFound, "", "%s does not exist", name)
	case put.IfRevision != 0 && put.IfRevision != current.Revision:
		return fleet.NewError(fleet.ErrChanged, "revision", "%s was modified concurrently: it is at revision %d, not %d; reload it and retry", name, current.Revision, put.IfRevision)
	}
	return nil
}

// audit appends an audit entry for a mutation. The values before and after are the API representations of the object,
// or nil where it does not exist.
func (p *processor) audit(b command.Body, object string, tenant fleet.TenantID, before, after any) error {
	e := fleet.AuditEntry{
		Time: p.header.Time, Actor: p.header.Actor, RequestID: p.header.RequestID, Reason: p.header.Reason,
		Operation: b.Type().String(), Object: object, Tenant: tenant,
	}
	var err error
	if e.Before, err = marshalOrNil(before); err != nil {
		return err
	}
	if e.After, err = marshalOrNil(after); err != nil {
		return err
	}
	head := p.tx.AuditHead()
	e.Seq = head.Seq + 1
	if e, err = e.Chain(head.Hash); err != nil {
		return fmt.Errorf("audit %s: %w", object, err)
	}
	p.tx.PutAudit(e)
	return nil
}

func marshalOrNil(v any) (json.RawMessage, error) {
	if v == nil {
		return nil, nil
	}
	b, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("audit: %w", err)
	}
	return b, nil
}
