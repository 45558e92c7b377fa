package faulttest

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// ErrConnBroken is returned for a connection that the simulated network refused or broke.
var ErrConnBroken = errors.New("connection broken by injected network fault")

// Link describes the network conditions in one direction between two members.
type Link struct {
	// Stalled blocks traffic, like a lost route.
	Stalled bool
	// Refused breaks connections and refuses new ones, like a firewall that rejects packets.
	Refused bool
	// Delay is the latency of each chunk.
	Delay time.Duration
}

type pair struct{ from, to fleet.MemberID }

// Network is a simulated network between members. Its links may be changed at any time.
type Network struct {
	mu sync.Mutex
	// base applies to pairs that have no entry in links.
	base    Link
	links   map[pair]Link
	changed chan struct{}
	layers  map[fleet.MemberID]*layer
	conns   map[net.Conn]pair
}

// NewNetwork returns a fully connected network with the given latency.
func NewNetwork(delay time.Duration) *Network {
	return &Network{
		base: Link{Delay: delay}, links: map[pair]Link{}, changed: make(chan struct{}),
		layers: map[fleet.MemberID]*layer{}, conns: map[net.Conn]pair{},
	}
}

// Set changes the link in one direction.
func (n *Network) Set(from, to fleet.MemberID, link Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[pair{from, to}] = link
	var broken []net.Conn
	for c, p := range n.conns {
		if link.Refused && (p == pair{from, to} || p == pair{to, from}) {
			broken = append(broken, c)
		}
	}
	for _, c := range broken {
		_ = c.Close()
	}
	n.wake()
}

// Heal resets all links.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links = map[pair]Link{}
	n.wake()
}

// wake notifies waiters of a change. n.mu must be held.
func (n *Network) wake() {
	close(n.changed)
	n.changed = make(chan struct{})
}

func (n *Network) link(from, to fleet.MemberID) (Link, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	link, ok := n.links[pair{from, to}]
	if !ok {
		link = n.base
	}
	return link, n.changed
}

// Transmit blocks for as long as one chunk takes to travel between two members. It returns ErrConnBroken if the link is
// refused.
func (n *Network) Transmit(ctx context.Context, from, to fleet.MemberID) error {
	for {
		link, changed := n.link(from, to)
		switch {
		case link.Refused:
			return ErrConnBroken
		case !link.Stalled:
			return sleep(ctx, link.Delay)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// relay copies from src to dst until either is closed or ctx is done.
func (n *Network) relay(ctx context.Context, p pair, src, dst net.Conn) {
	buf := make([]byte, 64<<10)
	for {
		size, err := src.Read(buf)
		if size > 0 {
			if n.Transmit(ctx, p.from, p.to) != nil {
				break
			}
			if _, err := dst.Write(buf[:size]); err != nil {
				break
			}
		}
		if err != nil {
			break
		}
	}
	_ = src.Close()
	_ = dst.Close()
}

// track wraps c so that it is closed when link p is refused or either member leaves. onClose is called on the first
// Close.
func (n *Network) track(c net.Conn, p pair, onClose func()) net.Conn {
	e := &trackedConn{Conn: c, onClose: onClose}
	e.untrack = func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.conns, e)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns[e] = p
	return e
}

// trackedConn is a connection that runs callbacks when it is closed.
type trackedConn struct {
	net.Conn
	once             sync.Once
	onClose, untrack func()
}

func (c *trackedConn) Close() error {
	err := c.Conn.Close()
	c.once.Do(func() {
		c.onClose()
		go c.untrack() // the caller may hold the network's lock
	})
	return err
}

// layer is a member's raft.StreamLayer on the simulated network.
type layer struct {
	net      *Network
	member   fleet.MemberID
	incoming chan net.Conn
	closed   chan struct{}
	once     sync.Once
}

// Join attaches a member to the network, replacing its previous attachment.
func (n *Network) Join(m fleet.MemberID) raft.StreamLayer {
	l := &layer{net: n, member: m, incoming: make(chan net.Conn), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.layers[m] = l
	return l
}

// Leave detaches a member and breaks its connections, as a process exit would.
func (n *Network) Leave(m fleet.MemberID) {
	n.mu.Lock()
	l := n.layers[m]
	delete(n.layers, m)
	var broken []net.Conn
	for c, p := range n.conns {
		if p.from == m || p.to == m {
			broken = append(broken, c)
		}
	}
	n.mu.Unlock()
	for _, c := range broken {
		_ = c.Close()
	}
	if l != nil {
		_ = l.Close()
	}
}

// Dial implements raft.StreamLayer.
func (l *layer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	to := fleet.MemberID(address)
	if err := errors.Join(l.net.Transmit(ctx, l.member, to), l.net.Transmit(ctx, to, l.member)); err != nil {
		return nil, err
	}
	l.net.mu.Lock()
	peer, ok := l.net.layers[to]
	_, attached := l.net.layers[l.member]
	l.net.mu.Unlock()
	if !ok || !attached {
		return nil, ErrConnBroken
	}
	relayCtx, cancelRelay := context.WithCancel(context.Background())
	near, nearInside := net.Pipe()
	far, farInside := net.Pipe()
	a := l.net.track(nearInside, pair{l.member, to}, cancelRelay)
	b := l.net.track(farInside, pair{to, l.member}, cancelRelay)
	select {
	case peer.incoming <- far:
	case <-peer.closed:
		return nil, errors.Join(ErrConnBroken, a.Close(), b.Close())
	case <-ctx.Done():
		return nil, errors.Join(ctx.Err(), a.Close(), b.Close())
	}
	go l.net.relay(relayCtx, pair{l.member, to}, a, b)
	go l.net.relay(relayCtx, pair{to, l.member}, b, a)
	return near, nil
}

// Accept implements net.Listener.
func (l *layer) Accept() (net.Conn, error) {
	select {
	case c := <-l.incoming:
		return c, nil
	case <-l.closed:
		return nil, io.EOF
	}
}

// Close implements net.Listener.
func (l *layer) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr implements net.Listener.
func (l *layer) Addr() net.Addr { return memberAddr(l.member) }

type memberAddr fleet.MemberID

func (memberAddr) Network() string  { return "test" }
func (a memberAddr) String() string { return string(a) }

// partition applies the step's network fault around the victim for the step's duration, then restores the links.
func (n *Network) partition(ctx context.Context, ids []fleet.MemberID, s Step, victim fleet.MemberID) {
	side := []fleet.MemberID{victim}
	if s.Fault == Split {
		for _, i := range s.Order {
			if id := ids[i]; id != victim && len(side) < (len(ids)-1)/2 {
				side = append(side, id)
			}
		}
	}
	set := func(out, in Link) {
		for _, a := range side {
			for _, b := range ids {
				if !slices.Contains(side, b) {
					n.Set(a, b, out)
					n.Set(b, a, in)
				}
			}
		}
	}
	open, stalled := n.base, Link{Stalled: true}
	if flaps, ok := map[Fault][2]Link{
		Flap: {stalled, stalled}, FlapInbound: {open, stalled}, FlapOutbound: {stalled, open},
	}[s.Fault]; ok {
		for remaining := s.For; remaining > 0 && ctx.Err() == nil; remaining -= 400 * time.Millisecond {
			set(flaps[0], flaps[1])
			_ = sleep(ctx, 300*time.Millisecond)
			set(open, open)
			_ = sleep(ctx, 100*time.Millisecond)
		}
		return
	}
	links := map[Fault][2]Link{
		Pause: {stalled, stalled}, Split: {stalled, stalled}, StallInbound: {open, stalled}, StallOutbound: {stalled, open},
		Isolate: {{Refused: true}, {Refused: true}}, SlowNet: {{Delay: s.By}, {Delay: s.By}},
	}[s.Fault]
	set(links[0], links[1])
	_ = sleep(ctx, s.For)
	set(open, open)
}
