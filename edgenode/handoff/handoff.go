// Package handoff passes listening sockets from the supervisor to the workers that it starts, and is the line between them:
// a socket pair on which each tells the other things, one JSON object a line.
//
// It owns the order of the file descriptors, the environment variables that name them, and the words of that line. Programs
// of different releases talk on it: what one does not know it passes over. The supervisor's own descriptors stay open, so
// that connections queue in the kernel while no worker runs.
package handoff

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
)

// The names of the sockets. Clients reach a worker on the first three only once it may serve; on Probe the supervisor does
// from the start.
const (
	HTTPS = "https"
	HTTP  = "http"
	Admin = "admin"
	Probe = "probe"
)

// variable lists the names of the sockets in the order of descriptors, the first of which is firstFD. The line follows.
const (
	variable = "EDGEFLEET_SOCKETS"
	firstFD  = 3
)

// instanceVariable names the supervisor's life.
const instanceVariable = "EDGEFLEET_INSTANCE"

// maxLine bounds what one side says at once, in bytes.
const maxLine = 1 << 20

// Socket is a named listener that the supervisor holds.
type Socket struct {
	Name string
	File *os.File
}

// FD is the socket's descriptor.
func (s Socket) FD() (fd int, err error) {
	// Not by File.Fd, which sets the description to blocking: workers share that, and one that runs already would hang in accept.
	raw, err := s.File.SyscallConn()
	if err == nil {
		err = raw.Control(func(f uintptr) { fd = int(f) })
	}
	return fd, err
}

// Order is what the supervisor tells a worker.
type Order struct {
	Do Do `json:"do,omitempty"`
	// Host is what the supervisor has to say to the control plane, each time that it changes.
	Host *fleet.SupervisorReport `json:"host,omitempty"`
}

// Do is what a worker is to do.
type Do string

// The orders. A worker that is ready waits for DoServe.
const (
	// DoServe: accept clients.
	DoServe Do = "serve"
	// DoHold: another worker starts beside this one. Go on serving, and leave the state on the disk as it is; answer Held.
	DoHold Do = "hold"
	// DoResume: the other one did not come up. All is as before DoHold.
	DoResume Do = "resume"
	// DoRetire: the other one takes over. Say no more to the control plane, accept nobody, drain and end.
	DoRetire Do = "retire"
)

// Word is what a worker tells its supervisor.
type Word struct {
	// Ready: the worker has loaded what it serves, and would accept clients.
	Ready bool `json:"ready,omitempty"`
	// Held answers DoHold.
	Held bool `json:"held,omitempty"`
	// Heard is what a member of the control plane said last of what is the supervisor's: the assignment and the incarnation, if there
	// are any. Each answer of a member is told, so that the supervisor knows whether the worker reaches one.
	Heard *fleet.ManifestSet `json:"last_manifests,omitempty"`
}

// Child is the supervisor's side of one started worker.
type Child struct {
	line  *line
	words chan Word
	// probe is the address of the worker's Probe socket.
	probe string
}

// Start starts cmd with the sockets, the line, and the name of the supervisor's life. The caller reads Words, waits for cmd
// and then calls Close.
func Start(cmd *exec.Cmd, sockets []Socket, instance string) (*Child, error) {
	own, theirs, err := pair()
	if err != nil {
		return nil, err
	}
	address, probe, err := probeSocket()
	if err != nil {
		return nil, errors.Join(err, own.Close(), theirs.Close())
	}
	names := make([]string, 0, len(sockets)+1)
	for _, s := range sockets {
		names = append(names, s.Name)
		cmd.ExtraFiles = append(cmd.ExtraFiles, s.File)
	}
	names = append(names, Probe)
	cmd.ExtraFiles = append(cmd.ExtraFiles, probe, theirs)
	if cmd.Env == nil {
		cmd.Env = os.Environ()
	}
	cmd.Env = append(cmd.Env, variable+"="+strings.Join(names, ","), instanceVariable+"="+instance)
	err = cmd.Start()
	for _, s := range sockets {
		fd, lost := s.FD()
		err = errors.Join(err, lost, syscall.SetNonblock(fd, true)) // os/exec has set it to blocking
	}
	if err = errors.Join(err, theirs.Close(), probe.Close()); err != nil {
		return nil, errors.Join(err, own.Close())
	}
	c := &Child{line: newLine(own), words: make(chan Word), probe: address}
	go read(c.line, c.words)
	return c, nil
}

// Words are what the worker says; the channel ends when the worker does, and must be read until then.
func (c *Child) Words() <-chan Word { return c.words }

// Tell gives the worker an order.
func (c *Child) Tell(o Order) error { return c.line.send(o) }

// Close ends the line; a worker that still runs drains and exits.
func (c *Child) Close() error { return c.line.Close() }

// Worker is the worker's side.
type Worker struct {
	// Listeners are the inherited sockets by name. All but Probe accept once Ready has returned.
	Listeners map[string]net.Listener
	// Instance names the supervisor's life.
	Instance string

	line   *line
	orders chan Order
	serve  chan struct{}
}

// Inherit takes over what the supervisor passed; ErrInvalid when this process was not started by one.
func Inherit() (*Worker, error) {
	names, ok := os.LookupEnv(variable)
	if !ok {
		return nil, fleet.Invalid("supervisor", "edgenode is started by edgesupervisor, which passes it its sockets: run edgesupervisor")
	}
	w := &Worker{Listeners: map[string]net.Listener{}, Instance: os.Getenv(instanceVariable), orders: make(chan Order), serve: make(chan struct{})}
	if err := errors.Join(os.Unsetenv(variable), os.Unsetenv(instanceVariable)); err != nil {
		return nil, fmt.Errorf("inherit sockets: %w", err)
	}
	fd := uintptr(firstFD)
	for name := range strings.SplitSeq(names, ",") {
		f := inherited(fd, name)
		fd++
		l, err := net.FileListener(f)
		if err = errors.Join(err, f.Close()); err != nil {
			return nil, fmt.Errorf("inherit socket %s: %w", name, err)
		}
		if name == Probe {
			w.Listeners[name] = parentOnly{l}
			continue
		}
		w.Listeners[name] = &gate{Listener: l, open: w.serve, closed: make(chan struct{})}
	}
	f := inherited(fd, "supervisor")
	conn, err := net.FileConn(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("inherit the line to the supervisor: %w", err)
	}
	w.line = newLine(conn)
	return w, nil
}

// inherited keeps the descriptor from the worker's own children.
func inherited(fd uintptr, name string) *os.File {
	syscall.CloseOnExec(int(fd))
	return os.NewFile(fd, name)
}

// Ready tells the supervisor that the worker has loaded what it serves, and returns when it may accept clients; ErrUnavailable
// if the supervisor is gone or does not want it. It is called once.
func (w *Worker) Ready() error {
	if err := w.line.send(Word{Ready: true}); err != nil {
		return err
	}
	go read(w.line, w.orders)
	for o := range w.orders {
		if o.Do == DoServe {
			close(w.serve)
			return nil
		}
	}
	return fleet.NewError(fleet.ErrUnavailable, "supervisor", "the supervisor is gone, or does not want this worker")
}

// Orders are what the supervisor says after Ready; the channel ends when the supervisor does.
func (w *Worker) Orders() <-chan Order { return w.orders }

// Tell tells the supervisor.
func (w *Worker) Tell(word Word) error { return w.line.send(word) }

// read passes on what the other side says until it is gone. What is not understood is of another release, and passed over.
func read[T any](l *line, to chan<- T) {
	defer close(to)
	for l.lines.Scan() {
		var v T
		if json.Unmarshal(l.lines.Bytes(), &v) == nil {
			to <- v
		}
	}
}
