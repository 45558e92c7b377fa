package spool

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sort"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// journal contains the events of one boot. It holds the directory lock while it is open. The spool's mutex guards its
// fields.
type journal struct {
	dir, boot string
	lock      *os.File
	segments  []*segment
	// active is the segment being appended to, or nil if the next record starts a new segment. latest is the last
	// segment written, which contains all checkpoints. Only the writer changes them.
	active, latest *segment
	// totals are the running hit totals that events carry.
	totals map[totalKey]uint64
	// released is the watermark, up to which a majority of members has stored all events. last is the last synced
	// sequence number.
	released, last uint64
	// next is the next sequence number to send, and highest is the highest sent so far.
	next, highest uint64
	// progress is when the watermark last advanced or a resend started. stalls counts resends since the watermark
	// advanced.
	progress time.Time
	stalls   int
	acks     map[fleet.MemberID]fleet.EventAck
	// saved is the watermark on disk.
	saved uint64
}

func newJournal(dir, boot string, lock *os.File) *journal {
	return &journal{
		dir: dir, boot: boot, lock: lock, acks: map[fleet.MemberID]fleet.EventAck{}, totals: map[totalKey]uint64{},
	}
}

// segment is a file of records whose sequence numbers start at first.
type segment struct {
	first uint64
	path  string
	f     file
	size  int64
	// initialSize is the size of the first write, which is mostly checkpoints carried over from earlier segments.
	initialSize int64
	entries     []entry
}

// entry locates a record. Entry i of a segment has sequence number first+i.
type entry struct {
	offset uint32
	// size is the size of the whole record, or 0 if the record is lost.
	size    uint32
	account *Ledger
}

func segmentPath(dir string, first uint64) string {
	return filepath.Join(dir, fmt.Sprintf("%020d.seg", first))
}

// find returns the segment and entry of seq, or nil if the record is lost or deleted.
func (j *journal) find(seq uint64) (*segment, *entry) {
	i := sort.Search(len(j.segments), func(i int) bool { return j.segments[i].first > seq }) - 1
	if i < 0 {
		return nil, nil
	}
	s := j.segments[i]
	if n := seq - s.first; n < uint64(len(s.entries)) && s.entries[n].size > 0 {
		return s, &s.entries[n]
	}
	return nil, nil
}

// acknowledge records a member's acknowledgment and returns the resulting quorum watermark.
func (j *journal) acknowledge(a fleet.EventAck) uint64 {
	const maxMembers = 64
	if _, known := j.acks[a.Member]; !known && len(j.acks) >= maxMembers {
		return j.released
	}
	a.Through = min(a.Through, j.last)
	j.acks[a.Member] = a
	all := make([]fleet.EventAck, 0, len(j.acks))
	for _, m := range j.acks {
		all = append(all, m)
	}
	sort.Slice(all, func(x, y int) bool { return all[x].Through > all[y].Through })
	voters := 0
	for i, m := range all {
		// Members may disagree on the number of voters during a membership change. The largest number is safe.
		if voters = max(voters, m.Voters); 2*(i+1) > voters {
			return max(m.Through, j.released)
		}
	}
	return j.released
}

// release advances the watermark to seq and past any lost records, and updates the ledger. It returns the segments that
// can be deleted and the number of events released. The latest segment is never deleted, because it has the
// checkpoints.
func (j *journal) release(seq uint64) (done []*segment, released uint64) {
	for j.released < j.last {
		_, e := j.find(j.released + 1)
		if e == nil {
			j.released = j.nextSpooled() - 1
			continue
		}
		if j.released >= seq {
			break
		}
		e.account.Spooled--
		e.account.Stored++
		released++
		j.released++
	}
	for len(j.segments) > 0 && j.segments[0] != j.latest && j.segments[0].first+
		uint64(len(j.segments[0].entries))-1 <= j.released {
		done = append(done, j.segments[0])
		j.segments = j.segments[1:]
	}
	return done, released
}

// nextSpooled returns the first sequence number above the watermark that is not lost, or last+1.
func (j *journal) nextSpooled() uint64 {
	for _, s := range j.segments {
		for i, e := range s.entries {
			if seq := s.first + uint64(i); seq > j.released && e.size > 0 {
				return seq
			}
		}
	}
	return j.last + 1
}

func (j *journal) size() (n int64) {
	for _, s := range j.segments {
		n += s.size
	}
	return n
}

// unreleased returns the number of events above the watermark.
func (j *journal) unreleased() uint64 { return j.last - j.released }

// watermark is the format of the watermark file.
type watermark struct {
	Released uint64 `json:"released"`
}

const watermarkFile = "watermark.json"

// saveWatermark replaces the watermark file. It does not sync, because losing the file only causes resends.
func saveWatermark(dir string, released uint64) error {
	b, err := json.Marshal(watermark{released})
	if err != nil {
		return err
	}
	tmp := filepath.Join(dir, watermarkFile+".tmp")
	if err := os.WriteFile(tmp, b, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, filepath.Join(dir, watermarkFile))
}

// loadWatermark returns the saved watermark, or 0 if the file is missing or unreadable.
func loadWatermark(dir string) uint64 {
	b, err := os.ReadFile(filepath.Join(dir, watermarkFile))
	var w watermark
	if err != nil || fleet.DecodeStrict(b, &w) != nil {
		return 0
	}
	return w.Released
}

// close closes and unlocks the journal, so the next worker can adopt it.
func (j *journal) close() error {
	var errs []error
	for _, s := range j.segments {
		errs = append(errs, s.f.Close())
	}
	return errors.Join(append(errs, j.lock.Close())...)
}

// remove deletes a fully released journal.
func (j *journal) remove() error {
	err := os.RemoveAll(j.dir)
	return errors.Join(err, j.close())
}

// deleteSegments closes and deletes the files.
func deleteSegments(segments []*segment) error {
	var errs []error
	for _, s := range segments {
		errs = append(errs, s.f.Close())
		if err := os.Remove(s.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
