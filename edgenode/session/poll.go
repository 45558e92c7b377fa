package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// requestTimeout limits a single request over the bus.
	requestTimeout = 5 * time.Second
	// firstRetry is the initial backoff after a failed poll or a manifest that could not be loaded yet. It doubles up
	// to the poll interval.
	firstRetry = time.Second
	// defaultHeartbeatInterval is the default time between reports.
	defaultHeartbeatInterval = 5 * time.Second
	// connectWait is how long the first poll waits for the bus. Polling over HTTPS would cost the members a second
	// handshake per node.
	connectWait = 2 * time.Second
)

// syncManifests applies pushed manifests, and polls after each connect and at jittered intervals.
func (s *Session) syncManifests(ctx context.Context) {
	var first time.Duration
	if len(s.members.nats()) > 0 {
		first = jitter(min(connectWait, s.options.PollInterval))
	}
	timer := time.NewTimer(first)
	defer timer.Stop()
	backoff, retrying := retry.NewBackoff(firstRetry, s.options.PollInterval), false
	for {
		var complete bool
		select {
		case <-ctx.Done():
			return
		case <-s.mail.ready:
			complete = true
			for _, set := range s.mail.take() {
				complete = s.apply(ctx, set) && complete
			}
			if complete || retrying {
				// Do not reset the timer. A pending retry may fetch missing data, such as a new epoch's group key, and
				// must not be postponed by pushed manifests that need the same data.
				continue
			}
		case <-timer.C:
			complete = s.poll(ctx)
		case <-s.pollNow:
			complete = s.poll(ctx)
		}
		wait := jitter(s.options.PollInterval)
		if retrying = !complete; complete {
			backoff.Reset()
		} else {
			wait = min(wait, jitter(backoff.Next()))
		}
		timer.Reset(wait)
	}
}

// jitter returns a random duration between 0.75d and 1.25d, so nodes that started together do not poll together.
func jitter(d time.Duration) time.Duration {
	return retry.Jitter(d, 0.75, 1.25)
}

// poll fetches the node's manifests over the bus, falling back to HTTPS, and applies them. It reports whether every
// manifest was acknowledged or rejected.
func (s *Session) poll(ctx context.Context) bool {
	if s.retired.Load() {
		return true
	}
	body, err := json.Marshal(s.report())
	if err != nil {
		s.options.Telemetry.Logger.ErrorContext(ctx, "failed to encode report", "err", err)
		return false
	}
	set, err := s.pollBus(ctx, body)
	countResult(ctx, s.polls, "nats", err)
	s.lastPollOK.Store(err == nil)
	if !errors.Is(err, context.DeadlineExceeded) {
		s.busTimeouts = 0
	} else if s.busTimeouts++; s.busTimeouts == 1 {
		return false // skip HTTPS after the first timeout: the members may be overloaded, and handshakes would add load
	}
	if err != nil {
		var httpsErr error
		set, httpsErr = s.https.poll(ctx, s.members, body)
		countResult(ctx, s.polls, "https", httpsErr)
		s.lastPollOK.Store(httpsErr == nil)
		err = errors.Join(err, httpsErr)
		if httpsErr != nil {
			if ctx.Err() == nil {
				s.options.Telemetry.Logger.WarnContext(ctx, "failed to poll any member", "err", err)
			}
			return false // retry soon, or an overloaded member would mark the node down before the next regular poll
		}
	}
	s.options.OnMemberMessage(set)
	return s.apply(ctx, set)
}

func (s *Session) pollBus(ctx context.Context, body []byte) (fleet.ManifestSet, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reply, err := s.bus.Request(ctx, s.options.Node.PollSubject(), body)
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll over NATS: %w", err)
	}
	if kind := reply.Header.Get(fleet.BlobErrorHeader); kind != "" {
		return fleet.ManifestSet{}, fmt.Errorf("%w: poll over NATS: member returned %.64q", fleet.ErrUnavailable, kind)
	}
	var set fleet.ManifestSet
	if err := json.Unmarshal(reply.Data, &set); err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll over NATS: malformed response: %w", err)
	}
	return set, nil
}

// apply passes a manifest set to the store and reports urgent results immediately. It returns whether every manifest
// was acknowledged or rejected.
func (s *Session) apply(ctx context.Context, set fleet.ManifestSet) bool {
	if servers, changed := s.members.update(ctx, set.Members); changed {
		s.bus.SetServers(servers)
	}
	before := s.options.Store.Reports()
	results := s.options.Store.Apply(ctx, set, s.fetch)
	if slices.ContainsFunc(s.options.Store.Reports(), func(r fleet.ManifestReport) bool {
		return !slices.Contains(before, r) && s.isUrgent(r)
	}) {
		trigger(s.ackNow)
	}
	return len(results) >= len(set.Manifests)
}

// isUrgent reports whether r must be sent before the next heartbeat. All reports are urgent, except for rules and IP
// list ACKs if the heartbeat interval is longer than the default. Such an interval indicates a fleet that is too large
// for every node to acknowledge each change immediately. The delay does not slow down canaries, because they are
// queried directly.
func (s *Session) isUrgent(r fleet.ManifestReport) bool {
	return s.options.HeartbeatInterval <= defaultHeartbeatInterval || r.Reason != "" ||
		r.Kind != fleet.ManifestRuleset && r.Kind != fleet.ManifestLists
}

// sendHeartbeats sends a report at every interval and on demand. Failed reports are not retried. While the bus is down,
// reports are sent with HTTPS polls, so the node is not marked down. If the members are unreachable too, the polls back
// off.
func (s *Session) sendHeartbeats(ctx context.Context) {
	ticker := time.NewTicker(s.options.HeartbeatInterval)
	defer ticker.Stop()
	var reported []fleet.ManifestReport
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			reported = nil
		case <-s.beatNow:
			reported = nil
		case <-s.ackNow: // all nodes acknowledge at once, so send only the manifests that changed
		}
		if s.retired.Load() {
			return
		}
		r := s.report()
		r.Manifests, reported = slices.DeleteFunc(slices.Clone(r.Manifests), func(h fleet.ManifestReport) bool {
			return slices.Contains(reported, h)
		}), r.Manifests
		body, err := json.Marshal(r)
		if err == nil {
			err = s.bus.Publish(s.options.Node.ReportSubject(), body)
		}
		if err != nil {
			s.options.Telemetry.Logger.DebugContext(ctx, "failed to send report", "err", err)
			reported = nil
			if s.lastPollOK.Load() {
				trigger(s.pollNow)
			}
			continue
		}
		s.sendUsage(ctx)
	}
}

// sendUsage publishes the usage of one host. A lost message only makes the usage counts too low.
func (s *Session) sendUsage(ctx context.Context) {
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
		s.options.Telemetry.Logger.DebugContext(ctx, "failed to send usage", "err", err)
	}
}

func (s *Session) report() fleet.Report {
	return fleet.Report{
		Node: s.options.Node, Boot: s.options.Boot, Instance: s.options.Instance, Sent: time.Now(),
		Software: buildinfo.Version, Format: fleet.BundleFormat,
		Serving: s.options.Serving(), Manifests: s.options.Store.Reports(), Counters: s.counters(),
		MissingCertificates: s.options.MissingCertificates(), EjectedOrigins: s.options.EjectedOrigins(),
		Rejected: s.options.Rejected(), Spooled: s.options.Spooled(),
		Supervisor: s.options.SupervisorReport(), HealthMetrics: s.options.HealthMetrics(),
		Uninspected: s.options.Uninspected(),
	}
}

// counters returns the tenant counters, or the next page if they do not fit in one message. Counters are cumulative, so
// later reports deliver the rest.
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

// mailbox stores the latest pushed manifest set for each subject. Each set is complete for its subject, so a slow node
// can skip superseded sets without missing any content.
type mailbox struct {
	// ready is signaled when there is a set to take.
	ready chan struct{}

	mu   sync.Mutex
	sets map[string]fleet.ManifestSet
}

func newMailbox() *mailbox {
	return &mailbox{ready: make(chan struct{}, 1), sets: map[string]fleet.ManifestSet{}}
}

// put replaces the set for subject. It never blocks.
func (m *mailbox) put(subject string, set fleet.ManifestSet) {
	m.mu.Lock()
	m.sets[subject] = set
	m.mu.Unlock()
	trigger(m.ready)
}

// take empties the mailbox. It returns the node's manifests first, because they are newer than the group's.
func (m *mailbox) take() []fleet.ManifestSet {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []fleet.ManifestSet
	for _, subject := range slices.Backward(slices.Sorted(maps.Keys(m.sets))) {
		out = append(out, m.sets[subject])
	}
	clear(m.sets)
	return out
}

// countInterval is how often nodes exchange rate limit counts.
const countInterval = 2 * time.Second

// exchangeCounts periodically sends the node's busiest rate limit keys to a member and applies the other nodes' counts.
// Without a response, the node uses only its local counts.
func (s *Session) exchangeCounts(ctx context.Context) {
	if s.options.Busiest == nil || s.options.Weigh == nil {
		return
	}
	tick := time.NewTicker(countInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		own := s.options.Busiest()
		if len(own) == 0 {
			continue
		}
		s.options.Weigh(own, s.fetchRemoteCounts(ctx, own))
	}
}

func (s *Session) fetchRemoteCounts(ctx context.Context, own []fleet.RateCount) []fleet.RateCount {
	ctx, cancel := context.WithTimeout(ctx, countInterval/2)
	defer cancel()
	body, err := json.Marshal(own)
	if err != nil {
		return nil
	}
	reply, err := s.bus.Request(ctx, s.options.Node.CountSubject(), body)
	var others []fleet.RateCount
	if err != nil || len(reply.Data) > 64<<10 || json.Unmarshal(reply.Data, &others) != nil {
		return nil
	}
	return others
}
