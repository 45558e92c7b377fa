// Command loadtest runs load scenarios against the real binaries and checks the results against bounds.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/edgefleet/edgefleet/observability/program"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal terminates this process immediately, and the kernel then kills its children.
	context.AfterFunc(ctx, stop)
	os.Exit(program.Execute(ctx, newRootCommand()))
}
