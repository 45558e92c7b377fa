package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// ErrOutcomeUnknown is wrapped together with fleet.ErrUnavailable or fleet.ErrTimeout when a command may or may not
// have been committed. An error without it means that the command will never be committed.
var ErrOutcomeUnknown = fleet.ErrOutcomeUnknown

var errClosed = fmt.Errorf("%w: this member is stopping", fleet.ErrUnavailable)

// enqueueTimeout limits how long a request without a deadline waits for Raft's main loop to accept it.
const enqueueTimeout = 10 * time.Second

// Apply proposes cmd and returns the state machine's result and the log index. It must be called on the leader and
// never retries.
//
// It returns fleet.ErrUnavailable, naming the leader if known, when this member is not the leader or loses leadership
// or quorum. The error also wraps fleet.ErrNotLeader if the command was not proposed and can be sent to another member.
// Other errors are fleet.ErrTimeout when ctx's deadline passes and fleet.ErrTooLarge. See also ErrOutcomeUnknown.
func (n *Node) Apply(ctx context.Context, cmd []byte) (result any, index uint64, err error) {
	if len(cmd) > MaxCommandBytes {
		return nil, 0, fleet.NewError(fleet.ErrTooLarge, "command",
			"command of %d bytes exceeds the limit of %d: split it or store the content as a blob", len(cmd), MaxCommandBytes)
	}
	var f raft.ApplyFuture
	err = n.propose(ctx, func() raft.Future {
		f = n.raft.Apply(cmd, timeoutOf(ctx))
		return f
	})
	if err != nil {
		return nil, 0, n.translateWriteError("apply", err)
	}
	return f.Response(), f.Index(), nil
}

// Barrier waits until all previously committed entries are applied to the local state machine. It must be called on the
// leader.
func (n *Node) Barrier(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	var f raft.Future
	err := n.propose(ctx, func() raft.Future {
		f = n.raft.Barrier(timeoutOf(ctx))
		return f
	})
	if err != nil {
		return n.translateError("barrier", err)
	}
	if entry, ok := f.(raft.IndexFuture); ok && n.raft.CurrentTerm() == term {
		n.barrierMu.Lock()
		defer n.barrierMu.Unlock()
		if n.barrier.index < entry.Index() {
			n.barrier.term, n.barrier.index = term, entry.Index()
		}
	}
	return nil
}

// ReadIndex makes a subsequent read of the local state machine linearizable. On success, this member was the leader
// during the call and has applied every write acknowledged before the call, up to the returned index. It must be called
// on the leader. Errors are as for Apply.
func (n *Node) ReadIndex(ctx context.Context) (uint64, error) {
	term := n.raft.CurrentTerm()
	if !n.IsLeader() {
		return 0, n.translateError("read", raft.ErrNotLeader)
	}
	// A new leader's commit index lags until it commits an entry in its current term (Raft thesis, section 6.4).
	barrier, err := n.termBarrier(ctx, term)
	if err != nil {
		return 0, err
	}
	index := n.raft.CommitIndex()
	if err := n.confirmLeader(ctx); err != nil {
		return 0, err
	}
	if n.raft.CurrentTerm() != term {
		return 0, n.translateError("read", raft.ErrNotLeader)
	}
	command, err := n.lastCommand(barrier, index)
	if err != nil {
		return 0, err
	}
	if err := n.fsm.wait(ctx, command); err != nil {
		return 0, n.translateError("read", err)
	}
	return max(index, barrier), nil
}

// confirmLeader returns nil when a majority of the voters has acknowledged this member as leader.
//
// VerifyLeader (hashicorp/raft 1.7.3) also counts the responses of nonvoters. While the cluster has a nonvoter,
// confirmLeader commits a barrier instead, which costs a log write. It checks the configuration again after
// VerifyLeader, because a nonvoter may have been added in the meantime.
func (n *Node) confirmLeader(ctx context.Context) error {
	if !n.hasNonvoter() {
		if err := n.await(ctx, func() raft.Future { return n.raft.VerifyLeader() }, nil); err != nil {
			return n.translateError("read", err)
		}
		if !n.hasNonvoter() {
			return nil
		}
	}
	return n.confirmCommitted(ctx, "read")
}

func (n *Node) hasNonvoter() bool {
	return slices.ContainsFunc(n.configuration().Servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter })
}

// WaitCaughtUp waits until the leader has applied all entries committed in earlier terms. Before that, its state may be
// stale. It commits at most one barrier per term and changes no state. Errors are as for Apply.
func (n *Node) WaitCaughtUp(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	if !n.IsLeader() {
		return n.translateError("settle", raft.ErrNotLeader)
	}
	_, err := n.termBarrier(ctx, term)
	return err
}

// termBarrier returns the index of a barrier applied in term, committing a barrier if necessary.
func (n *Node) termBarrier(ctx context.Context, term uint64) (uint64, error) {
	if index, ok := n.lastBarrier(term); ok {
		return index, nil
	}
	if err := n.Barrier(ctx); err != nil {
		return 0, err
	}
	if index, ok := n.lastBarrier(term); ok {
		return index, nil
	}
	return 0, n.translateError("read", raft.ErrNotLeader)
}

func (n *Node) lastBarrier(term uint64) (uint64, bool) {
	n.barrierMu.Lock()
	defer n.barrierMu.Unlock()
	return n.barrier.index, n.barrier.term == term && term > 0
}

// lastCommand returns the index of the last command in (barrier, index], or 0 if there is none. Only commands reach the
// state machine, so other entry types cannot be waited for. On a busy cluster the scan stops at the first entry.
func (n *Node) lastCommand(barrier, index uint64) (uint64, error) {
	for i := index; i > barrier; i-- {
		var entry raft.Log
		switch err := n.logs.GetLog(i, &entry); {
		case errors.Is(err, raft.ErrLogNotFound):
			// The entry was compacted into a snapshot, so it has been applied.
			return 0, nil
		case err != nil:
			return 0, n.translateError("read", fmt.Errorf("log entry %d: %w", i, err)) // shutdown or disk failure
		case entry.Type == raft.LogCommand:
			return i, nil
		}
	}
	return 0, nil
}

// timeoutOf returns how long Raft's main loop may take to accept a request.
func timeoutOf(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		// Raft treats 0 as no timeout.
		return max(time.Until(deadline), time.Nanosecond)
	}
	return enqueueTimeout
}

// propose is like await, for requests that append to the log. It blocks during a leadership transfer.
func (n *Node) propose(ctx context.Context, start func() raft.Future) error {
	if err := n.gate.enter(ctx, n.closing); err != nil {
		return notStartedError{err}
	}
	return n.await(ctx, start, n.gate.leave)
}

// await starts a request and waits for its result, the end of ctx, or Close. Raft futures cannot be canceled, so a
// goroutine waits for the future, which resolves at the latest on leadership loss or shutdown. onDone, if not nil, is
// called when the future resolves or the request is not started.
func (n *Node) await(ctx context.Context, start func() raft.Future, onDone func()) error {
	if onDone == nil {
		onDone = func() {}
	}
	if err := ctx.Err(); err != nil {
		onDone()
		return notStartedError{err}
	}
	select {
	case <-n.closing:
		onDone()
		return notStartedError{raft.ErrRaftShutdown}
	default:
	}
	done := make(chan error, 1)
	go func() {
		err := start().Error()
		onDone()
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-n.closing:
		return raft.ErrLeadershipLost
	}
}

// notStartedError wraps an error that occurred before the request was submitted to Raft.
type notStartedError struct{ error }

func (e notStartedError) Unwrap() error { return e.error }

// translateError maps a Raft error to a fleet error and adds the current leader where relevant.
func (n *Node) translateError(op string, err error) error {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s: %w: %w", op, fleet.ErrTimeout, err)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%s: %w", op, err)
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fmt.Errorf("%s: %w: %w: member %s is not the leader, %s", op, fleet.ErrUnavailable, fleet.ErrNotLeader,
			n.member, n.leaderHint())
	case errors.Is(err, raft.ErrRaftShutdown):
		return fmt.Errorf("%s: %w", op, errClosed)
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%s: %w: member %s is overloaded: try again later", op, fleet.ErrUnavailable, n.member)
	case errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrAbortedByRestore):
		return fmt.Errorf("%s: %w: member %s lost leadership, %s", op, fleet.ErrUnavailable, n.member, n.leaderHint())
	}
	return fmt.Errorf("%s: %w: %w", op, fleet.ErrUnavailable, err)
}

// translateWriteError is like translateError, for log writes. It adds ErrOutcomeUnknown if the write may have taken
// effect.
func (n *Node) translateWriteError(op string, err error) error {
	for _, definite := range []error{raft.ErrNotLeader, raft.ErrLeadershipTransferInProgress, raft.ErrEnqueueTimeout} {
		if errors.Is(err, definite) {
			return n.translateError(op, err)
		}
	}
	if errors.As(err, new(notStartedError)) {
		if errors.Is(err, raft.ErrRaftShutdown) {
			return fmt.Errorf("%w (%w)", n.translateError(op, err), fleet.ErrNotLeader)
		}
		return n.translateError(op, err)
	}
	return fmt.Errorf("%w (%w: check the current state before retrying)", n.translateError(op, err), ErrOutcomeUnknown)
}

func (n *Node) leaderHint() string {
	if id, addr, ok := n.Leader(); ok && id != n.member {
		return fmt.Sprintf("the leader is %s at %s", id, addr)
	}
	return "no leader is known: an election is in progress or a majority of the members is unreachable"
}
