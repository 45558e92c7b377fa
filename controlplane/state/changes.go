package state

import "sync/atomic"

// changes tracks the log index of the last change to each table on this member. After a restore, the snapshot's index
// is the lower bound for all tables.
type changes struct {
	base   atomic.Uint64
	tables map[Table]*atomic.Uint64
}

func newChanges() *changes {
	c := &changes{tables: map[Table]*atomic.Uint64{}}
	for name := range schema().Tables {
		c.tables[Table(name)] = &atomic.Uint64{}
	}
	return c
}

// ChangedAt returns an upper bound for the log index of the last change to any of the tables. It covers every change
// that is visible in a view taken before the call.
func (s *Store) ChangedAt(tables ...Table) uint64 {
	c := s.current.Load().changes
	last := c.base.Load()
	for _, t := range tables {
		last = max(last, c.tables[t].Load())
	}
	return last
}

// markWritten records a write to table.
func (t *Tx) markWritten(table Table) {
	t.writes++
	if t.written == nil {
		t.written = map[Table]bool{}
	}
	t.written[table] = true
}

// recordChanges updates the change index of the tables that t wrote. It must run before the commit becomes visible.
func (t *Tx) recordChanges() {
	index := t.Index()
	for table := range t.written {
		t.gen.changes.tables[table].Store(index)
	}
}
