package proxy

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// probeTick is the polling interval for due health checks.
	probeTick = 100 * time.Millisecond
	// maxProbes limits concurrent health checks on this node. A check over the limit waits for the next tick.
	maxProbes = 64
	// maxProbeBody limits how much of a health check response is read.
	maxProbeBody = 64 << 10
	// probeAgent is the User-Agent of health checks.
	probeAgent = "edgefleet-health-check"
)

// probeState is the health check state of one origin. While running is set, the other fields belong to the running
// check. Otherwise they belong to the scheduling loop.
type probeState struct {
	running             atomic.Bool
	next                time.Time
	successes, failures int
}

// probeTarget is an origin with a health check.
type probeTarget struct {
	pool   *pool
	origin *origin
}

// runHealthChecks probes the origins of all hosts that have a health check until ctx ends. Probing starts as soon as a
// host is configured, without waiting for its first request.
func (o *origins) runHealthChecks(ctx context.Context, snapshot func() *state.Snapshot, header http.Header) {
	var (
		wg      sync.WaitGroup
		seen    *state.Snapshot
		targets []probeTarget
		slots   = make(chan struct{}, maxProbes)
	)
	defer wg.Wait()
	tick := time.NewTicker(probeTick)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if s := snapshot(); s != seen {
			seen, targets = s, o.probeTargets(s)
		}
		for _, a := range targets {
			c, now := &a.origin.probe, time.Now()
			if c.running.Load() || now.Before(c.next) {
				continue
			}
			select {
			case slots <- struct{}{}:
			default:
				continue
			}
			interval := a.pool.host.Forwarding.Health.WithDefaults().Interval()
			c.next = now.Add(interval*9/10 + rand.N(interval/5)) // jitter spreads out nodes that started together
			c.running.Store(true)
			wg.Go(func() {
				defer func() { <-slots }()
				defer c.running.Store(false)
				a.pool.checkHealth(ctx, a.origin, header)
			})
		}
	}
}

func (o *origins) probeTargets(s *state.Snapshot) []probeTarget {
	var out []probeTarget
	for _, h := range s.Hosts {
		if h.Forwarding.Health.Path == "" {
			continue
		}
		p := o.pool(h)
		for _, m := range p.members {
			out = append(out, probeTarget{p, m})
		}
	}
	return out
}

// checkHealth runs one health check and updates the health of m after enough consecutive results agree.
func (p *pool) checkHealth(ctx context.Context, m *origin, header http.Header) {
	h := p.host.Forwarding.Health.WithDefaults()
	probeCtx, cancel := context.WithTimeout(ctx, h.Timeout())
	defer cancel()
	err := m.sendProbe(probeCtx, strings.TrimPrefix(string(p.host.Name), "*."), h.Path, header)
	c := &m.probe
	switch {
	case ctx.Err() != nil:
	case err == nil:
		c.successes, c.failures = c.successes+1, 0
		if c.successes == h.Healthy {
			recovered := m.unhealthy.CompareAndSwap(true, false)
			m.recordSuccess()
			if recovered {
				p.log.InfoContext(ctx, "origin health check recovered", "tenant", p.host.Tenant, "host", p.host.Name,
					"origin", m.endpoint.Address())
			}
		}
	default:
		c.successes, c.failures = 0, c.failures+1
		if c.failures >= h.Unhealthy && m.unhealthy.CompareAndSwap(false, true) {
			m.recordOutage(m.healthReason(err), time.Now())
			p.log.WarnContext(ctx, "origin health check failed", "tenant", p.host.Tenant, "host", p.host.Name, "origin",
				m.endpoint.Address(), "err", err)
		}
	}
}

// sendProbe sends one health check request. It returns an error if the origin is unhealthy.
func (o *origin) sendProbe(ctx context.Context, host, path string, header http.Header) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, urlScheme(o.endpoint)+"://"+o.endpoint.Address()+path, nil)
	if err != nil {
		return fmt.Errorf("create health check request: %w", err)
	}
	r.Host, r.Header = host, header.Clone()
	res, err := o.transport.RoundTrip(r)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	_, err = io.Copy(io.Discard, io.LimitReader(res.Body, maxProbeBody))
	if res.StatusCode < 200 || res.StatusCode >= 400 {
		return fmt.Errorf("status %d", res.StatusCode)
	}
	return err
}

// outage records why and since when an origin is down.
type outage struct {
	reason string
	since  time.Time
}

// recordOutage records that o is down. The first reason is retained until o responds again.
func (o *origin) recordOutage(reason string, now time.Time) {
	o.outage.CompareAndSwap(nil, &outage{fleet.TruncateOriginReason(reason), now})
}

// healthReason returns the reported reason for a failed health check.
func (o *origin) healthReason(err error) string {
	if text := err.Error(); strings.HasPrefix(text, "status ") {
		return "health check: " + text
	}
	return "health check: " + o.failureReason(err)
}

// EjectedOrigins lists the origins that are down, sorted by host and truncated to the size limit of a report. It
// includes origins whose ejection has expired but that have not responded since.
func (p *Proxy) EjectedOrigins() []fleet.EjectedOrigin {
	var out []fleet.EjectedOrigin
	p.origins.mu.RLock()
	for name, pool := range p.origins.pools {
		for _, m := range pool.members {
			if down := m.outage.Load(); down != nil {
				out = append(out, fleet.EjectedOrigin{
					Host: name, Server: m.endpoint.Address(), Reason: down.reason, Since: down.since.UTC(),
				})
			}
		}
	}
	p.origins.mu.RUnlock()
	slices.SortFunc(out, func(a, b fleet.EjectedOrigin) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Server, b.Server))
	})
	return out[:min(len(out), fleet.MaxEjectedOrigins)]
}
