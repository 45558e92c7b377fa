package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

const (
	// requestTimeout bounds one request over the bus.
	requestTimeout = 5 * time.Second
	// firstRetry is the first wait after a poll without an answer, or a head that could not be loaded yet; it doubles up to the poll interval.
	firstRetry = time.Second
	// usualHeartbeat is the time between two reports where no other is set.
	usualHeartbeat = 5 * time.Second
	// connectWait is how long the first poll waits for the bus: by HTTPS it costs the members a second handshake with each node.
	connectWait = 2 * time.Second
)

// follow applies heads as they arrive, and polls: after each connect at once, else at jittered intervals.
func (s *Session) follow(ctx context.Context) {
	var first time.Duration
	if len(s.members.nats()) > 0 {
		first = jitter(min(connectWait, s.options.PollInterval))
	}
	timer := time.NewTimer(first)
	defer timer.Stop()
	retry, soon := firstRetry, false
	for {
		var complete bool
		select {
		case <-ctx.Done():
			return
		case <-s.mail.came:
			complete = true
			for _, set := range s.mail.take() {
				complete = s.apply(ctx, set) && complete
			}
			if complete || soon {
				// The timer runs on. A poll that is to bring what is missing, such as the group key of a new epoch, must not be put
				// off by heads that come meanwhile and lack the same.
				continue
			}
		case <-timer.C:
			complete = s.poll(ctx)
		case <-s.pollNow:
			complete = s.poll(ctx)
		}
		wait := jitter(s.options.PollInterval)
		if soon = !complete; complete {
			retry = firstRetry
		} else {
			wait = min(wait, jitter(retry))
			retry = min(2*retry, s.options.PollInterval)
		}
		timer.Reset(wait)
	}
}

// jitter spreads d over three quarters to five quarters of it, so that nodes that started together do not poll together.
func jitter(d time.Duration) time.Duration {
	return d*3/4 + rand.N(d/2+1)
}

// poll asks for the node's heads, by the bus or else by HTTPS, and applies them. It reports whether every head was
// answered.
func (s *Session) poll(ctx context.Context) bool {
	if s.left.Load() {
		return true
	}
	body, err := json.Marshal(s.report())
	if err != nil {
		s.options.Telemetry.Logger.ErrorContext(ctx, "report not encoded", "err", err)
		return false
	}
	set, err := s.pollBus(ctx, body)
	count(ctx, s.polls, "nats", err)
	s.answered.Store(err == nil)
	if !errors.Is(err, context.DeadlineExceeded) {
		s.late = 0
	} else if s.late++; s.late == 1 {
		return false // the members may be busy, and a handshake with each node would be their end
	}
	if err != nil {
		var second error
		set, second = s.https.poll(ctx, s.members, body)
		count(ctx, s.polls, "https", second)
		s.answered.Store(second == nil)
		err = errors.Join(err, second)
		if second != nil {
			if ctx.Err() == nil {
				s.options.Telemetry.Logger.WarnContext(ctx, "no member answers the poll", "err", err)
			}
			return false // one that is crowded would call the node down before the regular interval is over
		}
	}
	s.options.OnHeard(set)
	return s.apply(ctx, set)
}

func (s *Session) pollBus(ctx context.Context, body []byte) (fleet.ManifestSet, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reply, err := s.bus.Request(ctx, s.options.Node.PollSubject(), body)
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll by nats: %w", err)
	}
	if kind := reply.Header.Get(fleet.BlobErrorHeader); kind != "" {
		return fleet.ManifestSet{}, fmt.Errorf("%w: poll by nats: a member answered %.64q", fleet.ErrUnavailable, kind)
	}
	var set fleet.ManifestSet
	if err := json.Unmarshal(reply.Data, &set); err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll by nats: malformed answer: %w", err)
	}
	return set, nil
}

// apply hands a head set to the store and reports the outcome at once. It reports whether every head was answered.
func (s *Session) apply(ctx context.Context, set fleet.ManifestSet) bool {
	if servers, changed := s.members.learn(ctx, set.Members); changed {
		s.bus.SetServers(servers)
	}
	before := s.options.Store.Reports()
	answered := s.options.Store.Apply(ctx, set, s.fetch)
	if slices.ContainsFunc(s.options.Store.Reports(), func(r fleet.ManifestReport) bool { return !slices.Contains(before, r) && s.urgent(r) }) {
		nudge(s.ackNow)
	}
	return len(answered) >= len(set.Manifests)
}

// urgent reports whether an answer to a head cannot wait for the next heartbeat. Where those are rarer than usual, members have no room for a report of
// every node with each change of a tenant's rules or lists; only receipts wait for these, for a canary is asked.
func (s *Session) urgent(r fleet.ManifestReport) bool {
	return s.options.HeartbeatInterval <= usualHeartbeat || r.Reason != "" || r.Kind != fleet.ManifestRuleset && r.Kind != fleet.ManifestLists
}

// beat reports at the interval and when asked to. A report that cannot be sent is replaced by the next. While the bus is
// away, reports go with polls by HTTPS, or this node would be called down between two of them; with the members away too,
// polls back off.
func (s *Session) beat(ctx context.Context) {
	ticker := time.NewTicker(s.options.HeartbeatInterval)
	defer ticker.Stop()
	var told []fleet.ManifestReport
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			told = nil
		case <-s.beatNow:
			told = nil
		case <-s.ackNow: // all nodes do at one moment, so they say only which heads changed
		}
		if s.left.Load() {
			return
		}
		r := s.report()
		r.Manifests, told = slices.DeleteFunc(slices.Clone(r.Manifests), func(h fleet.ManifestReport) bool { return slices.Contains(told, h) }), r.Manifests
		body, err := json.Marshal(r)
		if err == nil {
			err = s.bus.Publish(s.options.Node.ReportSubject(), body)
		}
		if err != nil {
			s.options.Telemetry.Logger.DebugContext(ctx, "report not sent", "err", err)
			told = nil
			if s.answered.Load() {
				nudge(s.pollNow)
			}
			continue
		}
		s.tellUsage(ctx)
	}
}

// tellUsage publishes what was counted of a host. What is lost on the way is missing in counts, and in nothing else.
func (s *Session) tellUsage(ctx context.Context) {
	u, ok := s.options.Usage()
	if !ok {
		return
	}
	u.Node = s.options.Node
	body, err := json.Marshal(u)
	if err == nil {
		err = s.bus.Publish(s.options.Node.UsageSubject(), body)
	}
	if err != nil {
		s.options.Telemetry.Logger.DebugContext(ctx, "usage not sent", "err", err)
	}
}

func (s *Session) report() fleet.Report {
	return fleet.Report{
		Node: s.options.Node, Boot: s.options.Boot, Instance: s.options.Instance, Sent: time.Now(), Software: observability.Version, Format: fleet.BundleFormat,
		Serving: s.options.Serving(), Manifests: s.options.Store.Reports(), Counters: s.counters(),
		Uncertified: s.options.Uncertified(), UnhealthyOrigins: s.options.OriginsOut(), Rejected: s.options.Refused(), Spooled: s.options.Spooled(),
		Supervisor: s.options.Host(), Metrics: s.options.Vitals(), Uninspected: s.options.Uninspected(),
	}
}

// counters are all counters or, when there are too many for one message, the next part of them: each is a total, so
// that a later report brings the rest.
func (s *Session) counters() []fleet.TenantCounters {
	all := s.options.Counters()
	if len(all) <= fleet.MaxCounters {
		return all
	}
	start := int(s.counterOffset.Add(fleet.MaxCounters)-fleet.MaxCounters) % len(all)
	part := all[start:min(start+fleet.MaxCounters, len(all))]
	if rest := fleet.MaxCounters - len(part); rest > 0 {
		part = append(append([]fleet.TenantCounters{}, part...), all[:rest]...)
	}
	return part
}
