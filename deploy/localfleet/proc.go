package localfleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/edgefleet/edgefleet/fleet"
)

// EnvID is the environment variable that marks every process of a fleet, including descendants.
const EnvID = "LOCALFLEET_ID"

func readStat(pid int) (procfs.ProcStat, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, err
	}
	return p.Stat()
}

// isDead reports whether the process has exited and only waits to be reaped.
func isDead(s procfs.ProcStat) bool { return s.State == "Z" || s.State == "X" }

// stillAlive reports whether the process is still running. It compares start times, because pids are reused.
func stillAlive(before procfs.ProcStat) bool {
	now, err := readStat(before.PID)
	return err == nil && now.Starttime == before.Starttime && !isDead(now)
}

// FindProcesses returns the live processes for which match returns true. Processes that exit meanwhile are skipped.
func FindProcesses(match func(procfs.Proc) bool) []procfs.ProcStat {
	all, _ := procfs.AllProcs() // without /proc, no process is visible
	var found []procfs.ProcStat
	for _, p := range all {
		if !match(p) {
			continue
		}
		if s, err := p.Stat(); err == nil && !isDead(s) {
			found = append(found, s)
		}
	}
	return found
}

func allProcesses() []procfs.ProcStat { return FindProcesses(func(procfs.Proc) bool { return true }) }

// Children returns the pids of the live direct children of the process.
func (p *Process) Children() []int {
	var pids []int
	for _, s := range allProcesses() {
		if s.PPID == p.PID() {
			pids = append(pids, s.PID)
		}
	}
	return pids
}

// descendants returns the live descendants of pid, parents before children.
func descendants(pid int) []procfs.ProcStat {
	children := map[int][]procfs.ProcStat{}
	for _, p := range allProcesses() {
		children[p.PPID] = append(children[p.PPID], p)
	}
	found := slices.Clone(children[pid])
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].PID]...)
	}
	return found
}

// signalAll sends sig, in order, to those of the processes that are still alive.
func signalAll(processes []procfs.ProcStat, sig syscall.Signal) error {
	for _, p := range processes {
		if !stillAlive(p) {
			continue
		}
		if err := syscall.Kill(p.PID, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("signal %s (pid %d): %w", p.Comm, p.PID, err)
		}
	}
	return nil
}

// marked returns the other live processes that have EnvID set to id.
func marked(id string) []procfs.ProcStat {
	return FindProcesses(func(p procfs.Proc) bool {
		env, err := p.Environ()
		return err == nil && id != "" && p.PID != os.Getpid() && slices.Contains(env, EnvID+"="+id)
	})
}

// CheckMarkedExited returns an error that lists the live processes that have EnvID set to id, if there are any.
func CheckMarkedExited(id string) error {
	var names []string
	for _, p := range marked(id) {
		names = append(names, fmt.Sprintf("%s (pid %d)", p.Comm, p.PID))
	}
	if len(names) == 0 {
		return nil
	}
	return fleet.NewError(fleet.ErrConflict, "process", "still running: %s", strings.Join(names, ", "))
}

// KillMarked kills the processes that have EnvID set to id and waits for them to exit.
func KillMarked(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return Poll(ctx, 20*time.Millisecond, func(context.Context) error {
		if err := CheckMarkedExited(id); err != nil {
			return errors.Join(err, signalAll(marked(id), syscall.SIGKILL))
		}
		return nil
	})
}

// CPUTimeOf returns the CPU time that a process has used, with a resolution of 10 ms.
func CPUTimeOf(pid int) (time.Duration, error) {
	s, err := readStat(pid)
	if err != nil {
		return 0, fmt.Errorf("read CPU time of process %d: %w", pid, err)
	}
	return time.Duration(s.CPUTime() * float64(time.Second)).Round(time.Millisecond), nil
}

// MemoryOf returns the resident memory of a process, in bytes.
func MemoryOf(pid int) (int64, error) {
	s, err := readStatus(pid)
	return int64(s.VmRSS), err
}

func readStatus(pid int) (s procfs.ProcStatus, err error) {
	p, err := procfs.NewProc(pid)
	if err == nil {
		s, err = p.NewStatus()
	}
	if err != nil {
		return s, fmt.Errorf("read status of process %d: %w", pid, err)
	}
	return s, nil
}
