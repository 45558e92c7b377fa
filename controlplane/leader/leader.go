// Package leader holds the helpers that the leader's control loops share.
//
// Each loop lives in a subpackage and has a Run method. Run is started after a Raft barrier when the member gains
// leadership and is canceled when it loses leadership. Deadlines and progress are stored in the replicated state, so
// that the next leader can resume the work.
package leader

import (
	"context"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// Proposer commits a command and returns its result. If it returns fleet.ErrUnavailable, leadership or quorum was lost
// and the command may or may not have been applied.
type Proposer interface {
	Propose(ctx context.Context, h command.Header, b command.Body) (any, error)
}

// Header returns the header for a command proposed by the named loop.
func Header(loop string, now time.Time) command.Header {
	return command.Header{Time: now, Actor: fleet.Actor{Name: "leader/" + loop, Party: fleet.Vendor}}
}

// Reconcile calls step repeatedly until ctx is canceled or step fails. Each step returns the time until its next work
// is due. Reconcile waits for that time or for a change signaled through watch, whichever comes first, and then for
// pause. It calls watch before each step so that no change is missed.
func Reconcile(
	ctx context.Context, pause time.Duration, watch func() (changed func(context.Context) error),
	step func(context.Context) (time.Duration, error),
) error {
	for {
		changed := watch()
		wait, err := step(ctx)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		until, stop := context.WithTimeout(ctx, wait)
		_ = changed(until) // a change and a timeout both start the next step
		stop()
		if !retry.Sleep(ctx, pause) {
			return nil
		}
	}
}

// Truncate shortens s to at most n bytes of valid UTF-8. It limits external text before that is stored in the state.
func Truncate(s string, n int) string { return strings.ToValidUTF8(s[:min(len(s), n)], "") }
