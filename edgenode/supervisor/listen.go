package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// listen returns the sockets that workers inherit, binding those that systemd did not pass in. If an orphaned worker is
// still draining on a port, listen waits up to the drain timeout.
func listen(ctx context.Context, s config.Config, worker string) ([]handoff.Socket, error) {
	wanted := []struct{ name, field, address string }{
		{handoff.HTTPS, "https_listen", s.HTTPSListen}, {handoff.HTTP, "http_listen", s.HTTPListen},
	}
	if s.AdminListen != config.AdminOff {
		wanted = append(wanted, struct{ name, field, address string }{handoff.Admin, "admin_listen", s.AdminListen})
	}
	isWorker := func(binary string) bool {
		return binary == worker || strings.HasPrefix(binary, s.ReleasesDir()+string(filepath.Separator))
	}
	activated := activatedSockets()
	var sockets []handoff.Socket
	deadline := time.Now().Add(s.DrainTimeout)
	for _, w := range wanted {
		f, err := activated[w.name], error(nil)
		if f == nil {
			f, err = bind(ctx, w.field, w.address, isWorker, deadline)
		}
		if err != nil {
			closeSockets(sockets)
			return nil, err
		}
		sockets = append(sockets, handoff.Socket{Name: w.name, File: f})
	}
	return sockets, nil
}

func closeSockets(sockets []handoff.Socket) {
	for _, s := range sockets {
		_ = s.File.Close()
	}
}

// maxUnknownHolderRetries limits bind retries when the process that uses the port cannot be identified, as happens when
// a worker exits during the lookup.
const maxUnknownHolderRetries = 10

func bind(
	ctx context.Context, field, address string, isWorker func(binary string) bool, deadline time.Time,
) (*os.File, error) {
	for unknown := 0; ; {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		if err == nil {
			return socketFile(l)
		}
		switch {
		case errors.Is(err, syscall.EACCES):
			return nil, fleet.NewError(fleet.ErrDenied, field,
				"%s: permission denied to listen on %s: ports below 1024 require CAP_NET_BIND_SERVICE (systemd: "+
					"AmbientCapabilities=CAP_NET_BIND_SERVICE) or root", field, address)
		case !errors.Is(err, syscall.EADDRINUSE):
			return nil, fleet.Invalid(field, "%s: cannot listen on %s: %v", field, address, err)
		}
		pid, binary := portHolder(address)
		wait := isWorker(binary) && time.Now().Before(deadline)
		if pid == 0 || binary == unknownBinary {
			unknown++
			wait = unknown <= maxUnknownHolderRetries
		}
		if wait {
			if !retry.Sleep(ctx, 100*time.Millisecond) {
				return nil, ctx.Err()
			}
			continue
		}
		by := "by another process"
		if pid != 0 {
			by = fmt.Sprintf("by process %d (%s)", pid, binary)
		}
		return nil, fleet.NewError(fleet.ErrConflict, field, "%s: %s is in use %s: stop it, or choose another address",
			field, address, by)
	}
}

func socketFile(l net.Listener) (*os.File, error) {
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		return nil, errors.Join(fmt.Errorf("listener is a %T", l), l.Close())
	}
	f, err := tcp.File()
	return f, errors.Join(err, l.Close())
}

const unknownBinary = "unknown binary"

// portHolder searches /proc for the process that listens on address. It returns pid 0 if the process is not visible.
func portHolder(address string) (pid int, binary string) {
	host, port, err := net.SplitHostPort(address)
	number, perr := strconv.ParseUint(port, 10, 16)
	if err != nil || perr != nil {
		return 0, ""
	}
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, ""
	}
	sockets := conflictingSockets(proc, host, number)
	processes, _ := proc.AllProcs() // none are visible on error
	for _, p := range processes {
		targets, _ := p.FileDescriptorTargets() // fails for the processes of other users
		if !slices.ContainsFunc(targets, func(t string) bool { return slices.Contains(sockets, t) }) {
			continue
		}
		binary, _ = p.Executable() // empty on error
		return p.PID, cmp.Or(binary, unknownBinary)
	}
	return 0, ""
}

// conflictingSockets returns the listening sockets that prevent binding host:port, in the form of file descriptor
// targets.
func conflictingSockets(proc procfs.FS, host string, port uint64) []string {
	const stateListen = 0x0a
	// A table is missing if its protocol is disabled.
	v4, _ := proc.NetTCP()  //nolint:staticcheck // netlink is faster, but this runs only to explain a port conflict
	v6, _ := proc.NetTCP6() //nolint:staticcheck // as above
	want := net.ParseIP(host)
	var out []string
	for _, s := range slices.Concat(v4, v6) {
		overlaps := want == nil || want.IsUnspecified() || s.LocalAddr.IsUnspecified() || s.LocalAddr.Equal(want)
		if s.St == stateListen && s.LocalPort == port && overlaps {
			out = append(out, fmt.Sprintf("socket:[%d]", s.Inode))
		}
	}
	return out
}
