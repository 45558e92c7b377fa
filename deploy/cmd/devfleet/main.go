// Command devfleet runs a complete fleet on one machine and runs a demo against it. See package devfleet.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal terminates this process immediately, and the kernel then kills its children.
	context.AfterFunc(ctx, stop)
	err := newRootCommand().ExecuteContext(ctx)
	switch {
	case err == nil:
	case devfleet.Interrupted(err):
		os.Exit(fleet.ExitInterrupted)
	case errors.Is(err, devfleet.ErrDemoFailed):
		os.Exit(fleet.ExitFailure) // the failed step has already been printed
	default:
		fmt.Fprintln(os.Stderr, "devfleet:", err)
		os.Exit(fleet.KindOf(err).Exit)
	}
}
