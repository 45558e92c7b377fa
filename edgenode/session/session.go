// Package session implements a node's connection to the control plane. It receives manifests, fetches their blobs,
// sends reports and publishes events.
//
// Manifests and blobs use NATS, with HTTPS to any member as the fallback. Events use only NATS. Package state decides
// what is served, and package spool buffers events. The session never affects serving: if all members are unreachable,
// it retries indefinitely while the node serves its last-known-good state.
package session

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Store is the subset of state.Store that a session uses.
type Store interface {
	// Apply applies the manifests in set and returns a report for each. Manifests without a report must be offered
	// again.
	Apply(ctx context.Context, set fleet.ManifestSet, fetch state.Fetch) []fleet.ManifestReport
	// Reports returns the ACKs and NACKs for the heartbeat.
	Reports() []fleet.ManifestReport
}

// Options configures a Session. Fields are required unless documented as optional.
type Options struct {
	Node    fleet.NodeID
	Group   fleet.GroupName
	Cluster fleet.ClusterID
	// Boot identifies this run of the worker. Instance is the instance ID from the supervisor and is optional.
	Boot, Instance string
	// Dir is where learned member addresses are stored.
	Dir string
	// Members are the addresses from enrollment, and ControlPlane are additional API addresses. Both are optional.
	Members      []fleet.Endpoints
	ControlPlane []string
	// Source is the node's identity. MemberRoots verifies NATS servers, and APIRoots verifies API servers.
	Source                *mtls.Source
	MemberRoots, APIRoots *x509.CertPool
	Store                 Store
	// Counters and Serving are called for each report. They are optional.
	Counters func() []fleet.TenantCounters
	Serving  func() bool
	// Usage returns the usage of one host, if any. Sending one host per report bounds the traffic regardless of the
	// number of hosts. It is optional.
	Usage func() (fleet.HostUsage, bool)
	// MissingCertificates returns the hosts that clients requested but that have no certificate. It is optional.
	MissingCertificates func() []fleet.HostName
	// EjectedOrigins returns the origins that are currently ejected. It is optional.
	EjectedOrigins func() []fleet.EjectedOrigin
	// Uninspected returns the totals of requests that got no inspection slot. It is optional.
	Uninspected func() []fleet.HostUninspected
	// Spooled returns the totals of hits whose events are not yet stored. It is optional.
	Spooled func() []fleet.SpoolTotal
	// Rejected returns the bundles that the node rejected. It is optional.
	Rejected func() []fleet.BundleRejection
	// Busiest returns the busiest rate limit keys since its last call, and Weigh receives the other nodes' counts for
	// them. Both are optional.
	Busiest func() []fleet.RateCount
	Weigh   func(own, others []fleet.RateCount)
	// SupervisorReport returns the supervisor's status, and HealthMetrics the worker's health metrics. Both are
	// optional.
	SupervisorReport func() *fleet.SupervisorReport
	HealthMetrics    func() *fleet.HealthMetrics
	// OnMemberMessage is called with every poll response and pushed assignment. It is optional and must not block.
	OnMemberMessage func(fleet.ManifestSet)
	// OnAck receives event acknowledgments. It is optional.
	OnAck func(fleet.EventAck)
	// PollInterval is the mean time between polls (default 30s). HeartbeatInterval is the time between reports (default
	// 5s).
	PollInterval, HeartbeatInterval time.Duration
	Telemetry                       *observability.Telemetry
	// Bus replaces NATS in tests.
	Bus Bus
}

func (o Options) withDefaults() Options {
	if o.PollInterval == 0 {
		o.PollInterval = 30 * time.Second
	}
	if o.HeartbeatInterval == 0 {
		o.HeartbeatInterval = defaultHeartbeatInterval
	}
	if o.Spooled == nil {
		o.Spooled = func() []fleet.SpoolTotal { return nil }
	}
	if o.Counters == nil {
		o.Counters = func() []fleet.TenantCounters { return nil }
	}
	if o.Serving == nil {
		o.Serving = func() bool { return true }
	}
	if o.Usage == nil {
		o.Usage = func() (fleet.HostUsage, bool) { return fleet.HostUsage{}, false }
	}
	if o.Uninspected == nil {
		o.Uninspected = func() []fleet.HostUninspected { return nil }
	}
	if o.EjectedOrigins == nil {
		o.EjectedOrigins = func() []fleet.EjectedOrigin { return nil }
	}
	if o.Rejected == nil {
		o.Rejected = func() []fleet.BundleRejection { return nil }
	}
	if o.MissingCertificates == nil {
		o.MissingCertificates = func() []fleet.HostName { return nil }
	}
	if o.SupervisorReport == nil {
		o.SupervisorReport = func() *fleet.SupervisorReport { return nil }
	}
	if o.HealthMetrics == nil {
		o.HealthMetrics = func() *fleet.HealthMetrics { return nil }
	}
	if o.OnMemberMessage == nil {
		o.OnMemberMessage = func(fleet.ManifestSet) {}
	}
	if o.OnAck == nil {
		o.OnAck = func(fleet.EventAck) {}
	}
	return o
}

func (o Options) validate() error {
	switch {
	case o.Store == nil || o.Telemetry == nil:
		return fleet.Invalid("options", "the session requires a store and telemetry")
	case o.Bus == nil && (o.Source == nil || o.MemberRoots == nil || o.APIRoots == nil):
		return fleet.Invalid("options", "the session requires the node's identity and the member and API roots")
	case o.Dir == "" || o.Boot == "":
		return fleet.Invalid("options", "the session requires a directory and a boot ID")
	case o.PollInterval < 0 || o.HeartbeatInterval < 0:
		return fleet.Invalid("interval", "intervals must not be negative")
	}
	return errors.Join(fleet.ValidateID("node", o.Node), fleet.ValidateID("group", o.Group),
		fleet.ValidateID("cluster", o.Cluster))
}

// Session is a connection to the control plane. Publish may be called concurrently with Run.
type Session struct {
	options Options
	bus     Bus
	https   *httpsClient
	members *members

	// mail receives pushed manifests. pollNow triggers a poll, beatNow a full report, and ackNow a report of only the
	// changed manifests.
	mail                     *mailbox
	pollNow, beatNow, ackNow chan struct{}
	connected                atomic.Bool
	// retired is set when another worker reports for the node.
	retired atomic.Bool
	// lastPollOK reports whether the last poll succeeded.
	lastPollOK atomic.Bool
	// busTimeouts counts consecutive polls that timed out on the bus. Only syncManifests uses it.
	busTimeouts int
	// counterOffset is the start of the next page of counters. Heartbeats and polls share it.
	counterOffset atomic.Int64

	polls, blobs metric.Int64Counter
}

// New returns a session. Run starts it.
func New(o Options) (*Session, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := &Session{
		options: o, bus: o.Bus,
		mail:    newMailbox(),
		pollNow: make(chan struct{}, 1), beatNow: make(chan struct{}, 1), ackNow: make(chan struct{}, 1),
		polls: o.Telemetry.Counter("edgefleet_node_polls_total"), blobs: o.Telemetry.Counter("edgefleet_node_blobs_total"),
	}
	s.members = openMembers(o)
	s.https = newHTTPSClient(o)
	if s.bus == nil {
		s.bus = newNATSBus(o)
	}
	s.bus.SetServers(s.members.nats())
	o.Telemetry.Gauge("edgefleet_node_session_connected", func() []observability.Sample {
		if s.connected.Load() {
			return []observability.Sample{{Value: 1}}
		}
		return []observability.Sample{{Value: 0}}
	})
	return s, nil
}

// Run runs the session until ctx is done. It returns an error only if retrying cannot help.
func (s *Session) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.bus.Run(ctx, s.handlers(ctx)) })
	g.Go(func() error { s.syncManifests(ctx); return nil })
	g.Go(func() error { s.sendHeartbeats(ctx); return nil })
	g.Go(func() error { s.exchangeCounts(ctx); return nil })
	err := g.Wait()
	s.https.close()
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// Publish sends an event to the control plane and returns nil once JetStream has acknowledged it.
func (s *Session) Publish(ctx context.Context, id fleet.EventID, payload []byte) error {
	if err := s.bus.PublishEvent(ctx, s.options.Node.EventSubject(), string(id), payload); err != nil {
		return fmt.Errorf("publish event: %w", err)
	}
	return nil
}

// TriggerHeartbeat sends a report immediately, for example when the worker starts serving.
func (s *Session) TriggerHeartbeat() { trigger(s.beatNow) }

// Retire stops reporting for the node, because another worker has taken over. Events are still published.
func (s *Session) Retire() { s.retired.Store(true) }

func (s *Session) handlers(ctx context.Context) Handlers {
	return Handlers{
		Subjects: []string{s.options.Node.ManifestSubject(), s.options.Group.ManifestSubject(), s.options.Node.AckSubject()},
		Message:  func(subject string, body []byte) { s.receive(ctx, subject, body) },
		Connected: func(up bool) {
			s.connected.Store(up)
			if up {
				trigger(s.pollNow)
				trigger(s.beatNow)
			}
		},
	}
}

// receive handles a message from the bus. It must not block.
func (s *Session) receive(ctx context.Context, subject string, body []byte) {
	log := s.options.Telemetry.Logger
	if subject == s.options.Node.AckSubject() {
		var ack fleet.EventAck
		if err := json.Unmarshal(body, &ack); err != nil {
			log.WarnContext(ctx, "malformed event acknowledgment", "err", err)
			return
		}
		s.options.OnAck(ack)
		return
	}
	var set fleet.ManifestSet
	if err := json.Unmarshal(body, &set); err != nil {
		log.WarnContext(ctx, "malformed manifest message", "subject", subject, "err", err)
		return
	}
	if set.Assignment != nil {
		s.options.OnMemberMessage(set)
	}
	if len(set.Manifests)+len(set.Members) == 0 {
		s.TriggerHeartbeat() // an empty set requests the status of a canary or an updating node
		return
	}
	s.mail.put(subject, set)
}

func trigger(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// countResult increments c with transport and result attributes.
func countResult(ctx context.Context, c metric.Int64Counter, transport string, err error) {
	result := "ok"
	if err != nil {
		result = "failed"
	}
	c.Add(ctx, 1, metric.WithAttributes(attribute.String("transport", transport), attribute.String("result", result)))
}
