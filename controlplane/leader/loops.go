package leader

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// loopRestartDelay is the delay before a leader loop is restarted.
const loopRestartDelay = time.Second

// Loops runs the loops of one term of leadership. A loop that returns, for example after a loss of quorum, is restarted
// until the term ends.
type Loops struct {
	Logger *slog.Logger

	loops []namedLoop
}

type namedLoop struct {
	name string
	run  func(context.Context) error
}

// Add adds a loop. It must be called before Run.
func (l *Loops) Add(name string, run func(context.Context) error) {
	l.loops = append(l.loops, namedLoop{name, run})
}

// Run runs the loops concurrently until ctx is done, and waits for them.
func (l *Loops) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for _, loop := range l.loops {
		wg.Go(func() { l.supervise(ctx, loop) })
	}
	wg.Wait()
}

func (l *Loops) supervise(ctx context.Context, loop namedLoop) {
	for ctx.Err() == nil {
		if err := loop.run(ctx); err != nil && ctx.Err() == nil {
			l.Logger.WarnContext(ctx, "leader loop failed, restarting", "loop", loop.name, "err", err)
		}
		retry.Sleep(ctx, loopRestartDelay)
	}
}
