package faulttest

import (
	"context"
	"net"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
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
	peer := p.memberByPID(localfleet.PeerPID(c, "controlplane"))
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
