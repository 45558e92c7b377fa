// Package fsmtest replaces Raft in tests with an in-memory log that applies commands through the real state machine.
package fsmtest

import (
	"context"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
)

// Log commits each proposal immediately and applies it to all replicas that are not paused. It is safe for concurrent
// use.
type Log struct {
	mu       sync.Mutex
	index    uint64
	entries  []*raft.Log
	replicas []*Replica
}

// NewLog returns a log with a replica for each store. It continues after the last index that a store has applied.
func NewLog(stores ...*state.Store) *Log {
	l := &Log{}
	for _, s := range stores {
		l.AddReplica(s)
	}
	return l
}

// Propose encodes a command, appends it and returns the state machine's result.
func (l *Log) Propose(_ context.Context, h command.Header, b command.Body) (any, error) {
	data, err := command.Encode(h, b)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.index++
	l.entries = append(l.entries, &raft.Log{Index: l.index, Term: 1, Data: data})
	var result fsm.Result
	for _, r := range l.replicas {
		if !r.paused {
			result = r.catchUp() // the same on every replica
		}
	}
	if result.Err != nil {
		return nil, result.Err
	}
	return result.Object, nil
}

// Write changes the state of every replica at the next index, without validation. It sets up state that would take many
// commands to reach. No replica may be paused.
func (l *Log) Write(change func(*state.Tx)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.index++
	for _, r := range l.replicas {
		tx := r.store.Write()
		change(tx)
		tx.SetIndex(l.index)
		tx.Commit()
	}
}

// LastIndex returns the index of the last proposal or write.
func (l *Log) LastIndex() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.index
}

// Entries returns all proposed entries, including those that the state machine rejected.
func (l *Log) Entries() []*raft.Log {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

// Replica is a member's state machine.
type Replica struct {
	log     *Log
	store   *state.Store
	machine *fsm.FSM
	paused  bool
	// next is the position in log.entries of the next entry to apply.
	next int
}

// AddReplica adds a replica that writes to s, and applies the existing entries to it.
func (l *Log) AddReplica(s *state.Store) *Replica {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &Replica{log: l, store: s, machine: fsm.New(s)}
	l.replicas = append(l.replicas, r)
	l.index = max(l.index, s.Read().Index())
	r.catchUp()
	return r
}

// SetPaused stops or resumes applying entries. A replica that resumes catches up before SetPaused returns.
func (r *Replica) SetPaused(paused bool) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.paused = paused
	if !paused {
		r.catchUp()
	}
}

// Paused reports whether the replica is paused.
func (r *Replica) Paused() bool {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	return r.paused
}

// catchUp applies the pending entries and returns the result of the last one. It skips entries that the store already
// has from a snapshot.
func (r *Replica) catchUp() (last fsm.Result) {
	applied := r.store.Read().Index()
	for ; r.next < len(r.log.entries); r.next++ {
		if e := r.log.entries[r.next]; e.Index > applied {
			last, _ = r.machine.Apply(e).(fsm.Result)
		}
	}
	return last
}
