package dns

import (
	"context"
	"fmt"
	"hash/fnv"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// notifyInterval is the minimum time between checks for zone changes. For a large zone, the interval is notifyShare
	// times the duration of a check.
	notifyInterval = time.Second
	notifyShare    = 20
	// notifyRetry is the initial backoff after a failed NOTIFY. It doubles up to notifyRetryMax.
	notifyRetry    = time.Second
	notifyRetryMax = time.Minute
)

// PeerStatus is the synchronization status of another name server.
type PeerStatus struct {
	Addr string
	// Serial is the last serial successfully sent to the peer, at time At.
	Serial uint32
	At     time.Time
	// Err is the error of the last attempt, or nil.
	Err error
}

// notifier sends NOTIFY (RFC 1996) to the secondaries when the zone changes. It compares content hashes, because the
// serial also increases without a change.
type notifier struct {
	s *Server

	mu    sync.Mutex
	peers []PeerStatus
}

// pendingNotify is the retry state for one secondary.
type pendingNotify struct {
	pending bool
	at      time.Time
	backoff *retry.Backoff
}

func newNotifier(s *Server) *notifier {
	n := &notifier{s: s}
	for _, sec := range s.o.Secondaries {
		n.peers = append(n.peers, PeerStatus{Addr: sec.Addr.String()})
	}
	return n
}

func (n *notifier) run(ctx context.Context) error {
	var notified uint64
	var serial uint32
	known := false
	todo := make([]pendingNotify, len(n.peers))
	pause := notifyInterval
	for {
		if apex := n.s.o.Source.Apex(); apex.Zone != "" && (!known || apex.Serial != serial) {
			start := time.Now()
			content := digest(n.s.o.Source, apex, n.s.o.TTL)
			pause = max(notifyInterval, notifyShare*time.Since(start))
			if serial = apex.Serial; !known || content != notified {
				known, notified = true, content
				for i := range todo {
					todo[i] = pendingNotify{pending: true, backoff: retry.NewBackoff(notifyRetry, notifyRetryMax)}
				}
			}
		}
		n.notifyDue(ctx, todo)
		if !retry.Sleep(ctx, pause) {
			return nil
		}
	}
}

// notifyDue concurrently notifies the secondaries that are due.
func (n *notifier) notifyDue(ctx context.Context, todo []pendingNotify) {
	var wg sync.WaitGroup
	for i := range todo {
		if !todo[i].pending || time.Now().Before(todo[i].at) {
			continue
		}
		wg.Go(func() {
			serial, err := n.notify(ctx, n.s.o.Secondaries[i])
			n.mu.Lock()
			defer n.mu.Unlock()
			if n.peers[i].Err = err; err == nil {
				n.peers[i].Serial, n.peers[i].At = serial, time.Now()
				todo[i] = pendingNotify{}
				return
			}
			todo[i].at = time.Now().Add(todo[i].backoff.Next())
			if ctx.Err() == nil {
				n.s.o.Telemetry.Logger.WarnContext(ctx, "failed to notify secondary, retrying", "secondary",
					n.peers[i].Addr, "err", err)
			}
		})
	}
	wg.Wait()
}

func (n *notifier) notify(ctx context.Context, sec Secondary) (uint32, error) {
	apex := n.s.o.Source.Apex()
	m := new(dns.Msg).SetNotify(dns.Fqdn(string(apex.Zone)))
	m.Authoritative = true
	m.Answer = []dns.RR{soa(apex, infrastructureTTL)}
	m.SetTsig(sec.Key.Name, sec.Key.Algorithm, fudge, time.Now().Unix())
	c := dns.Client{Timeout: queryTimeout, TsigSecret: sec.Key.secrets()}
	r, _, err := c.ExchangeContext(ctx, m, sec.Addr.String())
	switch {
	case err != nil:
		return 0, fmt.Errorf("notify %s: %w", sec.Addr, err)
	case r.Rcode != dns.RcodeSuccess:
		return 0, fleet.NewError(fleet.ErrUnavailable, "",
			"%s answered NOTIFY with %s: check that it lists this member as a primary and uses the same key %s",
			sec.Addr, dns.RcodeToString[r.Rcode], sec.Key.Name)
	}
	return apex.Serial, nil
}

func (n *notifier) status() []PeerStatus {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]PeerStatus(nil), n.peers...)
}

// digest returns a hash of the zone's records.
func digest(src Source, apex Apex, ttl time.Duration) uint64 {
	sum := fnv.New64a()
	for rr := range Records(src, apex, ttl) {
		_, _ = sum.Write([]byte(rr.String())) // hash writes never fail
	}
	return sum.Sum64()
}
