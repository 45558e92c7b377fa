package supervisor

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/fleet"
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

func bind(ctx context.Context, field, address string, isWorker func(binary string) bool, deadline time.Time) (*os.File, error) {
	for unknown := 0; ; {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		if err == nil {
			return socketFile(l)
		}
		switch {
		case errors.Is(err, syscall.EACCES):
			return nil, fleet.NewError(fleet.ErrDenied, field, "%s: permission denied to listen on %s: ports below 1024 require CAP_NET_BIND_SERVICE (systemd: "+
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
			select {
			case <-ctx.Done():
				return nil, ctx.Err()
			case <-time.After(100 * time.Millisecond):
			}
			continue
		}
		by := "by another process"
		if pid != 0 {
			by = fmt.Sprintf("by process %d (%s)", pid, binary)
		}
		return nil, fleet.NewError(fleet.ErrConflict, field, "%s: %s is in use %s: stop it, or choose another address", field, address, by)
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
	inodes := listeningInodes(host, uint16(number))
	links, err := filepath.Glob("/proc/[0-9]*/fd/*")
	if err != nil {
		return 0, ""
	}
	for _, link := range links {
		target, err := os.Readlink(link)
		if err != nil || !slices.Contains(inodes, target) {
			continue
		}
		dir := filepath.Dir(filepath.Dir(link))
		if pid, err = strconv.Atoi(filepath.Base(dir)); err != nil {
			continue
		}
		binary, err = os.Readlink(filepath.Join(dir, "exe"))
		if err != nil {
			binary = unknownBinary
		}
		return pid, binary
	}
	return 0, ""
}

// listeningInodes returns the listening sockets that conflict with host and port, in the form of /proc/<pid>/fd link
// targets.
func listeningInodes(host string, port uint16) []string {
	const stateListen = "0A"
	var out []string
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		b, err := os.ReadFile(table)
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(b)) {
			f := strings.Fields(line)
			if len(f) > 9 && f[3] == stateListen && conflicts(f[1], host, port) {
				out = append(out, "socket:["+f[9]+"]")
			}
		}
	}
	return out
}

// conflicts reports whether a local address in /proc/net/tcp, such as 0100007F:1F90, prevents binding host:port.
func conflicts(local, host string, port uint16) bool {
	a, p, _ := strings.Cut(local, ":")
	if n, err := strconv.ParseUint(p, 16, 16); err != nil || uint16(n) != port {
		return false
	}
	b, err := hex.DecodeString(a)
	if err != nil {
		return false
	}
	for i := 0; i+4 <= len(b); i += 4 { // each 32-bit word is in host byte order (little-endian)
		slices.Reverse(b[i : i+4])
	}
	bound, ok := netip.AddrFromSlice(b)
	want, err := netip.ParseAddr(host)
	return ok && (err != nil || want.IsUnspecified() || bound.IsUnspecified() || bound.Unmap() == want.Unmap())
}
