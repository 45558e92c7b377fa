package faulttest

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// connectTimeout limits a proxy's connection attempt to its member.
const connectTimeout = 5 * time.Second

// proxy forwards connections from other members to one port of a member, subject to the network's faults.
type proxy struct {
	net    *Network
	member fleet.MemberID
	// from is the advertised address, and to is the member's listen address.
	from, to string
	// memberByPID maps a process to its member.
	memberByPID func(pid int) fleet.MemberID
}

// run accepts and forwards connections until ctx is done.
func (p proxy) run(ctx context.Context, l net.Listener) {
	stop := context.AfterFunc(ctx, func() { _ = l.Close() })
	defer stop()
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go p.serve(ctx, c)
	}
}

func (p proxy) serve(ctx context.Context, c net.Conn) {
	peer := p.memberByPID(peerPID(c))
	dialCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if p.net.Transmit(dialCtx, peer, p.member) != nil || p.net.Transmit(dialCtx, p.member, peer) != nil {
		_ = c.Close()
		return
	}
	upstream, err := (&net.Dialer{}).DialContext(dialCtx, "tcp", p.to)
	if err != nil {
		_ = c.Close()
		return
	}
	relayCtx, cancelRelay := context.WithCancel(ctx)
	a, b := p.net.track(c, pair{peer, p.member}, cancelRelay), p.net.track(upstream, pair{p.member, peer}, cancelRelay)
	stop := context.AfterFunc(relayCtx, func() { _, _ = a.Close(), b.Close() })
	defer stop()
	go p.net.relay(relayCtx, pair{p.member, peer}, b, a)
	p.net.relay(relayCtx, pair{peer, p.member}, a, b)
}

// peerPID returns the pid of the local process at the other end of c, or 0 if it is not found.
func peerPID(c net.Conn) int {
	_, port, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		return 0
	}
	number, err := strconv.Atoi(port)
	if err != nil {
		return 0
	}
	_, localPort, err := net.SplitHostPort(c.LocalAddr().String())
	if err != nil {
		return 0
	}
	local, err := strconv.Atoi(localPort)
	if err != nil {
		return 0
	}
	ip := c.LocalAddr().(*net.TCPAddr).IP.To4() //nolint:forcetypeassert // proxies listen on TCP
	procAddr := fmt.Sprintf("%02X%02X%02X%02X:%04X", ip[3], ip[2], ip[1], ip[0], local)
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		b, err := os.ReadFile(table)
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(b)) {
			f := strings.Fields(line)
			if len(f) > 9 && strings.HasSuffix(f[1], fmt.Sprintf(":%04X", number)) && strings.HasSuffix(f[2], procAddr) {
				return socketOwner(f[9])
			}
		}
	}
	return 0
}

// socketOwner returns the pid of the controlplane process that has the socket open, or 0.
func socketOwner(inode string) int {
	links, _ := filepath.Glob("/proc/[0-9]*/exe") // the pattern is valid
	for _, link := range links {
		exe, err := os.Readlink(link)
		if err != nil || filepath.Base(exe) != "controlplane" {
			continue
		}
		fds, _ := filepath.Glob(filepath.Dir(link) + "/fd/*") // the pattern is valid
		for _, fd := range fds {
			if to, err := os.Readlink(fd); err == nil && to == "socket:["+inode+"]" {
				pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(link))) // /proc directories that start with a digit are pids
				return pid
			}
		}
	}
	return 0
}
