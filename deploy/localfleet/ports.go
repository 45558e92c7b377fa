package localfleet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Processes of the same kind use the same ports and differ only in IP address.
const (
	// Members listen on these ports.
	PortAPI       = 8440
	PortRaft      = 8441
	PortNATS      = 8442
	PortNATSRoute = 8443

	// Nodes listen on these ports.
	PortHTTPS = 8443
	PortHTTP  = 8080

	// PortAdmin is used by members and nodes, and PortDNS by members and the customer DNS server.
	PortAdmin = 8444
	PortDNS   = 8053

	// The origin and the CA listen on these ports.
	PortOrigin         = 8090
	PortACME           = 14000
	PortACMEManagement = 15000
)

// HostPort joins an IP address and a port.
func HostPort(ip string, port int) string { return net.JoinHostPort(ip, strconv.Itoa(port)) }

// Listener is an address that a process will bind. Network is "tcp" or "udp".
type Listener struct{ Network, Address string }

// TCPListeners returns a Listener for each of the ports on ip.
func TCPListeners(ip string, ports ...int) []Listener {
	var ls []Listener
	for _, port := range ports {
		ls = append(ls, Listener{"tcp", HostPort(ip, port)})
	}
	return ls
}

// BusyAddresses tries to bind each address. It returns a description of each one that is in use, with its owner.
func BusyAddresses(ctx context.Context, ls []Listener) ([]string, error) {
	var busy []string
	for _, l := range ls {
		switch err := l.tryBind(ctx); {
		case errors.Is(err, syscall.EADDRINUSE):
			busy = append(busy, fmt.Sprintf("%s %s is in use%s", l.Network, l.Address, l.owner()))
		case err != nil:
			return nil, fmt.Errorf("bind %s %s: %w", l.Network, l.Address, err)
		}
	}
	return busy, nil
}

func (l Listener) tryBind(ctx context.Context) error {
	var lc net.ListenConfig
	if l.Network == "udp" {
		c, err := lc.ListenPacket(ctx, l.Network, l.Address)
		if err != nil {
			return err
		}
		return c.Close()
	}
	c, err := lc.Listen(ctx, l.Network, l.Address)
	if err != nil {
		return err
	}
	return c.Close()
}

// owner describes the process bound to the address or to the wildcard address. It returns "" if the process is not
// visible, for example because it belongs to another user.
func (l Listener) owner() string {
	want, err := netip.ParseAddrPort(l.Address)
	if err != nil {
		return ""
	}
	for _, s := range sockets(l.Network) {
		listening := s.St == unix.BPF_TCP_LISTEN || l.Network == "udp"
		sameIP := s.LocalAddr.Equal(want.Addr().AsSlice()) || s.LocalAddr.IsUnspecified()
		if !listening || !sameIP || s.LocalPort != uint64(want.Port()) {
			continue
		}
		if owners := FindProcesses(func(p procfs.Proc) bool { return hasSocket(p, s.Inode) }); len(owners) > 0 {
			return fmt.Sprintf(" by %s (pid %d)", owners[0].Comm, owners[0].PID)
		}
	}
	return ""
}

// PeerPID returns the pid of the local process at the other end of a TCP connection. It returns 0 unless that process
// runs an executable with the given base name.
func PeerPID(c net.Conn, executable string) int {
	local, localOK := c.LocalAddr().(*net.TCPAddr)
	remote, remoteOK := c.RemoteAddr().(*net.TCPAddr)
	if !localOK || !remoteOK {
		return 0
	}
	for _, s := range sockets("tcp") {
		if int(s.LocalPort) != remote.Port || int(s.RemPort) != local.Port || !s.RemAddr.Equal(local.IP) {
			continue
		}
		owners := FindProcesses(func(p procfs.Proc) bool {
			path, err := p.Executable()
			return err == nil && filepath.Base(path) == executable && hasSocket(p, s.Inode)
		})
		if len(owners) > 0 {
			return owners[0].PID
		}
	}
	return 0
}

// sockets returns the machine's IPv4 and IPv6 sockets. Tables that cannot be read, such as those of a kernel without
// IPv6, count as empty.
func sockets(network string) procfs.NetIPSocket {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	if network == "udp" {
		v4, _ := fs.NetUDP()
		v6, _ := fs.NetUDP6()
		return procfs.NetIPSocket(append(v4, v6...))
	}
	v4, _ := fs.NetTCP()  //nolint:staticcheck // netlink is faster, which does not matter here
	v6, _ := fs.NetTCP6() //nolint:staticcheck // as above
	return procfs.NetIPSocket(append(v4, v6...))
}

func hasSocket(p procfs.Proc, inode uint64) bool {
	targets, err := p.FileDescriptorTargets()
	return err == nil && slices.Contains(targets, fmt.Sprintf("socket:[%d]", inode))
}
