package state

import "slices"

// Reads is the read set of a tracked view. A cache uses it to detect that a derived value is stale.
type Reads struct {
	gen     *generation
	changed []<-chan struct{}
	missed  []missedRead
}

// missedRead is a lookup that found nothing. Its watch channel also fires for neighboring keys, or for the whole table
// if there are none, so ChangedIn repeats the lookup before it reports a change.
type missedRead struct {
	table   Table
	index   string
	args    []any
	changed <-chan struct{}
}

// Tracked returns a copy of the view that records lookups by ID and lists by index. Paginated reads and the audit log
// are not recorded. The copy is not safe for concurrent use.
func (v *View) Tracked() (*View, *Reads) {
	r := &Reads{gen: v.gen, changed: []<-chan struct{}{v.gen.replaced}}
	return &View{txn: v.txn, gen: v.gen, reads: r}, r
}

// Changed reports whether anything in the read set may have changed. It accounts for every commit that is visible in
// any view.
func (r *Reads) Changed() bool {
	r.gen.commitMu.RLock()
	defer r.gen.commitMu.RUnlock()
	for i := range r.missed {
		if isClosed(r.missed[i].changed) {
			return true
		}
	}
	return r.hitsChanged()
}

// ChangedIn is like Changed but ignores missing objects that are still missing in v. The view must not be older than
// the read set. ChangedIn is not safe for concurrent use.
func (r *Reads) ChangedIn(v *View) bool {
	r.gen.commitMu.RLock()
	defer r.gen.commitMu.RUnlock()
	if r.hitsChanged() {
		return true
	}
	for i := range r.missed {
		m := &r.missed[i]
		if !isClosed(m.changed) {
			continue
		}
		changed, row, err := v.txn.FirstWatch(string(m.table), m.index, m.args...)
		if err != nil || row != nil {
			return true
		}
		m.changed = changed
	}
	return false
}

// hitsChanged reports whether an object or list that was found has changed, or the state was restored.
func (r *Reads) hitsChanged() bool { return slices.ContainsFunc(r.changed, isClosed) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (r *Reads) add(changed <-chan struct{}) {
	if r != nil {
		r.changed = append(r.changed, changed)
	}
}

func (r *Reads) miss(table Table, index string, args []any, changed <-chan struct{}) {
	if r != nil {
		r.missed = append(r.missed, missedRead{table, index, args, changed})
	}
}
