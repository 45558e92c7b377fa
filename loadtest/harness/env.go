// Package harness provides the infrastructure shared by load scenarios: child processes, a working directory, loopback
// addresses, closed-loop load generation with latency samples, and clusters of members and nodes.
//
// Child processes never outlive this process, even after a signal or panic. The working directory is removed on Close
// unless Options.Keep is set.
package harness

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Options configures a scenario run.
type Options struct {
	// Dir is the parent of the run's working directory. The default is the system's temporary directory.
	Dir string
	// Binaries is the directory of the Edgefleet binaries. The default is the directory of this executable.
	Binaries string
	// Baseline is a directory with the binaries of another commit, which overload measures for comparison; optional.
	Baseline string
	// Short selects shorter loads, fewer rounds and a smaller state.
	Short bool
	// Smoke selects the minimum size. It verifies that the scenario works, but the results are not meaningful.
	Smoke bool
	// Nodes is the number of simulated nodes for swarm. 0 selects the default.
	Nodes int
	// Upgrades is the number of upgrades in each part of upgrade. 0 selects the default.
	Upgrades int
	// Only names the parts to run; empty means all.
	Only []string
	// Keep retains the working directory after the run.
	Keep bool
	// Profile is a directory for CPU profiles of members and nodes under load. If empty, no profiles are taken.
	Profile string
	// Progress receives progress messages.
	Progress io.Writer
}

// Env is the environment of one run.
type Env struct {
	Options
	processes *processes
	start     time.Time
	closeOnce sync.Once

	mu    sync.Mutex
	hosts int
	base  string
	// memory lists the directories created by MemoryDir.
	memory []string
}

// Open creates the working directory and returns the environment.
func Open(o Options) (*Env, error) {
	if o.Binaries == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("locate executable: %w", err)
		}
		o.Binaries = filepath.Dir(self)
	}
	if o.Progress == nil {
		o.Progress = io.Discard
	}
	dir, err := os.MkdirTemp(o.Dir, "edgefleet-loadtest-")
	if err != nil {
		return nil, fleet.Invalid("dir", "cannot create data directory: %v: choose another --dir", err)
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, fmt.Errorf("resolve data directory: %w", err)
	}
	o.Dir = dir
	return &Env{Options: o, processes: newProcesses(), start: time.Now()}, nil
}

// Close kills all processes and removes the working directory.
func (e *Env) Close() (err error) {
	e.closeOnce.Do(func() {
		e.processes.killAll()
		if !e.Keep {
			for _, dir := range append(e.memory, e.Dir) {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}
	})
	return err
}

// MemoryDir creates a directory on tmpfs. It is used for data that a real fleet would spread over many disks.
func (e *Env) MemoryDir() (string, error) {
	dir, err := os.MkdirTemp("/dev/shm", "edgefleet-loadtest-")
	if err != nil {
		return "", fmt.Errorf("create tmpfs directory: %w", err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.memory = append(e.memory, dir)
	return dir, nil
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

// Binary returns the path of an Edgefleet binary.
func (e *Env) Binary(name string) (string, error) {
	path := filepath.Join(e.Binaries, name)
	if _, err := os.Stat(path); err != nil {
		return "", fleet.NewError(fleet.ErrNotFound, "binaries", "%s not found: run 'make load' or 'make build', or set --binaries", path)
	}
	return path, nil
}

// AllocateIP returns an unused loopback address 127.x.y.z, with random x and y.
func (e *Env) AllocateIP() (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for range 100 {
		if e.base == "" {
			var b [2]byte
			if _, err := rand.Read(b[:]); err != nil {
				return "", fmt.Errorf("choose loopback address: %w", err)
			}
			e.base, e.hosts = fmt.Sprintf("127.%d.%d.", 64+b[0]%128, b[1]), 0
		}
		e.hosts++
		if e.hosts > 250 {
			e.base = ""
			continue
		}
		ip := e.base + fmt.Sprint(e.hosts)
		// Probe the member API port to detect another test on this address.
		ln, err := net.Listen("tcp", net.JoinHostPort(ip, "8440"))
		if errors.Is(err, syscall.EADDRINUSE) {
			e.base = ""
			continue
		}
		if err != nil {
			return "", fmt.Errorf("use loopback address %s: %w", ip, err)
		}
		return ip, ln.Close()
	}
	return "", fleet.NewError(fleet.ErrConflict, "address", "no free loopback address found after 100 attempts")
}

// Until calls try every interval until it succeeds. On timeout it returns the last error; if ctx is canceled, it
// returns context.Canceled.
func Until(ctx context.Context, timeout, interval time.Duration, try func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), context.Canceled) {
				return context.Canceled
			}
			return fmt.Errorf("%w: after %s: %w", fleet.ErrTimeout, timeout, err)
		case <-tick.C:
		}
	}
}

// write writes a file with mode 0600, creating parent directories as needed.
func write(path string, b []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return os.WriteFile(path, b, 0o600)
}

// WriteFile writes a file under the working directory and returns its path.
func (e *Env) WriteFile(name string, b []byte) (string, error) {
	path := filepath.Join(e.Dir, name)
	if err := write(path, b); err != nil {
		return "", fmt.Errorf("write %s: %w", name, err)
	}
	return path, nil
}

func trimmed(b []byte) string { return strings.TrimSpace(string(b)) }
