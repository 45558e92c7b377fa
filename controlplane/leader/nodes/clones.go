package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// A node counts as cloned when replaced instances have reappeared minReappearances times over at least
	// minCloneSpan. The count restarts if two reappearances are more than maxReappearanceGap apart. One or two
	// reappearances can be caused by late messages.
	minReappearances   = 4
	minCloneSpan       = 10 * time.Second
	maxReappearanceGap = time.Minute
	// maxInstances limits the instances that are tracked per node.
	maxInstances = 8
)

// cloneReason is the lock reason of a cloned node.
const cloneReason = "two machines are reporting with this identity"

// cloneDetector detects a node identity that is in use on two machines. Every supervisor start has a new instance ID,
// so an instance that keeps reporting after another has replaced it indicates a clone. The state is in memory, and a
// new leader starts from scratch.
type cloneDetector map[fleet.NodeID]*instanceHistory

type instanceHistory struct {
	// known lists the instances seen, most recent last.
	known []string
	// first and last are the times of the first and latest reappearance.
	first, last time.Time
	count       int
}

// observe records a report and returns true if the node is cloned.
func (t cloneDetector) observe(r fleet.Report, now time.Time) bool {
	if r.Instance == "" {
		return false
	}
	l := t[r.Node]
	if l == nil {
		l = &instanceHistory{}
		t[r.Node] = l
	}
	at := slices.Index(l.known, r.Instance)
	if at >= 0 && at == len(l.known)-1 {
		return false
	}
	if at < 0 {
		l.known = append(l.known[max(0, len(l.known)-maxInstances+1):], r.Instance)
		return false
	}
	l.known = append(slices.Delete(l.known, at, at+1), r.Instance)
	if now.Sub(l.last) > maxReappearanceGap {
		l.first, l.count = now, 0
	}
	l.last = now
	l.count++
	return l.count >= minReappearances && now.Sub(l.first) >= minCloneSpan
}

// lockCloned locks cloned nodes. It is not an error if a node is already locked, revoked or unknown.
func (l *Loop) lockCloned(ctx context.Context, ids []fleet.NodeID) error {
	for _, id := range ids {
		_, err := l.o.Proposer.Propose(ctx, leader.Header("nodes", l.o.Now()), command.NodeLock{ID: id, Reason: cloneReason})
		switch {
		case err == nil:
			l.o.Logger.ErrorContext(ctx, "locked node: identity is in use on two machines", "node", string(id),
				"reason", cloneReason)
		case errors.Is(err, fleet.ErrConflict), errors.Is(err, fleet.ErrNotFound), errors.Is(err, fleet.ErrDenied):
			l.o.Logger.WarnContext(ctx, "failed to lock node", "node", string(id), "reason", cloneReason, "err", err)
		default:
			return fmt.Errorf("lock node %s: %w", id, err)
		}
	}
	return nil
}
