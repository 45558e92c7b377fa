package spool

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

const (
	lockFile = "lock"
	// maxSegmentRead limits the bytes read from a segment. The writer never creates a segment this large.
	maxSegmentRead = 4 * segmentBytes
)

// createBootDir creates and locks the directory of a new boot.
func createBootDir(root, boot string) (string, *os.File, error) {
	unlock, err := lockRoot(root)
	if err != nil {
		return "", nil, err
	}
	defer unlock()
	name := boot
	for n := 2; ; n++ {
		err := os.Mkdir(filepath.Join(root, name), 0o700)
		if err == nil {
			break
		}
		if !errors.Is(err, fs.ErrExist) {
			return "", nil, err
		}
		suffix := "-" + strconv.Itoa(n)
		name = boot[:min(len(boot), 63-len(suffix))] + suffix
	}
	lock, err := lockDir(filepath.Join(root, name))
	if err == nil {
		err = atomicfile.SyncDir(root)
	}
	return name, lock, err
}

// lockRoot locks the spool root, so no worker adopts a directory that another worker is creating.
func lockRoot(root string) (unlock func(), err error) {
	f, err := os.OpenFile(filepath.Join(root, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { _ = f.Close() }, nil // closing the only descriptor releases the lock
}

var errInUse = errors.New("in use by another worker")

// lockDir locks a boot's directory. It returns errInUse if its worker is alive or the directory was deleted
// concurrently.
func lockDir(dir string) (*os.File, error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errInUse
	}
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(errInUse, f.Close())
	}
	held, err := f.Stat()
	named, err2 := os.Stat(path)
	if err != nil || err2 != nil || !os.SameFile(held, named) {
		return nil, errors.Join(errInUse, f.Close())
	}
	return f, nil
}

// adopt takes over the directories of exited workers and measures the size of the others. It must not be called
// concurrently.
func (s *Spool) adopt(ctx context.Context) error {
	found, foreign, err := s.lockOrphans()
	s.mu.Lock()
	s.foreign = foreign
	s.mu.Unlock()
	for _, j := range found {
		corrupt, loadErr := s.load(j)
		if loadErr != nil {
			err = errors.Join(err, fmt.Errorf("adopt %s: %w", j.dir, loadErr), j.close())
			continue
		}
		s.mu.Lock()
		left := j.unreleased()
		if left > 0 {
			s.journals = slices.Insert(s.journals, 0, j)
		}
		s.mu.Unlock()
		if left == 0 {
			err = errors.Join(err, j.remove())
		}
		s.metrics.dropN(ctx, DropCorrupt, corrupt)
		s.log().InfoContext(ctx, "adopted the spool of an earlier worker", "boot", j.boot, "events", left, "corrupt", corrupt)
		s.wakeSender()
	}
	return err
}

// lockOrphans locks the directories of exited workers. foreign is the total size of the directories still in use.
func (s *Spool) lockOrphans() (found []*journal, foreign int64, err error) {
	unlock, err := lockRoot(s.opts.Dir)
	if err != nil {
		return nil, 0, err
	}
	defer unlock()
	dirs, err := os.ReadDir(s.opts.Dir)
	if err != nil {
		return nil, 0, err
	}
	for _, d := range dirs {
		if !d.IsDir() || fleet.ValidateID("boot", d.Name()) != nil || s.hasJournal(d.Name()) {
			continue
		}
		dir := filepath.Join(s.opts.Dir, d.Name())
		lock, err := lockDir(dir)
		if err != nil {
			foreign += dirSize(dir)
			continue
		}
		found = append(found, newJournal(dir, d.Name(), lock))
	}
	return found, foreign, nil
}

func (s *Spool) hasJournal(boot string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.journals, func(j *journal) bool { return j.boot == boot })
}

func dirSize(dir string) (n int64) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return 0
	}
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			n += info.Size()
		}
	}
	return n
}

// load reads a journal's segments and adds their events to the ledger. It does not repair files, so corrupt or torn
// records are skipped again after another crash.
func (s *Spool) load(j *journal) (corrupt uint64, err error) {
	names, err := filepath.Glob(filepath.Join(j.dir, "*.seg"))
	if err != nil {
		return 0, err
	}
	var firsts []uint64
	for _, name := range names { // sorted, because the numbers are zero-padded
		first, err := strconv.ParseUint(strings.TrimSuffix(filepath.Base(name), ".seg"), 10, 63)
		if err == nil && first > 0 {
			firsts = append(firsts, first)
		}
	}
	left := leftover{aggregates: map[uint64]*aggregate{}, ids: map[hitID]uint64{}}
	for i, first := range firsts {
		limit := uint64(math.MaxUint64)
		if i+1 < len(firsts) {
			limit = firsts[i+1]
		}
		seg, lost, err := s.loadSegment(j, first, limit, left)
		if err != nil {
			return 0, err
		}
		corrupt += lost
		j.segments = append(j.segments, seg)
		j.last = first + uint64(len(seg.entries)) - 1
	}
	if len(firsts) > 0 {
		j.released = max(firsts[0]-1, min(loadWatermark(j.dir), j.last))
		j.saved = j.released
	}
	s.writeLeftover(j, left)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addToLedger(j, corrupt)
	return corrupt, nil
}

// addToLedger adds the events of a loaded journal to the ledger.
func (s *Spool) addToLedger(j *journal, corrupt uint64) {
	for _, seg := range j.segments {
		for i, e := range seg.entries {
			if e.size > 0 && seg.first+uint64(i) > j.released {
				e.account.Detected++
				e.account.Spooled++
			}
		}
	}
	if corrupt > 0 {
		a := s.ledger.of("")
		a.Detected += corrupt
		a.Dropped[DropCorrupt] += corrupt
	}
	done, _ := j.release(j.released) // skip lost records at the start
	if err := deleteSegments(done); err != nil {
		s.log().Warn("failed to delete spool segment", "err", err)
	}
}

// loadSegment indexes a segment's records with sequence numbers in [first, limit) and counts the lost records.
func (s *Spool) loadSegment(j *journal, first, limit uint64, left leftover) (*segment, uint64, error) {
	f, err := os.Open(segmentPath(j.dir, first))
	if err != nil {
		return nil, 0, err
	}
	data, err := io.ReadAll(io.LimitReader(f, max(maxSegmentRead, s.opts.MaxBytes)))
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	seg := &segment{first: first, path: segmentPath(j.dir, first), f: readOnly{f}, size: int64(len(data))}
	// Limit the number of entries by the file size, regardless of the sequence numbers that records claim.
	limit = min(limit, first+uint64(len(data))/headerBytes)
	var lost uint64
	end := 0
	scan(data, func(offset int, seq uint64, payload []byte) {
		end = offset + headerBytes + len(payload)
		if seq == 0 {
			left.replayCheckpoint(j, payload)
			return
		}
		next := first + uint64(len(seg.entries))
		if seq < next || seq >= limit {
			return
		}
		lost += seq - next
		seg.entries = append(seg.entries, make([]entry, seq-next)...)
		e := entry{offset: uint32(offset), size: uint32(headerBytes + len(payload))}
		if e.account = s.accountOf(j, seq, payload, left); e.account == nil {
			e = entry{}
			lost++
		}
		seg.entries = append(seg.entries, e)
	})
	if isCompleteRecord(data[end:]) {
		lost++
	}
	return seg, lost, nil
}

// accountOf returns the ledger for a record, or nil if it is not an event of this node and boot.
func (s *Spool) accountOf(j *journal, seq uint64, payload []byte, left leftover) *Ledger {
	var ev fleet.Event
	if fleet.DecodeStrict(payload, &ev) != nil || ev.NodeID != s.opts.Node || ev.Boot != j.boot || ev.Seq != seq {
		return nil
	}
	left.replayEvent(j, ev)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ledger.of(ev.Tenant)
}

// isCompleteRecord reports whether b starts with a record of full length. This distinguishes a corrupt record, which
// counts as lost, from a write torn by a crash, which was never spooled.
func isCompleteRecord(b []byte) bool {
	return len(b) >= headerBytes && string(b[:4]) == string(magic) &&
		uint64(binary.LittleEndian.Uint32(b[4:])) <= uint64(len(b)-headerBytes)
}

// leftover contains the aggregates that a crashed worker checkpointed but never wrote as events.
type leftover struct {
	aggregates map[uint64]*aggregate
	ids        map[hitID]uint64
}

// hitID identifies a hit by the fields that do not change when its aggregate is written as an event.
type hitID struct {
	at            int64
	tenant        fleet.TenantID
	kind          fleet.AttackType
	request, from string
	port          uint16
}

func idOf(ev fleet.Event) hitID {
	return hitID{ev.Time.UnixNano(), ev.Tenant, ev.Type, ev.RequestID, ev.ClientIP, ev.ClientPort}
}

// replayCheckpoint replays a checkpoint. It ignores invalid checkpoints and those of unknown aggregates.
func (l leftover) replayCheckpoint(j *journal, payload []byte) {
	var n checkpoint
	if fleet.DecodeStrict(payload, &n) != nil {
		return
	}
	if ev := n.Event; ev != nil {
		if ev.Validate() != nil || ev.Boot != j.boot {
			return
		}
		j.totals[totalKeyOf(*ev)] = max(j.totals[totalKeyOf(*ev)], ev.DetectedTotal)
		l.aggregates[n.ID] = &aggregate{id: n.ID, event: *ev, reason: n.Reason}
		l.ids[idOf(*ev)] = n.ID
	}
	if h := l.aggregates[n.ID]; h != nil {
		h.sampled, h.dropped = n.Sampled, n.Dropped
	}
}

// replayEvent replays an event, which completes any aggregate for the same hit.
func (l leftover) replayEvent(j *journal, ev fleet.Event) {
	j.totals[totalKeyOf(ev)] = max(j.totals[totalKeyOf(ev)], ev.DetectedTotal)
	if id, ok := l.ids[idOf(ev)]; ok {
		delete(l.aggregates, id)
		delete(l.ids, idOf(ev))
	}
}

// writeLeftover appends a crashed worker's aggregates to that worker's journal as events, so they are counted exactly
// once even across repeated crashes. If the write fails, this worker takes them over in memory.
func (s *Spool) writeLeftover(j *journal, l leftover) {
	if len(l.aggregates) == 0 {
		return
	}
	r := &recordBatch{first: j.last + 1, before: j.totals, totals: map[totalKey]uint64{}}
	ids := slices.SortedFunc(maps.Keys(l.aggregates), cmp.Compare[uint64])
	for _, id := range ids {
		r.add(l.aggregates[id].toEvent(), false)
	}
	f, err := writeSegment(segmentPath(j.dir, r.first), r.bytes)
	if err != nil {
		s.log().Warn("failed to write the aggregates of an earlier worker; retaining them in memory", "boot",
			j.boot, "err", err)
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			s.inherit(l.aggregates[id])
		}
		return
	}
	seg := &segment{first: r.first, path: segmentPath(j.dir, r.first), f: readOnly{f}, size: int64(len(r.bytes))}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, e := range r.entries {
		e.account = s.ledger.of(r.events[i].Tenant)
		seg.entries = append(seg.entries, e)
	}
	j.last += uint64(len(r.entries))
	j.mergeTotals(r.totals)
	if n := len(j.segments); n > 0 && j.segments[n-1].first == seg.first { // that segment had only checkpoints and was replaced
		_ = j.segments[n-1].f.Close() // opened read-only
		j.segments = j.segments[:n-1]
	}
	j.segments = append(j.segments, seg)
}

// inherit takes over another worker's aggregate. The caller must hold s.mu.
func (s *Spool) inherit(h *aggregate) {
	s.lastAggregateID++
	h.id, h.dirty = s.lastAggregateID, true
	h.event.Boot = s.boot
	a := s.ledger.of(h.event.Tenant)
	a.Detected += h.toEvent().AccountedHits()
	a.Spooled++
	a.Sampled += h.sampled
	for r, n := range h.dropped {
		a.Dropped[r] += n
	}
	s.aggregates[aggregateKey{hitOf(h.event), -int64(h.id)}] = h // a negative day cannot collide with this worker's keys
}

// writeSegment writes a complete segment atomically.
func writeSegment(path string, b []byte) (*os.File, error) {
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err = f.Write(b); err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = os.Rename(path+".tmp", path)
	}
	if err == nil {
		err = atomicfile.SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
