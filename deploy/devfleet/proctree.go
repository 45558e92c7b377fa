package devfleet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// envID is the environment variable that marks every process of a fleet, including descendants.
const envID = "DEVFLEET_ID"

// procID identifies a process by pid and start time, because pids are reused.
type procID struct {
	pid   int
	start string
}

type procStat struct {
	procID
	state  byte
	parent int
	comm   string
}

// readStat parses /proc/<pid>/stat (see proc(5)). The command may contain spaces and parentheses, so fields are counted
// from the last ')'.
func readStat(pid int) (procStat, bool) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return procStat{}, false
	}
	open, end := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
	if open < 0 || end < open {
		return procStat{}, false
	}
	f := strings.Fields(string(b[end+1:]))
	if len(f) < 20 {
		return procStat{}, false
	}
	parent, err := strconv.Atoi(f[1])
	if err != nil {
		return procStat{}, false
	}
	return procStat{procID{pid, f[19]}, f[0][0], parent, string(b[open+1 : end])}, true
}

// alive reports whether the process exists and is not a zombie.
func (p procID) alive() bool {
	s, ok := readStat(p.pid)
	return ok && s.start == p.start && s.state != 'Z' && s.state != 'X'
}

func processes() []procStat {
	dirs, _ := filepath.Glob("/proc/[0-9]*") // the pattern is constant and valid
	ps := make([]procStat, 0, len(dirs))
	for _, d := range dirs {
		pid, err := strconv.Atoi(filepath.Base(d))
		if err != nil {
			continue
		}
		if s, ok := readStat(pid); ok {
			ps = append(ps, s)
		}
	}
	return ps
}

// descendants returns the live descendants of pid, parents before children.
func descendants(pid int) []procID {
	children := map[int][]procStat{}
	for _, p := range processes() {
		children[p.parent] = append(children[p.parent], p)
	}
	var found []procID
	for queue := []int{pid}; len(queue) > 0; queue = queue[1:] {
		for _, c := range children[queue[0]] {
			if c.state != 'Z' {
				found = append(found, c.procID)
			}
			queue = append(queue, c.pid)
		}
	}
	return found
}

// markedProcesses returns the live processes whose environment contains the fleet's ID.
func markedProcesses(id string) []procStat {
	if id == "" {
		return nil
	}
	var found []procStat
	for _, p := range processes() {
		env, err := os.ReadFile("/proc/" + strconv.Itoa(p.pid) + "/environ")
		if err != nil || p.state == 'Z' || p.pid == os.Getpid() {
			continue
		}
		for kv := range bytes.SplitSeq(env, []byte{0}) {
			if string(kv) == envID+"="+id {
				found = append(found, p)
			}
		}
	}
	return found
}

// killMarked kills the processes marked with id and waits for them to exit.
func killMarked(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return poll(ctx, 20*time.Millisecond, func(context.Context) error {
		remaining := markedProcesses(id)
		for _, p := range remaining {
			if err := syscall.Kill(p.pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("kill %s (pid %d): %w", p.comm, p.pid, err)
			}
		}
		return stillRunningError(remaining)
	})
}

func stillRunningError(remaining []procStat) error {
	if len(remaining) == 0 {
		return nil
	}
	names := make([]string, 0, len(remaining))
	for _, p := range remaining {
		names = append(names, fmt.Sprintf("%s (pid %d)", p.comm, p.pid))
	}
	return fleet.NewError(fleet.ErrConflict, "process", "still running: %s", strings.Join(names, ", "))
}

// fatalError wraps an error that makes poll return immediately.
type fatalError struct{ err error }

func (e *fatalError) Error() string { return e.err.Error() }
func (e *fatalError) Unwrap() error { return e.err }

// poll calls check until it returns nil or a fatalError. If ctx is done first, poll returns the last error from check.
func poll(ctx context.Context, interval time.Duration, check func(context.Context) error) error {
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
		if fatal, ok := errors.AsType[*fatalError](err); ok {
			return fatal.err
		}
		select {
		case <-ctx.Done():
			return last
		case <-tick.C:
		}
	}
}
