package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/releases"
)

// reexecEnv is the environment variable that passes reexecState to the next supervisor binary.
const reexecEnv = "EDGEFLEET_REEXEC"

// reexecState is the state that a supervisor passes to the supervisor of another release across exec. Unknown fields
// are ignored for compatibility between releases.
type reexecState struct {
	// Release is the release of the new supervisor. Empty means the installed binary.
	Release string `json:"release"`
	// Supervisor and Worker are the paths of the installed binaries.
	Supervisor string `json:"supervisor"`
	Worker     string `json:"worker"`
	// Instance and Restarts are preserved, because the node does not restart.
	Instance string `json:"instance,omitempty"`
	Restarts int    `json:"replacements,omitempty"`
	// Sockets maps listener names to file descriptors. Running is the serving worker.
	Sockets map[string]int `json:"sockets,omitempty"`
	Running *runningWorker `json:"running,omitempty"`
}

// runningWorker is a worker that continues to serve while its supervisor re-executes.
type runningWorker struct {
	PID     int                `json:"pid"`
	Release string             `json:"release,omitempty"`
	Since   time.Time          `json:"since"`
	Control handoff.Descriptor `json:"control"`
}

// loadReexecState returns the state passed by the previous supervisor, or the initial state on a fresh start.
func loadReexecState(o Options) (reexecState, error) {
	text, ok := os.LookupEnv(reexecEnv)
	if !ok {
		self, err := os.Executable()
		if err != nil {
			return reexecState{}, fmt.Errorf("locate supervisor binary: %w", err)
		}
		worker, err := workerPath(o.Config, self)
		return reexecState{Supervisor: self, Worker: worker}, err
	}
	var s reexecState
	if err := errors.Join(os.Unsetenv(reexecEnv), json.Unmarshal([]byte(text), &s)); err != nil {
		return s, fmt.Errorf("decode state from previous supervisor: %w", err)
	}
	return s, nil
}

// openDisk opens the node's release store.
func (s reexecState) openDisk(dir string, log *slog.Logger) *releases.Disk {
	d := releases.Open(dir, log)
	if s.Running == nil && s.Release == "" { // a fresh start, not a re-exec
		if err := d.Update(func(j releases.Journal) releases.Journal { return j.AfterRestart(time.Now()) }); err != nil {
			log.Error("failed to write release journal", "err", err)
		}
	}
	return d
}

// nextSupervisor returns the supervisor binary of the node's release if it differs from the running binary. A
// supervisor that exited before it was marked stable is not tried again.
func (s reexecState) nextSupervisor(d *releases.Disk) (binary string, ok bool) {
	j := d.Journal()
	if j.Release == s.Release || j.Tried == j.Release && j.Tried != "" {
		return "", false
	}
	if j.Release == "" {
		return s.Supervisor, true
	}
	binary, err := d.Binary(j.Release, releases.Supervisor)
	return binary, err == nil
}

// reexec replaces this process image with the supervisor of the node's release, preserving the PID, the sockets and the
// worker. It returns only if there is no other supervisor or exec fails. The caller must then register for SIGHUP
// again.
func (s reexecState) reexec(d *releases.Disk, args []string) error {
	binary, ok := s.nextSupervisor(d)
	if !ok {
		return nil
	}
	s.Release = d.Journal().Release
	if err := d.Update(func(j releases.Journal) releases.Journal { j.Tried = s.Release; return j }); err != nil {
		return err // without this record, a crashing supervisor would be retried forever
	}
	text, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode state for next supervisor: %w", err)
	}
	fds := make([]int, 0, len(s.Sockets)+1)
	for _, fd := range s.Sockets {
		fds = append(fds, fd)
	}
	if s.Running != nil {
		fds = append(fds, s.Running.Control.FD)
	}
	for _, fd := range fds {
		if err := setInheritable(fd, true); err != nil {
			return err
		}
	}
	signal.Ignore(syscall.SIGHUP) // SIGHUP would kill the new binary before it installs its handler
	err = syscall.Exec(binary, append([]string{filepath.Base(binary)}, args...),
		append(os.Environ(), reexecEnv+"="+string(text)))
	for _, fd := range fds {
		err = errors.Join(err, setInheritable(fd, false))
	}
	// exec failed, so the new supervisor never ran and must not cause a rollback at the next start.
	err = errors.Join(err, d.Update(func(j releases.Journal) releases.Journal { j.FirstAttempt = false; return j }))
	return fmt.Errorf("start supervisor %s: %w", binary, err)
}

// listeners returns the sockets inherited from the previous supervisor, or binds new sockets.
func (s reexecState) listeners(ctx context.Context, o Options) ([]handoff.Socket, error) {
	if len(s.Sockets) == 0 {
		return listen(ctx, o.Config, s.Worker)
	}
	var sockets []handoff.Socket
	for name, fd := range s.Sockets {
		if err := setInheritable(fd, false); err != nil {
			return nil, err
		}
		sockets = append(sockets, handoff.Socket{Name: name, File: os.NewFile(uintptr(fd), name)})
	}
	return sockets, nil
}

// adopt takes over the previous supervisor's worker. It returns nil if there is none or it is unreachable.
func (s reexecState) adopt(inbox *mailbox, log *slog.Logger) *process {
	if s.Running == nil {
		return nil
	}
	child, err := handoff.Adopt(s.Running.Control)
	var worker *os.Process
	if err == nil {
		worker, err = os.FindProcess(s.Running.PID)
	}
	if err != nil {
		log.Error("failed to adopt running worker; starting a new worker", "err", err)
		return nil
	}
	p := newProcess(worker, child, log.With("release", s.Running.Release))
	p.release, p.since = s.Running.Release, s.Running.Since
	go p.monitor(inbox)
	return p
}

// setInheritable sets whether fd stays open across exec.
func setInheritable(fd int, inherit bool) error {
	flags := syscall.FD_CLOEXEC
	if inherit {
		flags = 0
	}
	if _, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_SETFD, uintptr(flags)); errno != 0 {
		return fmt.Errorf("set close-on-exec flag of descriptor %d: %w", fd, errno)
	}
	return nil
}

// stableAfter is how long a supervisor must run before it is considered safe to start again.
const stableAfter = time.Minute

// markStable records in the journal that this supervisor works, after stableAfter or on graceful shutdown.
func markStable(ctx context.Context, w *workerManager) {
	sleepJittered(ctx, stableAfter)
	w.updateJournal(func(j releases.Journal) releases.Journal {
		if j.Tried == w.reexecState.Release {
			j.Tried, j.FirstAttempt = "", j.FirstAttempt && j.Release != j.Tried
		}
		return j
	})
}
