package handoff

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
)

// ProbeHost is the hostname that exists only on the Probe socket. ProbeResponse is the body that its origin returns.
const (
	ProbeHost     = "probe.edgefleet.invalid"
	ProbeResponse = "edgefleet probe"
)

// probeSocket creates the socket on which the supervisor probes a worker. It is in the abstract namespace, so it needs
// no cleanup.
func probeSocket() (address string, f *os.File, err error) {
	address = "@edgefleet-" + rand.Text()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: address, Net: "unix"})
	if err != nil {
		return "", nil, fmt.Errorf("create probe socket: %w", err)
	}
	f, err = l.File()
	return address, f, errors.Join(err, l.Close())
}

// Dial connects to the worker's Probe socket, which is served even before the worker accepts clients.
func (c *Child) Dial(ctx context.Context) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "unix", c.probe)
}

// parentOnly is a listener that accepts connections only from the parent process, as identified by SO_PEERCRED.
type parentOnly struct{ net.Listener }

// Accept implements net.Listener.
func (l parentOnly) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if err := checkPeerIsParent(c); err == nil {
			return loopbackConn{c}, nil
		}
		_ = c.Close() // reject without a response
	}
}

func checkPeerIsParent(c net.Conn) error {
	unix, ok := c.(*net.UnixConn)
	if !ok {
		return fleet.Invalid("probe", "unexpected connection type %T", c)
	}
	raw, err := unix.SyscallConn()
	if err != nil {
		return err
	}
	var peer *syscall.Ucred
	var credErr error
	err = raw.Control(func(fd uintptr) {
		peer, credErr = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	})
	if err = errors.Join(err, credErr); err != nil {
		return err
	}
	if int(peer.Pid) != os.Getppid() {
		return fleet.NewError(fleet.ErrDenied, "probe", "process %d is not the supervisor", peer.Pid)
	}
	return nil
}

// loopbackConn reports a loopback TCP peer address, because the proxy expects clients to have an IP address.
type loopbackConn struct{ net.Conn }

// RemoteAddr implements net.Conn.
func (loopbackConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }

// Descriptor identifies a running worker to a supervisor that did not start it.
type Descriptor struct {
	// FD is the supervisor's end of the control connection. Probe is the address of the worker's Probe socket.
	FD    int    `json:"fd"`
	Probe string `json:"probe"`
}

// Descriptor returns the descriptor that the next supervisor needs to adopt the worker after exec.
func (c *Child) Descriptor() (Descriptor, error) {
	d := Descriptor{Probe: c.probe}
	unix, ok := c.control.Conn.(*net.UnixConn)
	if !ok {
		return d, fleet.Invalid("control", "unexpected control connection type %T", c.control.Conn)
	}
	raw, err := unix.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { d.FD = int(fd) })
	}
	return d, err
}

// Adopt takes over a worker that the previous supervisor started in this process.
func Adopt(d Descriptor) (*Child, error) {
	f := inherited(uintptr(d.FD), "worker")
	conn, err := net.FileConn(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("adopt control connection: %w", err)
	}
	c := &Child{control: newControlConn(conn), messages: make(chan Message), probe: d.Probe}
	go readMessages(c.control, c.messages)
	return c, nil
}

// Ping returns an error if no worker responds to HTTP at address. An address without a host refers to the local
// machine. The request uses no hostname or TLS, so it is not counted as traffic.
func Ping(ctx context.Context, address string) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\n\r\n"); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, make([]byte, len("HTTP/1.")))
	return err
}
