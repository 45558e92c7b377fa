package handoff

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// sendTimeout limits the time to write a control message.
const sendTimeout = 5 * time.Second

// controlConn is one end of the control connection. send is safe for concurrent use, and a single goroutine reads
// lines.
type controlConn struct {
	net.Conn
	lines *bufio.Scanner

	mu sync.Mutex
}

func newControlConn(c net.Conn) *controlConn {
	l := &controlConn{Conn: c, lines: bufio.NewScanner(c)}
	l.lines.Buffer(nil, maxMessageBytes)
	return l
}

// socketPair creates the supervisor's connection and the file to pass to the worker.
func socketPair() (parentEnd net.Conn, childEnd *os.File, err error) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create control connection: %w", err)
	}
	parentFile, childEnd := os.NewFile(uintptr(fds[0]), "worker"), os.NewFile(uintptr(fds[1]), "supervisor")
	parentEnd, err = net.FileConn(parentFile)
	if err = errors.Join(err, parentFile.Close()); err != nil {
		return nil, nil, fmt.Errorf("create control connection: %w", errors.Join(err, childEnd.Close()))
	}
	return parentEnd, childEnd, nil
}

func (l *controlConn) send(v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode control message: %w", err)
	}
	if len(b) >= maxMessageBytes {
		return fleet.NewError(fleet.ErrTooLarge, "control", "control message of %d bytes; the limit is %d", len(b),
			maxMessageBytes)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return fmt.Errorf("send control message: %w", err)
	}
	if _, err := l.Write(append(b, '\n')); err != nil {
		return fmt.Errorf("send control message: %w", err)
	}
	return nil
}

// gatedListener blocks Accept until open is closed. Until then connections queue in the kernel, where another worker
// can accept them.
type gatedListener struct {
	net.Listener
	open   <-chan struct{}
	closed chan struct{}
	once   sync.Once
}

// Accept implements net.Listener.
func (g *gatedListener) Accept() (net.Conn, error) {
	select {
	case <-g.open:
		return g.Listener.Accept()
	case <-g.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (g *gatedListener) Close() error {
	g.once.Do(func() { close(g.closed) })
	return g.Listener.Close()
}
