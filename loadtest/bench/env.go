// Package bench holds what the load scenarios share: run options, closed-loop load with latency samples, metrics and
// profiles, seeded state and simulated nodes. Package localfleet runs the processes.
package bench

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
)

// Options configures a scenario run.
type Options struct {
	// Fleet configures the working directory and the binaries.
	Fleet localfleet.Options
	// Baseline is an optional directory with the binaries of another commit. The overload scenario measures them for
	// comparison.
	Baseline string
	// Short selects shorter loads, fewer rounds and a smaller state.
	Short bool
	// Smoke selects the minimum size. It verifies that the scenario works, but the results are not meaningful.
	Smoke bool
	// Nodes is the number of simulated nodes in the swarm scenario. 0 selects the default.
	Nodes int
	// Upgrades is the number of upgrades in each part of the upgrade scenario. 0 selects the default.
	Upgrades int
	// Only names the parts to run; empty means all.
	Only []string
	// Profile is a directory for CPU profiles of members and nodes under load. If empty, no profiles are taken.
	Profile string
	// Progress receives progress messages.
	Progress io.Writer
}

// Env is the environment of one run. The caller must close it.
type Env struct {
	Options
	*localfleet.Env
	start time.Time
}

// Open creates the working directory and returns the environment.
func Open(o Options) (*Env, error) {
	if o.Progress == nil {
		o.Progress = io.Discard
	}
	env, err := localfleet.Open(o.Fleet)
	if err != nil {
		return nil, err
	}
	return &Env{Options: o, Env: env, start: time.Now()}, nil
}

// Logf prints a progress message.
func (e *Env) Logf(format string, args ...any) {
	_, _ = fmt.Fprintf(e.Progress, "%6.1fs  %s\n", time.Since(e.start).Seconds(), fmt.Sprintf(format, args...))
}

// Wants reports whether the part was selected.
func (e *Env) Wants(part string) bool { return len(e.Only) == 0 || slices.Contains(e.Only, part) }

// Pick returns the value for the run's size: full, short or smoke.
func Pick[T any](e *Env, full, short, smoke T) T {
	switch {
	case e.Smoke:
		return smoke
	case e.Short:
		return short
	}
	return full
}

// Version runs a program with args and returns the first line of its output.
func (e *Env) Version(ctx context.Context, path string, args ...string) (string, error) {
	out, err := e.RunTool(ctx, filepath.Base(path)+"-version", path, args...)
	if err != nil {
		return "", err
	}
	line, _, _ := strings.Cut(string(out), "\n")
	return strings.TrimSpace(line), nil
}
