package audit

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// Query filters audit entries. Empty fields match everything.
type Query struct {
	Tenant                              fleet.TenantID
	Actor, Operation, Object, RequestID string
	// Since (inclusive) and Until (exclusive) limit the time range.
	Since, Until time.Time
	// After is the exclusive sequence number at which the page starts. With Newest the page runs backward, and 0 starts
	// at the newest entry.
	After  uint64
	Newest bool
	Limit  int
}

// Page is a page of results. A page reads a limited number of segments, so it may have fewer than Limit entries, or
// none, and still not be the last page.
type Page struct {
	Entries []fleet.AuditEntry
	// Next is the After value for the next page, or 0 on the last page.
	Next uint64
}

// maxReads limits the segments read for a page.
const maxReads = 16

func (q Query) match(e fleet.AuditEntry) bool {
	return (q.Tenant == "" || e.Tenant == q.Tenant) && (q.Actor == "" || e.Name == q.Actor) && (q.Operation == "" ||
		e.Operation == q.Operation) &&
		(q.Object == "" || e.Object == q.Object) && (q.RequestID == "" || e.RequestID == q.RequestID) &&
		(q.Since.IsZero() || !e.Time.Before(q.Since)) && (q.Until.IsZero() || e.Time.Before(q.Until))
}

// mayMatch reports whether a segment may contain matching entries.
func (q Query) mayMatch(x *index) bool {
	return x.mayContain(termTenant, string(q.Tenant)) && x.mayContain(termActor, q.Actor) && x.mayContain(termOperation,
		q.Operation) && x.mayContain(termObject, q.Object) &&
		x.mayContain(termRequest, q.RequestID) && (q.Since.IsZero() || !x.last.Before(q.Since)) && (q.Until.IsZero() ||
		x.first.Before(q.Until))
}

// List runs a query over the archived segments and the state.
func (l *Log) List(ctx context.Context, q Query) (Page, error) {
	v := l.o.State.Read()
	if q.Newest {
		return l.listBackward(ctx, v, q)
	}
	return l.listForward(ctx, v, q)
}

// add appends e if it matches q. If the page is full, it sets Next and returns false.
func (p *Page) add(q Query, e fleet.AuditEntry) bool {
	if !q.match(e) {
		return true
	}
	if len(p.Entries) == q.Limit {
		p.Next = p.Entries[q.Limit-1].Seq
		return false
	}
	p.Entries = append(p.Entries, e)
	return true
}

func (l *Log) listForward(ctx context.Context, v *state.View, q Query) (Page, error) {
	var p Page
	if q.After == math.MaxUint64 {
		return p, nil
	}
	reads, first := 0, v.AuditFirst()
	for s := range v.AuditSegments(q.After + 1) {
		if s.From >= first {
			break
		}
		if x := l.index(s); s.To <= q.After || x != nil && !q.mayMatch(x) {
			continue
		}
		if reads++; reads > maxReads {
			p.Next = s.From - 1
			return p, nil
		}
		entries, err := l.read(ctx, s)
		if err != nil {
			return p, err
		}
		for _, e := range entries {
			if e.Seq > q.After && !p.add(q, e) {
				return p, nil
			}
		}
	}
	for e := range v.AuditFrom(q.Tenant, max(q.After+1, first)) {
		if !p.add(q, e) {
			break
		}
	}
	return p, nil
}

func (l *Log) listBackward(ctx context.Context, v *state.View, q Query) (Page, error) {
	var p Page
	if q.After == 0 {
		q.After = math.MaxUint64
	}
	before := q.After - 1
	for e := range v.AuditReverse(q.Tenant, before) {
		if !p.add(q, e) {
			return p, nil
		}
	}
	reads, first := 0, v.AuditFirst()
	for s := range v.AuditSegmentsReverse(before) {
		if x := l.index(s); s.From >= first || x != nil && !q.mayMatch(x) {
			continue
		}
		if reads++; reads > maxReads {
			p.Next = s.To + 1
			return p, nil
		}
		entries, err := l.read(ctx, s)
		if err != nil {
			return p, err
		}
		for _, e := range slices.Backward(entries) {
			if e.Seq <= before && !p.add(q, e) {
				return p, nil
			}
		}
	}
	return p, nil
}
