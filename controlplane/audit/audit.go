// Package audit stores archived audit segments on a member's disk, and serves queries and exports over those segments
// and the recent entries in the replicated state. The leader decides when to archive.
//
// Segment files are immutable and named by digest. A missing or corrupt file is fetched from another member. If the
// disk is full or no peer is reachable, the fetch is retried later, and the entries remain in the state or on other
// members. A query that needs an unobtainable segment fails with fleet.ErrUnavailable.
package audit

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/audit"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures a Log.
type Options struct {
	Dir   string
	State *state.Store
	// Fetch downloads a segment file from another member. The Log verifies it.
	Fetch func(ctx context.Context, s fleet.AuditSegment) ([]byte, error)
	// Write stores a file atomically and durably. The default writes, syncs and renames a temporary file.
	Write     func(path string, b []byte) error
	Telemetry *observability.Telemetry
	// Retry is the interval at which missing segments are fetched again and one stored segment is verified. The default
	// is 10 seconds.
	Retry time.Duration
}

// Log is a member's copy of the audit chain.
type Log struct {
	o Options

	mu sync.Mutex
	// local indexes the segments on this disk by their first sequence number.
	local map[uint64]*index
	// recent caches the entries of the most recently read segments.
	recent   []cachedSegment
	scrubSeq uint64
}

type cachedSegment struct {
	from    uint64
	entries []fleet.AuditEntry
}

// maxRecent is the number of decoded segments cached for pagination.
const maxRecent = 2

// Open opens the segment directory, creating it if needed.
func Open(o Options) (*Log, error) {
	if o.Write == nil {
		o.Write = func(path string, b []byte) error { return atomicfile.Write(path, b, 0o600) }
	}
	if o.Retry == 0 {
		o.Retry = 10 * time.Second
	}
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("open audit segments: %w", err)
	}
	leftovers, err := os.ReadDir(o.Dir)
	if err != nil {
		return nil, fmt.Errorf("open audit segments: %w", err)
	}
	for _, f := range leftovers {
		if atomicfile.IsTemp(f.Name()) {
			_ = os.Remove(filepath.Join(o.Dir, f.Name())) // left over from an interrupted write
		}
	}
	l := &Log{o: o, local: map[uint64]*index{}}
	l.instrument()
	return l, nil
}

func (l *Log) path(s fleet.AuditSegment) string {
	return filepath.Join(l.o.Dir, s.Digest.Hex()+".seg")
}

// Run replicates every segment in the state to this disk until ctx is done.
func (l *Log) Run(ctx context.Context) error {
	lastErr := ""
	for {
		ws := l.o.State.Watch(state.AuditSegments)
		err := l.Sync(ctx)
		if ctx.Err() != nil {
			return nil
		}
		switch {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr:
			lastErr = err.Error()
			l.o.Telemetry.Logger.WarnContext(ctx, "failed to replicate audit segments, retrying", "err", err)
		}
		wait, cancel := context.WithTimeout(ctx, l.o.Retry)
		_ = ws.WatchCtx(wait) // returns on a change or at the retry interval
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

// Sync stores the segments that are missing from this disk, then verifies one stored segment.
func (l *Log) Sync(ctx context.Context) error {
	names, err := os.ReadDir(l.o.Dir)
	if err != nil {
		return fmt.Errorf("list audit segments: %w", err)
	}
	present := make(map[string]bool, len(names))
	for _, n := range names {
		present[n.Name()] = true
	}
	var errs []error
	v := l.o.State.Read()
	l.evictStale(v, present)
	for s := range v.AuditSegments(0) {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if l.index(s) != nil {
			continue
		}
		if err := l.acquire(ctx, v, s, present[filepath.Base(l.path(s))]); err != nil {
			errs = append(errs, err)
		}
		if len(errs) == maxErrors {
			break
		}
	}
	l.scrubNext(v)
	return errors.Join(errs...)
}

// maxErrors is the number of failed segments after which Sync stops, because the remaining segments would likely fail
// too.
const maxErrors = 4

// evictStale drops segments whose file is gone or that are no longer in the state after a restore.
func (l *Log) evictStale(v *state.View, present map[string]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for from, x := range l.local {
		s, ok := v.AuditSegmentAt(from)
		if !ok || s.Digest != x.digest || !present[filepath.Base(l.path(s))] {
			delete(l.local, from)
			l.recent = slices.DeleteFunc(l.recent, func(c cachedSegment) bool { return c.from == from })
		}
	}
}

// scrubNext verifies the next stored segment in rotation, so that corruption is found while other members can repair
// it.
func (l *Log) scrubNext(v *state.View) {
	s, ok := v.AuditSegmentAt(l.scrubSeq)
	if ok {
		l.scrubSeq = s.To + 1
	}
	if !ok || s.To+1 > v.AuditArchived() {
		l.scrubSeq = 1
	}
	if !ok || l.index(s) == nil {
		return
	}
	if b, err := os.ReadFile(l.path(s)); err != nil || audit.CheckSegment(s, b) != nil {
		l.drop(s)
	}
}

// drop evicts a corrupt or missing segment. It deletes the index file, which would otherwise mark the segment as valid
// again.
func (l *Log) drop(s fleet.AuditSegment) {
	_ = os.Remove(l.indexPath(s)) // may not exist
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.local, s.From)
	l.recent = slices.DeleteFunc(l.recent, func(c cachedSegment) bool { return c.from == s.From })
}

// index returns the index of s, or nil if s is not stored locally.
func (l *Log) index(s fleet.AuditSegment) *index {
	l.mu.Lock()
	defer l.mu.Unlock()
	if x := l.local[s.From]; x != nil && x.digest == s.Digest {
		return x
	}
	return nil
}

// Has reports whether the file of s is on this disk.
func (l *Log) Has(s fleet.AuditSegment) bool { return l.index(s) != nil }

// acquire makes s available locally. It tries the local file if present is set, then the entries in the state, and then
// another member.
func (l *Log) acquire(ctx context.Context, v *state.View, s fleet.AuditSegment, present bool) error {
	if present {
		if x := l.loadIndex(s); x != nil {
			l.register(s, x, nil)
			return nil
		}
		if b, err := os.ReadFile(l.path(s)); err == nil {
			if entries, err := audit.VerifySegment(s, b); err == nil {
				l.buildIndex(s, entries)
				return nil
			}
		}
	}
	entries, file := l.fromState(v, s)
	if file == nil {
		var err error
		if file, err = l.o.Fetch(ctx, s); err != nil {
			return fmt.Errorf("fetch audit entries %d to %d: %w", s.From, s.To, err)
		}
		if entries, err = audit.VerifySegment(s, file); err != nil {
			return fmt.Errorf("audit entries %d to %d: %w", s.From, s.To, err)
		}
	}
	if err := l.o.Write(l.path(s), file); err != nil {
		return fmt.Errorf("store audit entries %d to %d: %w", s.From, s.To, err)
	}
	l.buildIndex(s, entries)
	return nil
}

// fromState rebuilds the entries and file of s from the state. It returns nil if the entries are gone or do not match
// the signed segment.
func (l *Log) fromState(v *state.View, s fleet.AuditSegment) ([]fleet.AuditEntry, []byte) {
	entries := v.AuditAfter("", s.From-1, int(s.To-s.From+1))
	if len(entries) == 0 || entries[0].Seq != s.From {
		return nil, nil
	}
	rebuilt, file, err := audit.BuildSegmentPaced(s.Checkpoint.Cluster, entries, func() { time.Sleep(time.Millisecond) })
	if err != nil || rebuilt.Digest != s.Digest || rebuilt.Checkpoint.Root != s.Checkpoint.Root {
		return nil, nil
	}
	return entries, file
}

func (l *Log) buildIndex(s fleet.AuditSegment, entries []fleet.AuditEntry) {
	x := newIndex(s, entries)
	_ = x.save(l.indexPath(s)) // can be rebuilt from the segment
	l.register(s, x, entries)
}

func (l *Log) register(s fleet.AuditSegment, x *index, entries []fleet.AuditEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.local[s.From] = x
	if entries == nil {
		return
	}
	if len(l.recent) == maxRecent {
		l.recent = slices.Delete(l.recent, 0, 1)
	}
	l.recent = append(l.recent, cachedSegment{s.From, entries})
}

// Inventory returns the segments on this disk whose entries are still in the state.
func (l *Log) Inventory() []fleet.Digest {
	digests := []fleet.Digest{}
	v := l.o.State.Read()
	for s := range v.AuditSegments(v.AuditFirst()) {
		if !s.Dropped && l.Has(s) {
			digests = append(digests, s.Digest)
		}
	}
	return digests
}

// File returns the segment file with digest d, or ErrNotFound if no valid copy is stored.
func (l *Log) File(d fleet.Digest) ([]byte, error) {
	for s := range l.o.State.Read().AuditSegments(0) {
		if s.Digest != d || !l.Has(s) {
			continue
		}
		b, err := os.ReadFile(l.path(s))
		if err == nil {
			err = audit.CheckSegment(s, b)
		}
		if err == nil {
			return b, nil
		}
		l.drop(s)
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "digest", "this member does not have the audit segment %s", d.Short())
}

// read returns the entries of s, repairing its file if needed.
func (l *Log) read(ctx context.Context, s fleet.AuditSegment) ([]fleet.AuditEntry, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	for _, c := range l.recent {
		if c.from == s.From && l.local[s.From] != nil && l.local[s.From].digest == s.Digest {
			l.mu.Unlock()
			return c.entries, nil
		}
	}
	l.mu.Unlock()
	b, err := os.ReadFile(l.path(s))
	if err == nil {
		var entries []fleet.AuditEntry
		if entries, err = audit.ReadSegment(s, b); err == nil {
			l.buildIndex(s, entries)
			return entries, nil
		}
	}
	l.drop(s)
	if got, fetchErr := l.o.Fetch(ctx, s); fetchErr == nil {
		if entries, err := audit.VerifySegment(s, got); err == nil {
			if l.o.Write(l.path(s), got) == nil {
				l.buildIndex(s, entries)
			}
			return entries, nil
		}
	}
	reason := "the local file is corrupt"
	if errors.Is(err, os.ErrNotExist) {
		reason = "the local file is missing"
	}
	return nil, fleet.NewError(fleet.ErrUnavailable, "audit",
		"cannot read the audit segment with entries %d to %d: %s, and no reachable member has a copy (%s)", s.From,
		s.To, reason, strings.TrimPrefix(l.path(s), l.o.Dir+"/"))
}

func (l *Log) instrument() {
	gauge := func(name string, read func() float64) {
		l.o.Telemetry.Gauge(name, func() []observability.Sample { return []observability.Sample{{Value: read()}} })
	}
	gauge("edgefleet_audit_segments", func() float64 { n, _ := l.count(); return float64(n) })
	gauge("edgefleet_audit_segments_missing", func() float64 { _, n := l.count(); return float64(n) })
	gauge("edgefleet_audit_state_entries", func() float64 {
		v := l.o.State.Read()
		if first := v.AuditFirst(); first > 0 {
			return float64(v.AuditHead().Seq - first + 1)
		}
		return 0
	})
}

// count returns the number of segments and how many of them are missing from this disk.
func (l *Log) count() (all, missing int) {
	for s := range l.o.State.Read().AuditSegments(0) {
		all++
		if !l.Has(s) {
			missing++
		}
	}
	return all, missing
}
