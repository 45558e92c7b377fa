// Package handoff passes listening sockets from the supervisor to its workers and implements the control connection
// between them, a socket pair that carries newline-delimited JSON.
//
// It defines the order of the inherited file descriptors, the environment variables that name them, and the control
// messages. The two sides may be from different releases, so each ignores messages and fields that it does not know.
// The supervisor leaves its own descriptors open, so connections queue in the kernel while no worker runs.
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

// Socket names. A worker accepts on the first three only after ActionServe. It serves the supervisor on Probe from the
// start.
const (
	HTTPS = "https"
	HTTP  = "http"
	Admin = "admin"
	Probe = "probe"
)

// socketsEnv lists the socket names in descriptor order, starting at firstFD. The control connection is the next
// descriptor.
const (
	socketsEnv = "EDGEFLEET_SOCKETS"
	firstFD    = 3
)

// instanceEnv passes the instance ID to the worker; see Worker.Instance.
const instanceEnv = "EDGEFLEET_INSTANCE"

// maxMessageBytes is the maximum size of a control message.
const maxMessageBytes = 1 << 20

// Socket is a named listener owned by the supervisor.
type Socket struct {
	Name string
	File *os.File
}

// FD returns the socket's file descriptor.
func (s Socket) FD() (fd int, err error) {
	// Avoid File.Fd, which sets blocking mode. Workers share the file description, and a running worker would hang in
	// accept.
	raw, err := s.File.SyscallConn()
	if err == nil {
		err = raw.Control(func(f uintptr) { fd = int(f) })
	}
	return fd, err
}

// Command is a message from the supervisor to a worker.
type Command struct {
	Action Action `json:"action,omitempty"`
	// Report is the supervisor's report for the control plane. It is sent whenever it changes.
	Report *fleet.SupervisorReport `json:"report,omitempty"`
}

// Action is the action that a Command requests.
type Action string

// Actions that a supervisor can request. A worker that has reported Ready waits for ActionServe.
const (
	// ActionServe starts accepting clients.
	ActionServe Action = "serve"
	// ActionPause stops state writes while another worker starts. The worker continues to serve and responds with
	// Paused.
	ActionPause Action = "hold"
	// ActionResume undoes ActionPause after the other worker failed to start.
	ActionResume Action = "resume"
	// ActionRetire hands over to the other worker. The worker stops reporting and accepting, drains and exits.
	ActionRetire Action = "retire"
)

// Message is a message from a worker to its supervisor.
type Message struct {
	// Ready reports that the worker has loaded its state and can accept clients.
	Ready bool `json:"ready,omitempty"`
	// Paused acknowledges ActionPause.
	Paused bool `json:"paused,omitempty"`
	// Relayed contains the latest assignment and incarnation from the control plane, if any. It is sent for every
	// member response, so the supervisor knows whether the worker can reach a member.
	Relayed *fleet.ManifestSet `json:"relayed,omitempty"`
}

// Child is the supervisor's handle for a started worker.
type Child struct {
	control  *controlConn
	messages chan Message
	// probe is the address of the worker's Probe socket.
	probe string
}

// Start starts cmd and passes it the sockets, the control connection and the supervisor's instance ID. The caller must
// drain Messages, wait for cmd and then call Close.
func Start(cmd *exec.Cmd, sockets []Socket, instance string) (*Child, error) {
	parentEnd, childEnd, err := socketPair()
	if err != nil {
		return nil, err
	}
	address, probe, err := probeSocket()
	if err != nil {
		return nil, errors.Join(err, parentEnd.Close(), childEnd.Close())
	}
	names := make([]string, 0, len(sockets)+1)
	for _, s := range sockets {
		names = append(names, s.Name)
		cmd.ExtraFiles = append(cmd.ExtraFiles, s.File)
	}
	names = append(names, Probe)
	cmd.ExtraFiles = append(cmd.ExtraFiles, probe, childEnd)
	if cmd.Env == nil {
		cmd.Env = os.Environ()
	}
	cmd.Env = append(cmd.Env, socketsEnv+"="+strings.Join(names, ","), instanceEnv+"="+instance)
	err = cmd.Start()
	for _, s := range sockets {
		fd, fdErr := s.FD()
		err = errors.Join(err, fdErr, syscall.SetNonblock(fd, true)) // os/exec set it to blocking mode
	}
	if err = errors.Join(err, childEnd.Close(), probe.Close()); err != nil {
		return nil, errors.Join(err, parentEnd.Close())
	}
	c := &Child{control: newControlConn(parentEnd), messages: make(chan Message), probe: address}
	go readMessages(c.control, c.messages)
	return c, nil
}

// Messages returns the worker's messages. The caller must read the channel until it is closed, when the worker exits.
func (c *Child) Messages() <-chan Message { return c.messages }

// Send sends a command to the worker.
func (c *Child) Send(o Command) error { return c.control.send(o) }

// Close closes the control connection, which makes a running worker drain and exit.
func (c *Child) Close() error { return c.control.Close() }

// Worker is the worker's side of the handoff.
type Worker struct {
	// Listeners are the inherited sockets by name. Except for Probe, they accept only after Ready has returned.
	Listeners map[string]net.Listener
	// Instance identifies this run of the supervisor. It also changes when the supervisor replaces the worker on
	// purpose, but not when it restarts a worker that crashed.
	Instance string

	control  *controlConn
	commands chan Command
	serve    chan struct{}
}

// Inherit takes over the descriptors that the supervisor passed. It returns fleet.ErrInvalid if the process was not
// started by a supervisor.
func Inherit() (*Worker, error) {
	names, ok := os.LookupEnv(socketsEnv)
	if !ok {
		return nil, fleet.Invalid("supervisor",
			"edgenode must be started by edgesupervisor, which passes it the listening sockets: run edgesupervisor")
	}
	w := &Worker{
		Listeners: map[string]net.Listener{}, Instance: os.Getenv(instanceEnv), commands: make(chan Command),
		serve: make(chan struct{}),
	}
	if err := errors.Join(os.Unsetenv(socketsEnv), os.Unsetenv(instanceEnv)); err != nil {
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
		w.Listeners[name] = &gatedListener{Listener: l, open: w.serve, closed: make(chan struct{})}
	}
	f := inherited(fd, "supervisor")
	conn, err := net.FileConn(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("inherit control connection: %w", err)
	}
	w.control = newControlConn(conn)
	return w, nil
}

// inherited returns fd as a file and sets close-on-exec, so child processes do not inherit it.
func inherited(fd uintptr, name string) *os.File {
	syscall.CloseOnExec(int(fd))
	return os.NewFile(fd, name)
}

// Ready notifies the supervisor that the worker has loaded its state and blocks until it may accept clients. It returns
// fleet.ErrUnavailable if the supervisor exits or rejects the worker. It must be called once.
func (w *Worker) Ready() error {
	if err := w.control.send(Message{Ready: true}); err != nil {
		return err
	}
	go readMessages(w.control, w.commands)
	for o := range w.commands {
		if o.Action == ActionServe {
			close(w.serve)
			return nil
		}
	}
	return fleet.NewError(fleet.ErrUnavailable, "supervisor", "the supervisor exited or rejected this worker")
}

// Commands returns the commands that arrive after Ready. The channel is closed when the supervisor exits.
func (w *Worker) Commands() <-chan Command { return w.commands }

// Send sends a message to the supervisor.
func (w *Worker) Send(msg Message) error { return w.control.send(msg) }

// readMessages forwards messages until the connection is closed. It skips messages that it cannot decode, which may
// come from another release.
func readMessages[T any](l *controlConn, to chan<- T) {
	defer close(to)
	for l.lines.Scan() {
		var v T
		if json.Unmarshal(l.lines.Bytes(), &v) == nil {
			to <- v
		}
	}
}
