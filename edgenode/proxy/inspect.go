package proxy

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/admission"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

const (
	// maxBacklogBytes limits the gRPC messages of one monitored call that wait for inspection. Further messages are
	// forwarded uninspected until the backlog shrinks.
	maxBacklogBytes = 1 << 20
	// segmentBytes is the overhead that each segment adds to the size of the backlog.
	segmentBytes = 256
)

// errIncomplete is returned for an open segment that shows no attack but cannot be forwarded until more of the body
// arrives.
var errIncomplete = errors.New("the body received so far does not pass as a complete body")

// segment is the part of an exchange that is inspected together with the request line and headers: the prefix of the
// body, one gRPC message or the response.
type segment struct {
	body    []byte
	trailer http.Header
	// open reports that the body has paused. A later segment starts with the same bytes.
	open bool
	// stalled reports that an open segment failed to pass and that no further bytes arrived for uploadDelay.
	stalled bool
	// truncated reports that the body or message continues beyond the inspection limit.
	truncated bool
	// compressed is the flag of a gRPC message.
	compressed bool
	response   *waf.Response
	// reserved is the memory to release after the inspection.
	reserved int
}

// inspection runs the segments of a request, or its response, through admission control and the Inspector.
type inspection struct {
	x      *exchange
	ticket *admission.Ticket
	// enforced reports that bytes are held until they have passed. Otherwise they are inspected in the background.
	enforced bool
	// refs counts the users of the inspection: the producer of segments, and the goroutine that processes the backlog.
	refs atomic.Int32
	done chan struct{}

	mu           sync.Mutex
	backlog      []segment
	backlogBytes int
	working      bool
}

// admit applies IP lists, rate limits and inspection to the request. It reports whether the request may be forwarded.
// If not, the client has received a response.
func (x *exchange) admit() bool {
	x.header = x.r.Header
	x.openBody()
	err := x.screen(x.r.Context())
	if err != nil {
		x.reject(err)
	}
	return err == nil
}

func (x *exchange) screen(ctx context.Context) error {
	if err := x.enter(); err != nil {
		return err
	}
	set := x.host.Rules
	var head *request.Request // parsed before admission only if a rule needs it
	if set.HasRequestConditions() {
		head = x.head()
	}
	x.headers = set.Headers(head, x.start)
	if x.mode = set.Mode(x.host.Mode, "", head, x.start).Mode; x.mode == fleet.ModeOff {
		return nil
	}
	x.source = x.snapshot.Listed(x.host, x.client.Addr(), x.proxy.options.Geolocate, x.start)
	if x.source == rules.SourceDeny {
		return x.rejectDenylisted()
	}
	if !rules.Inspects(x.mode, x.source) {
		return nil
	}
	if err := x.rateLimit(ctx, head); err != nil {
		return err
	}
	x.inspectResponse = x.host.Sensitivity.InspectResponses
	x.enforced = rules.Blocks(x.mode, x.source) || set.BlocksWhileMonitoring(head, x.start)
	n := x.newInspection()
	if !x.enforced {
		ctx = x.proxy.background.ctx
	}
	if x.body != nil || !x.enforced {
		x.r.Header = x.header.Clone() // forwarding edits the headers while the inspection reads them
	}
	if x.body == nil {
		defer n.release()
		return n.submit(ctx, segment{})
	}
	x.header.Del("Expect") // the managed rules forbid it, but the edge handles it itself
	x.scanner = x.startScanner(ctx, n)
	if !x.enforced {
		return nil
	}
	<-x.scanner.released
	x.r.Header.Del("Expect") // the scanner has requested the body from the client
	return x.body.err()
}

// newInspection returns an inspection that the caller must release.
func (x *exchange) newInspection() *inspection {
	n := &inspection{x: x, enforced: x.enforced, done: make(chan struct{})}
	n.ticket = x.proxy.admission.Open(x.host.Tenant,
		admission.Client{Network: rules.ClientNetwork(x.client.Addr()), Background: !n.enforced})
	n.refs.Store(1)
	if !n.enforced {
		x.proxy.background.add(n)
	}
	return n
}

func (n *inspection) release() {
	if n.refs.Add(-1) > 0 {
		return
	}
	n.ticket.Close()
	if !n.enforced {
		n.x.proxy.background.remove(n)
	}
	close(n.done)
}

// submit inspects seg at once if the inspection is enforced, and in the background otherwise.
func (n *inspection) submit(ctx context.Context, seg segment) error {
	if n.enforced {
		return n.inspect(ctx, seg)
	}
	n.enqueue(ctx, seg)
	return nil
}

// enqueue adds seg to the backlog. It does not wait.
func (n *inspection) enqueue(ctx context.Context, seg segment) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if last := len(n.backlog) - 1; last >= 0 && n.backlog[last].open {
		n.backlog = n.backlog[:last] // seg starts with the same bytes and supersedes the open segment
		n.backlogBytes -= segmentBytes
	}
	err := admission.ErrOverQuota
	if n.backlogBytes < maxBacklogBytes {
		err = nil
	}
	if err == nil && !n.working {
		// The backlog keeps the request's headers in memory, possibly after the exchange has ended.
		if err = n.ticket.Reserve(n.x.headSize()); err == nil {
			n.working = true
			n.refs.Add(1)
			go n.work(ctx)
		}
	}
	if err != nil {
		n.ticket.Release(seg.reserved)
		_ = n.shed(ctx, err) // only an enforced inspection fails
		return
	}
	n.backlog = append(n.backlog, seg)
	n.backlogBytes += segmentBytes + seg.reserved
}

// work inspects the backlog until it is empty.
func (n *inspection) work(ctx context.Context) {
	defer n.release()
	for seg, ok := n.dequeue(); ok; seg, ok = n.dequeue() {
		func() {
			defer n.x.recoverTo(new(error))
			_ = n.inspect(ctx, seg) // the bytes have been forwarded
		}()
		n.ticket.Release(seg.reserved)
	}
}

func (n *inspection) dequeue() (segment, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.backlog) == 0 {
		n.backlog, n.working = nil, false
		n.ticket.Release(n.x.headSize())
		return segment{}, false
	}
	seg := n.backlog[0]
	n.backlog[0], n.backlog = segment{}, n.backlog[1:]
	n.backlogBytes -= segmentBytes + seg.reserved
	return seg, true
}

// inspect waits for a slot, then parses and inspects seg. It returns nil if seg may be forwarded, and otherwise a
// *rejection, errIncomplete or the cause of ctx.
func (n *inspection) inspect(ctx context.Context, seg segment) error {
	size := n.x.headSize() + len(seg.body)
	if seg.response != nil {
		size = len(seg.response.Body) / 8 // few rules apply to a response
	}
	var delay rateDelay
	var verdict error
	err := n.ticket.Run(ctx, size, func() { delay, verdict = n.evaluate(ctx, seg) })
	switch {
	case errors.Is(err, admission.ErrOverloaded):
		return n.shed(ctx, err)
	case err != nil:
		return err
	case verdict != nil:
		return verdict
	}
	return n.x.waitForRate(ctx, delay)
}

// evaluate is the part of inspect that runs in a slot.
func (n *inspection) evaluate(ctx context.Context, seg segment) (delay rateDelay, err error) {
	x := n.x
	if seg.response != nil {
		in := x.input(x.takeParsed())
		in.Response = seg.response
		return delay, n.applyDecision(ctx, x.proxy.options.Inspector.Inspect(ctx, in), in)
	}
	if seg.compressed {
		if seg, err = n.inflate(seg); err != nil {
			return delay, err
		}
	}
	if seg.open {
		return n.evaluateOpen(ctx, seg)
	}
	in := x.input(x.parse(seg))
	if delay, err = n.takeRate(in, seg); err != nil {
		return delay, err
	}
	d := x.proxy.options.Inspector.Inspect(ctx, in)
	if err := n.applyDecision(ctx, d, in); err != nil {
		return delay, err
	}
	x.retainParsed(in, len(d.Events) == 0 && d.EngineError == nil && !in.RulesMissing)
	if rules.RejectsPath(x.mode, x.source, in.Request) { // checked after inspection, so that the attempt is reported
		return delay, x.newRejection(string(rules.BlockedPath), http.StatusBadRequest)
	}
	return delay, nil
}

// evaluateOpen inspects a body that has paused. Its bytes are forwarded only if they would pass as a complete body,
// because the rules cannot inspect a document that does not parse. They are reported or blocked only if they are also
// malicious as a truncated body, for which parse errors are ignored.
func (n *inspection) evaluateOpen(ctx context.Context, seg segment) (delay rateDelay, err error) {
	x := n.x
	inspect := func() (waf.Input, waf.Decision) {
		in := x.input(x.parse(seg))
		in.Uncounted = true // only the final segment counts in metrics
		return in, x.proxy.options.Inspector.Inspect(ctx, in)
	}
	if n.enforced {
		in, d := inspect()
		switch {
		case d.Block && !seg.stalled: // the rest of the body may make it harmless
			return delay, errIncomplete
		case d.Block:
			err = errIncomplete
		case rules.RejectsPath(x.mode, x.source, in.Request):
			return delay, x.newRejection(string(rules.BlockedPath), http.StatusBadRequest)
		default:
			if delay, err = n.takeRate(in, seg); err != nil || len(d.Events) == 0 {
				return delay, err
			}
		}
	}
	seg.truncated = true
	in, d := inspect()
	if d.Block && d.Reason != rules.BlockedFailure {
		return delay, n.applyDecision(ctx, d, in)
	}
	x.noteFindings(d)
	return delay, err
}

// inflate replaces a compressed gRPC message with its content. Where attacks are blocked, a message that cannot be
// decompressed is rejected. Elsewhere its bytes are inspected as they are.
func (n *inspection) inflate(seg segment) (segment, error) {
	x := n.x
	message, truncated, err := decompress(x.header.Get("Grpc-Encoding"), seg, x.proxy.limits.InspectBytes)
	switch {
	case err == nil:
		seg.body, seg.truncated = message, truncated
	case !rules.Blocks(x.mode, x.source):
	case errors.Is(err, errUnknownCompression):
		return seg, x.newRejection("grpc_encoding", http.StatusUnsupportedMediaType)
	default:
		return seg, x.newRejection("body_malformed", http.StatusBadRequest)
	}
	return seg, nil
}

// takeRate applies the rate limits that are keyed by a value in the body.
func (n *inspection) takeRate(in waf.Input, seg segment) (rateDelay, error) {
	if !n.enforced || len(seg.body) == 0 {
		return rateDelay{}, nil
	}
	return n.x.takeRate(in.Request)
}

// applyDecision records a decision. It returns a *rejection if the decision blocks.
func (n *inspection) applyDecision(ctx context.Context, d waf.Decision, in waf.Input) error {
	n.x.noteFindings(d)
	n.x.recordCanary(ctx, d, in)
	if !d.Block || !n.enforced {
		return nil
	}
	return n.x.blockRejection(d, in)
}

// shed applies the fail policy to a part of the exchange that got no slot or no memory.
func (n *inspection) shed(ctx context.Context, cause error) error {
	x := n.x
	in := x.input(x.head())
	in.Overload = cause
	d := x.proxy.options.Inspector.Inspect(ctx, in)
	if x.shed.CompareAndSwap(false, true) {
		x.proxy.countUninspected(x.host, d.Block)
	}
	if !d.Block || !n.enforced {
		return nil
	}
	return x.blockRejection(d, in)
}

// input returns the Inspector's input for r.
func (x *exchange) input(r *request.Request) waf.Input {
	return waf.Input{
		Tenant: x.host.Tenant, Host: x.name, Mode: x.host.Mode, Rules: x.host.Rules, RulesMissing: x.host.RulesMissing,
		FailPolicy: x.host.FailPolicy, Sensitivity: x.host.Sensitivity, Managed: x.snapshot.Managed, Source: x.source,
		ClientAddr: x.client, Now: x.start, Request: r,
	}
}

// head returns the parsed request without its body.
func (x *exchange) head() *request.Request {
	x.headOnce.Do(func() { x.parsedHead = x.parseWith(x.header, segment{}) })
	return x.parsedHead
}

// parse returns the parsed request with seg as its body. Trailers are inspected as headers.
func (x *exchange) parse(seg segment) *request.Request {
	if x.body == nil {
		return x.head()
	}
	header := x.header
	// net/http removes Transfer-Encoding. Without it and without body bytes, a POST looks malformed to the rules.
	chunked := len(seg.body) == 0 && slices.Contains(x.r.TransferEncoding, "chunked")
	if chunked || len(seg.trailer) > 0 {
		header = maps.Clone(header)
		if chunked {
			header["Transfer-Encoding"] = x.r.TransferEncoding
		}
		for name, values := range seg.trailer {
			header[name] = slices.Concat(header[name], values)
		}
	}
	return x.parseWith(header, seg)
}

func (x *exchange) parseWith(header http.Header, seg segment) *request.Request {
	return request.Parse(request.Input{
		Method: x.r.Method, Scheme: x.scheme, Proto: x.r.Proto, Host: string(x.name), URI: requestTarget(x.r),
		Header: header, Body: seg.body, Truncated: seg.truncated, ClientIP: x.client.Addr(), Instance: x.host.Instance,
		PreservePath: x.host.Forwarding.PreservePath,
	}, request.Limits{})
}

// headSize returns the approximate size of the request line and headers in bytes.
func (x *exchange) headSize() int {
	size := len(x.r.RequestURI)
	for name, values := range x.header {
		for _, v := range values {
			size += len(name) + len(v)
		}
	}
	return size
}

// addWait records time spent waiting for the client or for a rate limit, if it delayed forwarding.
func (x *exchange) addWait(d time.Duration, delayed bool) {
	if delayed {
		x.waited.Add(int64(d))
	}
}

// background tracks the inspections that are not enforced. They may outlive their exchanges.
type background struct {
	// ctx ends when the proxy has drained.
	ctx    context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	running map[*inspection]struct{}
}

func newBackground() *background {
	b := &background{running: map[*inspection]struct{}{}}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b
}

func (b *background) add(n *inspection) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running[n] = struct{}{}
}

func (b *background) remove(n *inspection) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.running, n)
}

// WaitForInspections returns when the background inspections of all requests received so far have ended, or when ctx
// ends. Monitoring reports the events of a request in the background, possibly after its response.
func (p *Proxy) WaitForInspections(ctx context.Context) {
	p.background.mu.Lock()
	running := slices.Collect(maps.Keys(p.background.running))
	p.background.mu.Unlock()
	for _, n := range running {
		select {
		case <-n.done:
		case <-ctx.Done():
			return
		}
	}
}
