package proxy

import (
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// rereportInterval is how often a host without a certificate is reported while clients keep requesting it.
	rereportInterval = time.Minute
	// minNotifyInterval is the minimum time between two calls of Options.OnUncertified.
	minNotifyInterval = 5 * time.Second
	// maxReportedHosts limits the size of uncertified.reportedAt.
	maxReportedHosts = 4096
)

// uncertified tracks hosts that received a TLS handshake but have no certificate. Only configured hosts are tracked, so
// clients cannot fill it with invented names.
type uncertified struct {
	mu sync.Mutex
	// reportedAt is when each host was last added to pending.
	reportedAt map[fleet.HostName]time.Time
	pending    []fleet.HostName
	notifiedAt time.Time
}

// add records a host and reports whether Options.OnUncertified should be called.
func (u *uncertified) add(h fleet.HostName, now time.Time) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if last, ok := u.reportedAt[h]; ok && now.Sub(last) < rereportInterval || len(u.pending) >= fleet.MaxMissingCertificates {
		return false
	}
	if len(u.reportedAt) >= maxReportedHosts && !u.evictExpired(now) {
		return false
	}
	if u.reportedAt == nil {
		u.reportedAt = map[fleet.HostName]time.Time{}
	}
	u.reportedAt[h] = now
	u.pending = append(u.pending, h)
	if now.Sub(u.notifiedAt) < minNotifyInterval {
		return false
	}
	u.notifiedAt = now
	return true
}

// evictExpired deletes expired entries and reports whether there is room for another.
func (u *uncertified) evictExpired(now time.Time) bool {
	for h, last := range u.reportedAt {
		if now.Sub(last) >= rereportInterval {
			delete(u.reportedAt, h)
		}
	}
	return len(u.reportedAt) < maxReportedHosts
}

func (u *uncertified) take() []fleet.HostName {
	u.mu.Lock()
	defer u.mu.Unlock()
	out := u.pending
	u.pending = nil
	slices.Sort(out)
	return out
}

// Uncertified returns the hosts without a certificate that clients requested since the last call, at most
// fleet.MaxUncertified.
func (p *Proxy) Uncertified() []fleet.HostName { return p.uncertified.take() }

// recordMissingCertificate records a handshake without a certificate if name belongs to a configured host.
func (p *Proxy) recordMissingCertificate(name string) {
	canonical, ok := canonicalHost(name)
	s := p.options.Snapshot()
	if !ok || s == nil {
		return
	}
	h := s.Host(canonical)
	if h != nil && p.uncertified.add(h.Name, time.Now()) && p.options.OnUncertified != nil {
		p.options.OnUncertified()
	}
}
