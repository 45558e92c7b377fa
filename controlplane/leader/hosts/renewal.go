package hosts

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

const (
	// defaultRenewalPoll is how often a certificate's renewal window is fetched, unless the CA requests another
	// interval.
	defaultRenewalPoll = 6 * time.Hour
	// maxRenewalPoll and minRenewalPoll clamp the interval that the CA requests.
	maxRenewalPoll, minRenewalPoll = 24 * time.Hour, time.Minute
	// renewalScanInterval is how often certificates are scanned for due polls. At most renewalConcurrency polls run at
	// a time.
	renewalScanInterval = time.Minute
	renewalConcurrency  = 4
)

// planRenewal fetches the renewal window of c and stores the renewal time if it has changed. It returns the time of the
// next poll. A renewal that a user requested is left unchanged.
func (l *Loop) planRenewal(ctx context.Context, c fleet.Certificate) (nextPoll time.Time) {
	nextPoll = l.o.Now().Add(defaultRenewalPoll)
	if c.Renewal.Source == fleet.RenewalRequested || c.Source == fleet.SourceUploaded {
		return nextPoll
	}
	var renewal fleet.Renewal
	w, ok, err := l.renewalWindow(ctx, c)
	switch {
	case ctx.Err() != nil:
		return nextPoll
	case err != nil && !c.Renewal.At.IsZero():
		l.o.Telemetry.Logger.DebugContext(ctx, "failed to fetch renewal window", "host", string(c.Host), "err", err)
		return nextPoll // keep the previous plan
	case err == nil && ok:
		renewal = c.PlanRenewal(w.Start, w.End, w.Explanation)
		if !w.NextCheck.IsZero() {
			nextPoll = l.o.Now().Add(min(maxRenewalPoll, max(minRenewalPoll, w.NextCheck.Sub(l.o.Now()))))
		}
	default:
		renewal = c.PlanRenewal(time.Time{}, time.Time{}, "")
	}
	if sameRenewal(c.Renewal, renewal) {
		return nextPoll
	}
	if err := l.propose(ctx, command.RenewalPlan{Host: c.Host, Generation: c.Generation, Renewal: renewal}); err != nil {
		l.o.Telemetry.Logger.WarnContext(ctx, "failed to store renewal time", "host", string(c.Host), "err", err)
		return l.o.Now().Add(renewalScanInterval)
	}
	return nextPoll
}

// errCABackoff indicates that a request to the CA was skipped.
var errCABackoff = errors.New("the certificate authority is unavailable or rate limiting")

// renewalWindow fetches the renewal window of c from the CA that issued it, unless that CA is unavailable or rate
// limiting.
func (l *Loop) renewalWindow(ctx context.Context, c fleet.Certificate) (w issuance.Window, ok bool, err error) {
	ca := l.findCA(c.CA)
	if ca == nil {
		return w, false, nil
	}
	if a := l.o.State.Read().CA(ca.Directory); a.IsUnavailable() || l.o.Now().Before(a.RateLimitedUntil) {
		return w, false, errCABackoff
	}
	if c.CA != "" && c.CA != ca.Directory {
		return w, false, nil // the issuing CA is no longer configured
	}
	return ca.Issuer.Renewal(ctx, []byte(c.Chain))
}

func sameRenewal(a, b fleet.Renewal) bool {
	return a.At.Equal(b.At) && a.Source == b.Source && a.Start.Equal(b.Start) && a.End.Equal(b.End) &&
		a.Explanation == b.Explanation
}

// renewalPoll is the time of the next poll for a certificate generation.
type renewalPoll struct {
	generation uint64
	at         time.Time
}

// pollRenewals polls the renewal windows of all certificates until ctx is canceled. The schedule is kept in memory. A
// new leader polls all certificates again, spread over one polling interval.
func (l *Loop) pollRenewals(ctx context.Context) {
	next := map[fleet.HostName]renewalPoll{}
	tick := time.NewTicker(renewalScanInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		l.pollDueRenewals(ctx, next)
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
}

func (l *Loop) pollDueRenewals(ctx context.Context, next map[fleet.HostName]renewalPoll) {
	var due []fleet.Certificate
	known, now := map[fleet.HostName]renewalPoll{}, l.o.Now()
	for c := range l.o.State.Read().Certificates() {
		a, ok := next[c.Host]
		switch {
		case !ok && !c.Renewal.At.IsZero():
			a.at = now.Add(c.Jitter(defaultRenewalPoll))
		case ok && a.generation != c.Generation && !c.Renewal.At.IsZero():
			a.at = now.Add(defaultRenewalPoll) // polled at issuance
		}
		a.generation = c.Generation
		if known[c.Host] = a; !a.at.After(now) {
			due = append(due, c.Certificate)
		}
	}
	clear(next)
	var mu sync.Mutex
	var work sync.WaitGroup
	slots := make(chan struct{}, renewalConcurrency)
	for _, c := range due {
		slots <- struct{}{}
		work.Go(func() {
			defer func() { <-slots }()
			at := l.planRenewal(ctx, c)
			mu.Lock()
			defer mu.Unlock()
			known[c.Host] = renewalPoll{c.Generation, at}
		})
	}
	work.Wait()
	maps.Copy(next, known)
}
