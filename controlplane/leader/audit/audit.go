// Package audit implements the leader loop that maintains the audit log. It archives the oldest entries into segments,
// drops them from the state once a majority of the voters has stored the segment files, and signs checkpoints. It also
// deletes expired join tokens.
//
// Package controlplane/audit writes the files. Without the audit key, nothing is archived or signed and all entries
// stay in the state.
package audit

import (
	"context"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/audit"
)

// Options configures a Loop.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	// Sign is nil on a member that does not have the KEK.
	Sign fleet.AuditSigner
	// Voters lists the voting members. Inventory returns the digests of the segments that a member has on disk.
	Voters    func() []fleet.MemberID
	Inventory func(ctx context.Context, m fleet.MemberID) (map[fleet.Digest]bool, error)
	// Retain is the number of entries to keep in the state. The default is 10,000. A segment holds Retain/10 entries,
	// but at most 1,000.
	Retain int
	// Checkpoint is the maximum time that an entry stays unsigned. The default is 15 minutes.
	Checkpoint time.Duration
	// Interval is the time between passes. The default is 1 s.
	Interval time.Duration
	Now      func() time.Time
}

const (
	// DefaultRetain is the default of Options.Retain.
	DefaultRetain = 10_000
	// maxRetainedBytes limits the size of the archived entries in the state, regardless of Retain.
	maxRetainedBytes = 64 << 20
	// expiredTokenRetention is how long an expired join token is kept, so that its use gets a specific error.
	expiredTokenRetention = 24 * time.Hour
	// maxReap is the maximum number of join tokens that one command deletes.
	maxReap = 256
	// entryOverhead is the approximate size in bytes of an entry without its Before and After values.
	entryOverhead = 512
)

// Loop archives and signs the audit log.
type Loop struct{ o Options }

// New returns a Loop.
func New(o Options) *Loop {
	if o.Retain == 0 {
		o.Retain = DefaultRetain
	}
	if o.Checkpoint == 0 {
		o.Checkpoint = 15 * time.Minute
	}
	if o.Interval == 0 {
		o.Interval = time.Second
	}
	return &Loop{o}
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	tick := time.NewTicker(l.o.Interval)
	defer tick.Stop()
	for {
		for _, step := range []func(context.Context) error{l.archive, l.drop, l.checkpoint, l.reap} {
			if err := step(ctx); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (l *Loop) propose(ctx context.Context, b command.Body) error {
	if _, err := l.o.Proposer.Propose(ctx, leader.Header("audit", l.o.Now()), b); err != nil {
		return fmt.Errorf("propose %s: %w", b.Type(), err)
	}
	return nil
}

// archive archives all complete segments.
func (l *Loop) archive(ctx context.Context) error {
	for l.o.Sign != nil && ctx.Err() == nil {
		v := l.o.State.Read()
		cluster, _ := v.Cluster()
		entries := l.nextSegment(v)
		if len(entries) == 0 {
			return nil
		}
		s, _, err := audit.BuildSegmentPaced(cluster.ID, entries, func() { time.Sleep(time.Millisecond) })
		if err != nil {
			return err
		}
		s.Checkpoint.Time = l.o.Now()
		if s.Checkpoint, err = s.Checkpoint.Sign(l.o.Sign); err != nil {
			return err
		}
		if err := l.propose(ctx, command.AuditArchive{Segment: s}); err != nil {
			return err
		}
	}
	return nil
}

// segmentSize returns the number of entries per segment.
func (l *Loop) segmentSize() int { return min(max(l.o.Retain/10, 1), fleet.MaxAuditSegment) }

// nextSegment returns the entries of the next segment. It returns nil until the unarchived entries fill a segment, by
// count or by size.
func (l *Loop) nextSegment(v *state.View) []fleet.AuditEntry {
	var entries []fleet.AuditEntry
	bytes := 0
	for e := range v.AuditFrom("", v.AuditArchived()+1) {
		entries = append(entries, e)
		if bytes += entryOverhead + len(e.Before) + len(e.After); len(entries) == l.segmentSize() ||
			bytes >= audit.MaxSegmentBytes {
			return entries
		}
	}
	return nil
}

// drop deletes the entries of the oldest segments while the state exceeds the retention limits.
func (l *Loop) drop(ctx context.Context) error {
	var inventories []map[fleet.Digest]bool
	voters := l.o.Voters()
	for ctx.Err() == nil {
		v := l.o.State.Read()
		s, due := l.oldestSegment(v)
		if !due {
			return nil
		}
		if inventories == nil {
			for _, m := range voters {
				if h, err := l.o.Inventory(ctx, m); err == nil { // an unreachable member counts as not having the segment
					inventories = append(inventories, h)
				}
			}
		}
		replicas := 0
		for _, h := range inventories {
			if h[s.Digest] {
				replicas++
			}
		}
		if 2*replicas <= len(voters) {
			return nil
		}
		if err := l.propose(ctx, command.AuditDrop{From: s.From}); err != nil {
			return err
		}
	}
	return nil
}

// oldestSegment returns the oldest segment whose entries are in the state and reports whether they are due to be
// dropped.
func (l *Loop) oldestSegment(v *state.View) (fleet.AuditSegment, bool) {
	first, head := v.AuditFirst(), v.AuditHead().Seq
	s, ok := v.AuditSegmentAt(first)
	if !ok || s.From != first || s.Dropped || s.To >= head {
		return s, false
	}
	bytes := int64(0)
	for other := range v.AuditSegments(first) {
		bytes += other.Bytes
	}
	return s, head-s.To >= uint64(l.o.Retain) || bytes > maxRetainedBytes
}

// checkpoint signs the unarchived entries once the oldest unsigned entry has reached the checkpoint age.
func (l *Loop) checkpoint(ctx context.Context) error {
	v := l.o.State.Read()
	head := v.AuditHead()
	s, _ := v.AuditSegmentAt(head.Seq)
	last := s.Checkpoint
	for _, c := range v.AuditCheckpoints() {
		if c.Seq > last.Seq {
			last = c
		}
	}
	oldest, ok := v.AuditEntry(last.Seq + 1)
	if l.o.Sign == nil || !ok || l.o.Now().Sub(oldest.Time) < l.o.Checkpoint {
		return nil
	}
	cluster, _ := v.Cluster()
	next, _, err := audit.BuildSegment(cluster.ID, v.AuditAfter("", s.To, fleet.MaxAuditSegment))
	if err != nil {
		return err
	}
	next.Checkpoint.Time = l.o.Now()
	c, err := next.Checkpoint.Sign(l.o.Sign)
	if err != nil {
		return err
	}
	return l.propose(ctx, command.AuditCheckpoint{Checkpoint: c})
}

// reap deletes join tokens that have been expired for expiredTokenRetention.
func (l *Loop) reap(ctx context.Context) error {
	var cmd command.JoinTokensReap
	for _, t := range l.o.State.Read().JoinTokens() {
		if l.o.Now().Sub(t.ExpiresAt) >= expiredTokenRetention && len(cmd.IDs) < maxReap {
			cmd.IDs = append(cmd.IDs, t.ID)
		}
	}
	if len(cmd.IDs) == 0 {
		return nil
	}
	return l.propose(ctx, cmd)
}
