package supervisor

import (
	"context"
	"time"
)

// SleepUntil exports sleepUntil for tests.
func SleepUntil(ctx context.Context, now func() time.Time, at time.Time) bool {
	return sleepUntil(ctx, now, at)
}
