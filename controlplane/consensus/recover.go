package consensus

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// keyCurrentTerm is Raft's stable store key for the current term.
var keyCurrentTerm = []byte("CurrentTerm")

// Recovery describes a forced restart without a quorum, in which this member alone determines the committed state.
type Recovery struct {
	// Servers is the new configuration, in which every server is a voter. It must include this member. All other
	// members must start with an empty directory.
	Servers []Server
	// Loaded indicates that the state machine was already loaded from a backup taken at Index and Term. The directory
	// must then be empty. Otherwise the state is replayed from the directory.
	Loaded      bool
	Index, Term uint64
	// Entry builds the final command once the state is loaded. It is called before any write, so an error leaves the
	// directory unchanged.
	Entry func(r Recovered) ([]byte, error)
	// Accept validates the state machine's result for that command.
	Accept func(result any) error
}

// Recovered describes the state that Recover found.
type Recovered struct {
	// Index and Term identify the last entry before the recovery command.
	Index, Term uint64
	// Uncommitted is the number of commands after the last one known to be committed. Recovery treats them as
	// committed, whether or not they were acknowledged.
	Uncommitted uint64
}

// Recover forces a new configuration on the stopped member in o.Dir, without using the network. It treats every log
// entry as committed, applies one more command, and replaces the log with a snapshot at the next index and term. The
// higher term prevents another member's log from being mistaken for a continuation.
//
// It returns fleet.ErrConflict if the member is running or if Loaded is set and the directory is not empty,
// fleet.ErrNotFound if there is nothing to recover, and fleet.ErrCorrupt if the log or snapshot is corrupt.
func Recover(o Options, r Recovery) (out Recovered, err error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return out, err
	}
	log := newLogger(o.Telemetry.Logger)
	d, err := openDisk(o, log)
	if err != nil {
		return out, err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	if r.Loaded {
		out, err = d.requireEmpty(o, r)
	} else {
		out, err = d.replay(o)
	}
	if err != nil {
		return out, err
	}
	entry, err := r.Entry(out)
	if err != nil {
		return out, err
	}
	current, err := d.wal.GetUint64(keyCurrentTerm)
	if err != nil {
		return out, fmt.Errorf("read term: %w", err)
	}
	last := raft.Log{Index: out.Index + 1, Term: max(out.Term, current) + 1, Type: raft.LogCommand, Data: entry}
	if err := r.Accept(o.FSM.Apply(&last)); err != nil {
		return out, err
	}
	return out, d.replaceWithSnapshot(o.FSM, last, configurationOf(r.Servers))
}

func configurationOf(servers []Server) raft.Configuration {
	var c raft.Configuration
	for _, s := range servers {
		c.Servers = append(c.Servers, raft.Server{
			ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Address), Suffrage: raft.Voter,
		})
	}
	return c
}

func (d *disk) requireEmpty(o Options, r Recovery) (Recovered, error) {
	metas, err := d.snaps.List()
	if err != nil {
		return Recovered{}, fmt.Errorf("list snapshots: %w", err)
	}
	last, err := d.wal.LastIndex()
	if err != nil {
		return Recovered{}, fmt.Errorf("read last log index: %w", err)
	}
	if len(metas) > 0 || last > 0 {
		return Recovered{}, fleet.NewError(fleet.ErrConflict, "dir",
			"%s already contains a Raft log: use an empty directory", o.Dir)
	}
	return Recovered{Index: r.Index, Term: r.Term}, nil
}

// replay restores the newest snapshot and applies all later log entries.
func (d *disk) replay(o Options) (Recovered, error) {
	var out Recovered
	metas, err := d.snaps.List()
	if err != nil {
		return out, fmt.Errorf("list snapshots: %w", err)
	}
	if len(metas) > 0 {
		_, r, err := d.snaps.Open(metas[0].ID)
		if err == nil {
			err = o.FSM.Restore(r)
		}
		if err != nil {
			return out, fmt.Errorf("%w: restore snapshot %s: %w", fleet.ErrCorrupt, metas[0].ID, err)
		}
		out.Index, out.Term = metas[0].Index, metas[0].Term
	}
	last, err := d.wal.LastIndex()
	if err != nil {
		return out, fmt.Errorf("read last log index: %w", err)
	}
	for i := out.Index + 1; i <= last; i++ {
		var l raft.Log
		if err := getLog(d.wal, i, &l); err != nil {
			return out, fmt.Errorf("read log entry %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			o.FSM.Apply(&l)
			if i > d.appliedIndex {
				out.Uncommitted++
			}
		}
		out.Index, out.Term = l.Index, l.Term
	}
	if out.Index == 0 {
		return out, fleet.NewError(fleet.ErrNotFound, "dir",
			"%s contains no Raft log to recover: restore the cluster with 'controlplane init --from-snapshot'", o.Dir)
	}
	return out, nil
}

// replaceWithSnapshot replaces the log with a snapshot at last. It is crash-safe because the snapshot appears
// atomically and the next start deletes any superseded log.
func (d *disk) replaceWithSnapshot(machine raft.FSM, last raft.Log, c raft.Configuration) error {
	if err := d.wal.SetUint64(keyCurrentTerm, last.Term); err != nil {
		return fmt.Errorf("store term: %w", err)
	}
	state, err := machine.Snapshot()
	if err != nil {
		return fmt.Errorf("take snapshot: %w", err)
	}
	defer state.Release()
	// The transport is only used to encode addresses in the snapshot metadata.
	_, addresses := raft.NewInmemTransport("")
	sink, err := d.snaps.Create(raft.SnapshotVersionMax, last.Index, last.Term, c, last.Index, addresses)
	if err != nil {
		return fmt.Errorf("create snapshot: %w", err)
	}
	if err := state.Persist(sink); err != nil { // Persist closes the sink
		return fmt.Errorf("write snapshot: %w", err)
	}
	first, err := d.wal.FirstIndex()
	if err != nil {
		return fmt.Errorf("read first log index: %w", err)
	}
	end, err := d.wal.LastIndex()
	if err != nil {
		return fmt.Errorf("read last log index: %w", err)
	}
	if end == 0 {
		return nil
	}
	if err := d.mark.lower(0); err != nil {
		return err
	}
	if err := d.wal.DeleteRange(first, end); err != nil {
		return fmt.Errorf("delete superseded log entries: %w", err)
	}
	return nil
}
