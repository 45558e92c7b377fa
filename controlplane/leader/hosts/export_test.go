package hosts

import (
	"context"
	"net/netip"
	"time"
)

// Steps exposes the loop's step function to benchmarks.
func Steps(l *Loop) func(context.Context) (time.Time, error) { return newRun(l).step }

// TryEdges exposes tryEdges to tests.
func TryEdges(edges []netip.Addr, try func(netip.Addr) error) error { return tryEdges(edges, try) }
