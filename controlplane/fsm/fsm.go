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
		return fleet.NewError(fleet.ErrChanged, "revision",
			"%s was modified concurrently: it is at revision %d, not %d; reload it and retry", name,
			current.Revision, put.IfRevision)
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
