package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// ErrLeadershipLost is the cancellation cause of the context that RunLeader passes to lead when leadership is lost.
var ErrLeadershipLost = errors.New("leadership lost")

// stuckTransferTimeout is how long a new leader tolerates rejections caused by an earlier leadership transfer. It
// exceeds the duration of any RPC between members.
const stuckTransferTimeout = 10 * time.Second

// barrierRetry is the delay before a new leader retries a failed barrier.
const barrierRetry = 50 * time.Millisecond

// leadership tracks the leadership transitions of this member. It processes every Raft notification in order, so a slow
// observer can still detect a transition from the counter.
type leadership struct {
	mu      sync.Mutex
	leading bool
	// changes is incremented on every gain and loss.
	changes uint64
	// changed is closed on the next transition.
	changed chan struct{}
	ended   bool
}

// tenure identifies an uninterrupted period of leadership.
type tenure uint64

func (l *leadership) set(leading bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return
	}
	l.leading = leading
	l.changes++
	close(l.changed)
	l.changed = make(chan struct{})
}

// end records a permanent loss of leadership.
func (l *leadership) end() {
	l.set(false)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
}

// current returns the tenure, whether this member is the leader, and a channel that is closed on the next transition.
func (l *leadership) current() (tenure, bool, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return tenure(l.changes), l.leading, l.changed
}

// watchLeadership consumes Raft's leadership notifications until Close. Raft blocks until each is received.
func (n *Node) watchLeadership(notify <-chan bool) {
	for {
		select {
		case leading := <-notify:
			n.leadership.set(leading)
			ctx, term := context.Background(), n.raft.CurrentTerm()
			if leading {
				n.log.InfoContext(ctx, "leadership gained", "member", n.member, "term", term)
			} else {
				id, _, _ := n.Leader()
				n.log.InfoContext(ctx, "leadership lost", "member", n.member, "term", term, "leader", id)
			}
		case <-n.closing:
			return
		}
	}
}

// Leader returns the ID and Raft address of the last known leader. ok is false during an election.
func (n *Node) Leader() (id fleet.MemberID, raftAddr string, ok bool) {
	addr, server := n.raft.LeaderWithID()
	if server == raft.ServerID(n.member) && !n.IsLeader() {
		return "", "", false // stepping down
	}
	return fleet.MemberID(server), string(addr), server != ""
}

// IsLeader reports whether this member is in the leader state. A partitioned leader remains in that state for up to a
// heartbeat timeout, so use ReadIndex when correctness depends on it.
func (n *Node) IsLeader() bool { return n.raft.State() == raft.Leader }

// RunLeader calls lead each time this member becomes the leader and has applied all previously committed entries. The
// context passed to lead is canceled with ErrLeadershipLost when leadership is lost. Calls to lead never overlap. When
// ctx is done, RunLeader waits for lead and returns nil. After Close, it returns fleet.ErrUnavailable.
//
// If lead returns nil early, it is not called again in the same tenure. If it fails while this member is still the
// leader, RunLeader returns the error. Multiple RunLeader calls may run concurrently.
//
// In hashicorp/raft 1.7.3, an interrupted leadership transfer can leak a blocked goroutine, after which Raft rejects
// every proposal in later tenures. RunLeader then returns an error and the process must be restarted.
func (n *Node) RunLeader(ctx context.Context, lead func(ctx context.Context) error) error {
	for {
		now, leading, changed := n.leadership.current()
		if leading {
			if err := n.runTenure(ctx, now, lead); err != nil {
				return err
			}
		}
		if latest, _, _ := n.leadership.current(); latest != now {
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		case <-n.closing:
			return errClosed
		}
	}
}

// runTenure runs lead for a single tenure.
func (n *Node) runTenure(ctx context.Context, t tenure, lead func(context.Context) error) error {
	run, cancel := context.WithCancelCause(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		for {
			now, _, changed := n.leadership.current()
			if now != t {
				cancel(ErrLeadershipLost)
				return
			}
			select {
			case <-changed:
			case <-run.Done():
				return
			}
		}
	})
	defer watch.Wait()
	defer cancel(context.Canceled)

	if ok, err := n.awaitBarrier(run); !ok || err != nil {
		return err
	}
	if err := lead(run); err != nil && run.Err() == nil {
		return fmt.Errorf("lead: %w", err)
	}
	return nil
}

// awaitBarrier waits until all entries committed before this tenure are applied. It returns false if the tenure ends
// first, and an error if Raft is stuck in a leadership transfer.
func (n *Node) awaitBarrier(run context.Context) (bool, error) {
	for start := time.Now(); ; {
		err := n.Barrier(run)
		switch {
		case err == nil:
			return run.Err() == nil, nil
		case run.Err() != nil:
			return false, nil
		case !errors.Is(err, fleet.ErrNotLeader) || !n.IsLeader():
			start = time.Now() // not caused by a stuck transfer
		case time.Since(start) > stuckTransferTimeout:
			return false,
				fmt.Errorf("member %s is the leader, but Raft has rejected all proposals for %s after an interrupted leadership "+
					"transfer: restart the process", n.member, stuckTransferTimeout)
		}
		select {
		case <-run.Done():
			return false, nil
		case <-time.After(barrierRetry):
			n.log.DebugContext(run, "failed to commit the initial barrier, retrying", "err", err)
		}
	}
}
