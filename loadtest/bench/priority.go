package bench

import (
	"errors"
	"fmt"
	"os"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
)

// Prioritize approximates dedicated machines for the given processes by giving them real-time priority. The members,
// the CA and this process (which runs the customer DNS server and origin) then run only when a CPU is idle. The
// returned function restores normal priority for the members, the CA and this process.
//
// It requires CAP_SYS_NICE. Without that capability, Prioritize logs a warning and changes nothing.
func (e *Env) Prioritize(f *localfleet.Fleet, pids ...int) (restore func() error, err error) {
	background := []int{f.CA.PID()}
	for _, m := range f.Members.All {
		background = append(background, m.PID())
	}
	err = schedule(unix.SchedAttr{Policy: unix.SCHED_RR, Priority: 1}, pids...)
	if errors.Is(err, unix.EPERM) {
		e.Logf("cannot prioritize processes: run with CAP_SYS_NICE for meaningful results")
		return func() error { return nil }, nil
	}
	own := unix.SchedAttr{Policy: unix.SCHED_IDLE, Flags: unix.SCHED_FLAG_RESET_ON_FORK} // not inherited by later children
	err = errors.Join(err, schedule(unix.SchedAttr{Policy: unix.SCHED_IDLE}, background...), schedule(own, os.Getpid()))
	return func() error {
		return schedule(unix.SchedAttr{Policy: unix.SCHED_NORMAL}, append(background, os.Getpid())...)
	}, err
}

// schedule sets the scheduling attributes of all threads of the processes.
func schedule(attr unix.SchedAttr, pids ...int) error {
	for _, pid := range pids {
		for range 2 { // the second pass catches threads that inherited the old attributes
			threads, err := procfs.AllThreads(pid)
			if err != nil {
				return fmt.Errorf("list threads of process %d: %w", pid, err)
			}
			for _, t := range threads {
				if err := unix.SchedSetAttr(t.PID, &attr, 0); err != nil && !errors.Is(err, unix.ESRCH) {
					return fmt.Errorf("set scheduling policy of process %d: %w", pid, err)
				}
			}
		}
	}
	return nil
}
