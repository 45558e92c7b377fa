package proxy

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/edgefleet/edgefleet/edgenode/usage"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
)

const (
	// maxEventDelay limits how long an event waits for the response status while the client is still sending the body.
	maxEventDelay = 5 * time.Second
	// maxSeen limits the findings and the rate limit keys that one exchange stores for deduplication.
	maxSeen = 256
)

// findings joins the results of inspection with the response status. Either may come first.
type findings struct {
	mu sync.Mutex
	// status is 0 until the response begins.
	status int
	// events are held until the status is known.
	events []fleet.Event
	timer  *time.Timer
	seen   map[string]struct{}
	// detected reports that the request was counted as malicious.
	detected bool
	// clean is the first complete segment of the request if it had no findings. It is counted for usage statistics once
	// the status is known.
	clean *waf.Input
	// parsed is kept for the inspection of the response.
	parsed *request.Request
	// inspected reports that retainParsed was called.
	inspected bool
}

// noteFindings records the findings of one segment.
func (x *exchange) noteFindings(d waf.Decision) {
	if errors.Is(d.EngineError, waf.ErrPanicked) {
		x.countPanic()
	}
	if !d.Malicious && len(d.Events) == 0 {
		return
	}
	f := &x.findings
	f.mu.Lock()
	defer f.mu.Unlock()
	if d.Malicious && !f.detected {
		f.detected = true
		x.proxy.counters.forTenant(x.host.Tenant).detected.Add(1)
		x.proxy.health.detected.Add(1)
	}
	var events []fleet.Event
	for _, ev := range d.Events {
		if x.isNew(ev) {
			events = append(events, ev)
		}
	}
	if d.Malicious && len(events) > 0 {
		x.trace(events, d.Block)
	}
	x.queueEvents(events...)
}

// isNew reports whether no earlier segment produced the same finding. Duplicates are common, because every segment
// includes the headers, and the bytes of an open segment are inspected again.
func (x *exchange) isNew(ev fleet.Event) bool {
	f := &x.findings
	key := string(ev.Type) + " " + string(ev.Status) + " " + ev.Point
	if x.grpc {
		key += " " + strings.Join(ev.Payloads, " ")
	}
	if _, ok := f.seen[key]; ok {
		return false
	}
	if f.seen == nil || len(f.seen) >= maxSeen {
		f.seen = map[string]struct{}{}
	}
	f.seen[key] = struct{}{}
	return true
}

// record reports an event that did not come from the Inspector.
func (x *exchange) record(ev fleet.Event) {
	x.findings.mu.Lock()
	defer x.findings.mu.Unlock()
	x.queueEvents(ev)
}

// queueEvents reports events once the status is known. The caller holds findings.mu.
func (x *exchange) queueEvents(events ...fleet.Event) {
	f := &x.findings
	f.events = append(f.events, events...)
	switch {
	case f.status != 0:
		x.flushEvents()
	case f.timer == nil && x.body != nil && !x.body.eof.Load():
		f.timer = time.AfterFunc(maxEventDelay, func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			x.flushEvents()
		})
	}
}

// flushEvents hands the waiting events to the sink. The caller holds findings.mu.
func (x *exchange) flushEvents() {
	f, o := &x.findings, &x.proxy.options
	if f.timer != nil {
		f.timer.Stop()
		f.timer = nil
	}
	for _, ev := range f.events {
		ev.RequestID, ev.ResponseStatus, ev.Time = x.id, f.status, x.start.UTC()
		ev.NodeID, ev.Region, ev.Software = o.Node, o.Region, buildinfo.Version
		ev.Ruleset = x.snapshot.Versions[fleet.ManifestRuleset]
		if o.Geolocate != nil {
			ev.Country = o.Geolocate(x.client.Addr()).Country
		}
		o.Events.Append(ev)
	}
	f.events = nil
}

// report records the response status and flushes the pending events and usage. Only the first call has an effect.
func (x *exchange) report(status int) {
	f := &x.findings
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.status == 0 {
		f.status = status
		x.flushEvents()
		x.countUsage()
	}
}

// retainParsed retains the first complete segment of a request for usage statistics and response inspection.
func (x *exchange) retainParsed(in waf.Input, clean bool) {
	f := &x.findings
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.inspected {
		return
	}
	f.inspected = true
	if x.inspectResponse {
		f.parsed = in.Request
	}
	if clean {
		f.clean = &in
	}
	if f.status != 0 {
		x.countUsage()
	}
}

// takeParsed returns and clears the request stored by retainParsed. If there is none, it returns the request without
// its body.
func (x *exchange) takeParsed() *request.Request {
	f := &x.findings
	f.mu.Lock()
	parsed := f.parsed
	f.parsed = nil // free the memory, because a response may stream for hours
	f.mu.Unlock()
	if parsed == nil {
		return x.head()
	}
	return parsed
}

func (x *exchange) isDetected() bool {
	x.findings.mu.Lock()
	defer x.findings.mu.Unlock()
	return x.findings.detected
}

// countUsage counts a clean request that the origin could serve, which excludes most scanner traffic. The caller holds
// findings.mu.
func (x *exchange) countUsage() {
	in, status := x.findings.clean, x.findings.status
	x.findings.clean = nil // free the memory, because a stream may last for hours
	if in == nil || x.proxy.options.Usage == nil || status >= statusClientGone || status == http.StatusNotFound ||
		status == http.StatusMethodNotAllowed {
		return
	}
	x.proxy.options.Usage.Count(usage.Request{
		Tenant: in.Tenant, Host: x.host.Name, Client: x.client.Addr(), Parsed: in.Request, Rules: in.Rules.Base(),
		Masks: func() *mask.Set { return in.Rules.Mask(in.Now) },
	})
}

// trace records a span for a malicious request and sets its trace ID on the events. Other requests cost no span.
func (x *exchange) trace(events []fleet.Event, blocked bool) {
	_, span := x.proxy.options.Telemetry.Tracer.Start(context.WithoutCancel(x.r.Context()), "malicious request",
		trace.WithTimestamp(x.start), trace.WithNewRoot(), trace.WithAttributes(
			attribute.String("tenant", string(x.host.Tenant)), attribute.String("host", string(x.host.Name)),
			attribute.String("request_id", x.id), attribute.Bool("blocked", blocked),
		))
	defer span.End()
	if id := span.SpanContext().TraceID(); id.IsValid() {
		for i := range events {
			events[i].TraceID = id.String()
		}
	}
}
