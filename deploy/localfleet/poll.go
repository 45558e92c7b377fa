package localfleet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// permanentError wraps an error that ends polling.
type permanentError struct{ error }

// Permanent wraps err so that Poll and Until return it immediately.
func Permanent(err error) error { return permanentError{err} }

// Poll calls check until it returns nil or a Permanent error. If ctx is done first, Poll returns the last error from
// check.
func Poll(ctx context.Context, interval time.Duration, check func(context.Context) error) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var last error
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		// Prefer the previous error if this check was interrupted by ctx.
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if permanent, ok := errors.AsType[permanentError](err); ok {
			return permanent.error
		}
		select {
		case <-ctx.Done():
			return last
		case <-tick.C:
		}
	}
}

// Until is like Poll with a timeout, after which the error wraps fleet.ErrTimeout and the last error from check. If ctx
// is canceled, Until returns context.Canceled.
func Until(ctx context.Context, timeout, interval time.Duration, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := Poll(ctx, interval, check)
	switch {
	case err == nil || ctx.Err() == nil:
		return err
	case errors.Is(context.Cause(ctx), context.Canceled):
		return context.Canceled
	}
	return fmt.Errorf("%w: after %s: %w", fleet.ErrTimeout, timeout, err)
}
