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

// successionVariable has what a supervisor leaves to the one that takes its place in the same process.
const successionVariable = "EDGEFLEET_SUCCESSION"

// succession is what a supervisor leaves to the one of another release. Those that do not know a field pass it over.
type succession struct {
	// Release is whose supervisor it becomes; empty is the installed one.
	Release string `json:"release"`
	// Supervisor and Worker are the installed programs.
	Supervisor string `json:"supervisor"`
	Worker     string `json:"worker"`
	// Instance and Lives go on, as the machine does.
	Instance string `json:"instance,omitempty"`
	Lives    int    `json:"restarts,omitempty"`
	// Sockets are the descriptors of the listeners by name; Running is the worker that serves.
	Sockets map[string]int `json:"sockets,omitempty"`
	Running *running       `json:"running,omitempty"`
}

// running is a worker that serves while its supervisor is replaced.
type running struct {
	PID     int                `json:"pid"`
	Release string             `json:"release,omitempty"`
	Since   time.Time          `json:"since"`
	Line    handoff.Descriptor `json:"line"`
}

// inherit is what the supervisor before left, or what a new start begins with.
func inherit(o Options) (succession, error) {
	text, ok := os.LookupEnv(successionVariable)
	if !ok {
		self, err := os.Executable()
		if err != nil {
			return succession{}, fmt.Errorf("find own program: %w", err)
		}
		worker, err := workerPath(o.Settings, self)
		return succession{Supervisor: self, Worker: worker}, err
	}
	var s succession
	if err := errors.Join(os.Unsetenv(successionVariable), json.Unmarshal([]byte(text), &s)); err != nil {
		return s, fmt.Errorf("take over from the supervisor before: %w", err)
	}
	return s, nil
}

// openDisk opens the host's releases.
func (s succession) openDisk(dir string, log *slog.Logger) *releases.Disk {
	d := releases.Open(dir, log)
	if s.Running == nil && s.Release == "" { // no supervisor left its place to this one
		if err := d.Change(func(j releases.Journal) releases.Journal { return j.Restarted(time.Now()) }); err != nil {
			log.Error("journal of releases not written", "err", err)
		}
	}
	return d
}

// successor is the supervisor that the host's release has, if another one runs. One that ended before it had proved itself is not tried
// again.
func (s succession) successor(d *releases.Disk) (program string, ok bool) {
	j := d.Journal()
	if j.Release == s.Release || j.Tried == j.Release && j.Tried != "" {
		return "", false
	}
	if j.Release == "" {
		return s.Supervisor, true
	}
	program, err := d.Program(j.Release, releases.Supervisor)
	return program, err == nil
}

// succeed puts the supervisor of the host's release in the place of this one, if there is another: the process, the sockets and
// the worker stay. It returns if not; then SIGHUP is to be caught anew.
func (s succession) succeed(d *releases.Disk, args []string) error {
	program, ok := s.successor(d)
	if !ok {
		return nil
	}
	s.Release = d.Journal().Release
	if err := d.Change(func(j releases.Journal) releases.Journal { j.Tried = s.Release; return j }); err != nil {
		return err // it would be tried again and again
	}
	text, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("leave what the next supervisor needs: %w", err)
	}
	keep := make([]int, 0, len(s.Sockets)+1)
	for _, fd := range s.Sockets {
		keep = append(keep, fd)
	}
	if s.Running != nil {
		keep = append(keep, s.Running.Line.FD)
	}
	for _, fd := range keep {
		if err := inheritable(fd, true); err != nil {
			return err
		}
	}
	signal.Ignore(syscall.SIGHUP) // it would end the next program before that listens
	err = syscall.Exec(program, append([]string{filepath.Base(program)}, args...), append(os.Environ(), successionVariable+"="+string(text)))
	for _, fd := range keep {
		err = errors.Join(err, inheritable(fd, false))
	}
	err = errors.Join(err, d.Change(func(j releases.Journal) releases.Journal { j.FirstTry = false; return j })) // it did no harm
	return fmt.Errorf("start supervisor %s: %w", program, err)
}

// listeners are those that the supervisor before left, or else new ones.
func (s succession) listeners(ctx context.Context, o Options) ([]handoff.Socket, error) {
	if len(s.Sockets) == 0 {
		return listen(ctx, o.Settings, s.Worker)
	}
	var sockets []handoff.Socket
	for name, fd := range s.Sockets {
		if err := inheritable(fd, false); err != nil {
			return nil, err
		}
		sockets = append(sockets, handoff.Socket{Name: name, File: os.NewFile(uintptr(fd), name)})
	}
	return sockets, nil
}

// adopt goes on with the worker that the supervisor before left; nil if there is none, or if it cannot be reached.
func (s succession) adopt(heard *mailbox, log *slog.Logger) *process {
	if s.Running == nil {
		return nil
	}
	child, err := handoff.Adopt(s.Running.Line)
	var worker *os.Process
	if err == nil {
		worker, err = os.FindProcess(s.Running.PID)
	}
	if err != nil {
		log.Error("the worker that runs is not taken over: it ends, and another one starts", "err", err)
		return nil
	}
	p := newProcess(worker, child, log.With("release", s.Running.Release))
	p.release, p.since = s.Running.Release, s.Running.Since
	go p.follow(heard)
	return p
}

// inheritable says whether a descriptor outlives the program.
func inheritable(fd int, yes bool) error {
	flags := syscall.FD_CLOEXEC
	if yes {
		flags = 0
	}
	if _, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_SETFD, uintptr(flags)); errno != 0 {
		return fmt.Errorf("pass on descriptor %d: %w", fd, errno)
	}
	return nil
}

// provenAfter is for how long a supervisor has to run before it may be started again.
const provenAfter = time.Minute

// prove has the journal trust this supervisor: after a while, or when it is asked to end.
func prove(ctx context.Context, w *workers) {
	pause(ctx, provenAfter)
	w.note(func(j releases.Journal) releases.Journal {
		if j.Tried == w.succession.Release {
			j.Tried, j.FirstTry = "", j.FirstTry && j.Release != j.Tried
		}
		return j
	})
}
