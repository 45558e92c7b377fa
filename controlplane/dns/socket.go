package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	// maxSockets limits the SO_REUSEPORT sockets, across which the kernel distributes clients.
	maxSockets = 8
	// oobSize fits the IPv4 and IPv6 packet info control messages.
	oobSize = 128
)

// listenUDP binds one socket per processor to addr, up to maxSockets.
func listenUDP(addr netip.AddrPort) (conns []*net.UDPConn, err error) {
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) {
			failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
			if !addr.Addr().IsUnspecified() {
				return
			}
			// Responses must be sent from the queried address. Try both options, because the socket's family is
			// unknown.
			v4 := unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
			v6 := unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
			if v4 != nil && v6 != nil {
				failed = errors.Join(failed, v4, v6)
			}
		})
		return errors.Join(err, failed)
	}}
	for range min(runtime.GOMAXPROCS(0), maxSockets) {
		c, err := lc.ListenPacket(context.Background(), "udp", addr.String())
		if err != nil {
			for _, c := range conns {
				_ = c.Close() // only the bind error matters
			}
			return nil, err
		}
		conns = append(conns, c.(*net.UDPConn)) //nolint:forcetypeassert // guaranteed for "udp"
	}
	return conns, nil
}

// socket is a UDP socket that answers fast path queries itself and passes the others to the miekg/dns server.
type socket struct {
	*net.UDPConn
	server *Server
	// oob and out are owned by the single reading goroutine.
	oob [oobSize]byte
	out [dns.MinMsgSize]byte
}

// peer is a client address with the control message for the response.
type peer struct {
	addr netip.AddrPort
	oob  []byte
}

// Network implements net.Addr.
func (*peer) Network() string { return "udp" }

// String implements net.Addr.
func (p *peer) String() string { return p.addr.String() }

// ReadFrom implements net.PacketConn. It only returns queries that the fast path cannot answer.
func (s *socket) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, oobn, _, from, err := s.ReadMsgUDPAddrPort(b, s.oob[:])
		if err != nil {
			return n, nil, err
		}
		oob := s.oob[:oobn]
		clearInterface(oob)
		answer, verdict, done := s.answer(b[:n], from.Addr())
		if !done {
			return n, &peer{from, append([]byte(nil), oob...)}, nil
		}
		s.server.count(context.Background(), verdict)
		if answer != nil {
			_, _, err = s.WriteMsgUDPAddrPort(answer, oob, from)
			if err != nil {
				s.server.o.Telemetry.Logger.DebugContext(context.Background(), "failed to send DNS response", "err", err)
			}
		}
	}
}

// answer handles a query on the fast path. done is false if the query needs the regular server.
func (s *socket) answer(query []byte, from netip.Addr) (answer []byte, outcome string, done bool) {
	defer func() {
		if recover() != nil {
			answer, done = nil, false // the regular path panics again and logs it
		}
	}()
	answer, ok := fastPath(s.server.o.Source, s.server.o.TTL, query, s.out[:0])
	if !ok {
		return nil, "", false
	}
	switch s.server.limits.admit(from, true, time.Now()) {
	case drop:
		return nil, "dropped", true
	case truncate:
		return truncated(answer), "slipped", true
	case pass:
	}
	return answer, "answered", true
}

// WriteTo implements net.PacketConn.
func (s *socket) WriteTo(b []byte, to net.Addr) (int, error) {
	p, ok := to.(*peer)
	if !ok {
		return 0, net.InvalidAddrError("not an address of this socket")
	}
	n, _, err := s.WriteMsgUDPAddrPort(b, p.oob, p.addr)
	return n, err
}

// clearInterface zeroes the interface index in packet info control messages. When sent with the response, they then set
// the source address but leave routing to the kernel.
func clearInterface(oob []byte) {
	for len(oob) >= unix.SizeofCmsghdr {
		h := (*unix.Cmsghdr)(unsafe.Pointer(&oob[0]))
		size := int(h.Len)
		if size < unix.CmsgLen(0) || size > len(oob) {
			return
		}
		data := oob[unix.CmsgLen(0):size]
		switch {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			clear(data[:4])
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			clear(data[16:20])
		}
		oob = oob[min(unix.CmsgSpace(size-unix.CmsgLen(0)), len(oob)):]
	}
}
