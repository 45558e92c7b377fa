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
	// minNotifyInterval is the minimum time between two calls of Options.OnMissingCertificate.
	minNotifyInterval = 5 * time.Second
	// maxReportedHosts limits the size of missingCertTracker.reportedAt.
	maxReportedHosts = 4096
)

// missingCertTracker tracks hosts that received a TLS handshake but have no certificate. Only configured hosts are
// tracked, so clients cannot fill it with invented names.
type missingCertTracker struct {
	mu sync.Mutex
	// reportedAt is when each host was last added to pending.
	reportedAt map[fleet.HostName]time.Time
	pending    []fleet.HostName
	notifiedAt time.Time
}

// add records a host and reports whether Options.OnMissingCertificate should be called.
func (m *missingCertTracker) add(h fleet.HostName, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if last, ok := m.reportedAt[h]; ok && now.Sub(last) < rereportInterval || len(m.pending) >= fleet.MaxMissingCertificates {
		return false
	}
	if len(m.reportedAt) >= maxReportedHosts && !m.evictExpired(now) {
		return false
	}
	if m.reportedAt == nil {
		m.reportedAt = map[fleet.HostName]time.Time{}
	}
	m.reportedAt[h] = now
	m.pending = append(m.pending, h)
	if now.Sub(m.notifiedAt) < minNotifyInterval {
		return false
	}
	m.notifiedAt = now
	return true
}

// evictExpired deletes expired entries and reports whether there is room for another.
func (m *missingCertTracker) evictExpired(now time.Time) bool {
	for h, last := range m.reportedAt {
		if now.Sub(last) >= rereportInterval {
			delete(m.reportedAt, h)
		}
	}
	return len(m.reportedAt) < maxReportedHosts
}

func (m *missingCertTracker) take() []fleet.HostName {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := m.pending
	m.pending = nil
	slices.Sort(out)
	return out
}

// MissingCertificates returns the hosts without a certificate that clients requested since the last call, up to the
// size limit of a report.
func (p *Proxy) MissingCertificates() []fleet.HostName { return p.missingCerts.take() }

// recordMissingCertificate records a handshake without a certificate if name belongs to a configured host.
func (p *Proxy) recordMissingCertificate(name string) {
	canonical, ok := canonicalHost(name)
	s := p.options.Snapshot()
	if !ok || s == nil {
		return
	}
	h := s.Host(canonical)
	if h != nil && p.missingCerts.add(h.Name, time.Now()) && p.options.OnMissingCertificate != nil {
		p.options.OnMissingCertificate()
	}
}
