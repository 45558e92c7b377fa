// Package client is the Go SDK for the Edgefleet API. [Client] has one method per operation. Package apiv1 defines the
// request and response bodies, and package fleet defines the stored objects.
//
// # Errors
//
// An API error is an [*apiv1.Problem]. Test its kind with [errors.Is] and the errors of package fleet, such as
// [fleet.ErrNotFound]. If no member is reachable, the error wraps [fleet.ErrUnavailable]. A change that needs
// two-person approval returns an [*apiv1.PendingApprovalError].
//
// # Failover and retries
//
// A Client fails over between control plane members. Reads are retried when a member is unreachable. Mutations carry an
// idempotency key and are retried while their outcome is unknown, so they take effect at most once. If the outcome is
// still unknown at the timeout, the error wraps [fleet.ErrOutcomeUnknown].
//
// # Lists, updates and watches
//
// List methods fetch all pages, unless [Limit] or [Cursor] selects a part. Methods that change an existing object take
// a [Precondition]. Watch methods report each change of an object; see [WatchOptions].
package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// Options configures a Client.
type Options struct {
	// Addrs are the members' API addresses, as host:port or https URLs. They are tried in order.
	Addrs []string
	// Token is the API token. It may be empty for unauthenticated calls.
	Token string
	// CACert is the PEM certificate of the API's CA. If empty, the system roots are used.
	CACert []byte
	// TLS overrides the TLS configuration built from CACert.
	TLS *tls.Config
	// Key is the idempotency key for every mutation. If empty, each mutation gets a random key.
	Key string
	// Reason is recorded in the audit log with every mutation.
	Reason string
	// Timeout limits a call, including retries. The default is 30 seconds.
	Timeout time.Duration
	// Reads sets the read consistency. The zero value is linearizable.
	Reads ReadOptions
}

// ReadOptions sets the consistency of reads.
type ReadOptions struct {
	// Stale lets any member respond from its local state, even without a leader.
	Stale bool
	// MaxAge fails a stale read if the member has had no contact with the leader for this long. Zero means no limit.
	MaxAge time.Duration
	// OnFreshness, if set, is called with the freshness of each read response.
	OnFreshness func(Freshness)
}

// maxBody is the maximum size of a response body in bytes.
const maxBody = 64 << 20

// dialTimeout limits a connection attempt, so that an unreachable member does not block failover.
const dialTimeout = 5 * time.Second

// Client is an API client. It is safe for concurrent use.
type Client struct {
	addrs []string
	token string
	key   string
	// reason is sent with every request and recorded with mutations.
	reason  string
	timeout time.Duration
	reads   ReadOptions
	http    *http.Client
	// stream shares the transport of http but has no overall timeout.
	stream *http.Client
}

// New validates o and returns a Client. It does not connect.
func New(o Options) (*Client, error) {
	if len(o.Addrs) == 0 {
		return nil, fleet.Invalid("addr", "no API address: set FLEETCTL_ADDR, pass --addr, or create a context")
	}
	tc := o.TLS
	if tc == nil {
		tc = &tls.Config{MinVersion: tls.VersionTLS13}
		if len(o.CACert) > 0 {
			tc.RootCAs = x509.NewCertPool()
			if !tc.RootCAs.AppendCertsFromPEM(o.CACert) {
				return nil, fleet.Invalid("cacert", "the CA file contains no PEM certificate")
			}
		}
	}
	c := &Client{token: o.Token, key: o.Key, reason: o.Reason, reads: o.Reads}
	for _, a := range o.Addrs {
		if !strings.Contains(a, "://") {
			a = "https://" + a
		}
		u, err := url.Parse(a)
		if err != nil || u.Host == "" || u.Scheme != "https" {
			return nil, fleet.Invalid("addr", "%q is not an API address such as 127.0.0.1:8440 or https://api.example.net", a)
		}
		c.addrs = append(c.addrs, strings.TrimSuffix(u.String(), "/"))
	}
	if o.Timeout == 0 {
		o.Timeout = 30 * time.Second
	}
	c.timeout = o.Timeout
	transport := &http.Transport{
		TLSClientConfig: tc, ForceAttemptHTTP2: true,
		DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, TLSHandshakeTimeout: dialTimeout,
		// A stream may be idle for hours, so pings detect a dead member.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 15 * time.Second, PingTimeout: 10 * time.Second},
	}
	// The API never redirects. Following a redirect could leak the token to another server.
	noRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	c.http = &http.Client{Timeout: o.Timeout, Transport: transport, CheckRedirect: noRedirect}
	c.stream = &http.Client{Transport: transport, CheckRedirect: noRedirect}
	return c, nil
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Do sends an arbitrary request, for cases that no typed method covers. It encodes the value in as JSON and decodes the
// response into out. Either may be nil.
func (c *Client) Do(ctx context.Context, method, path string, query url.Values, in, out any, opts ...Option) error {
	raw, err := c.Raw(ctx, method, path, query, in, opts...)
	if err != nil || out == nil {
		return err
	}
	if err := json.Unmarshal(raw, out); err != nil {
		return fmt.Errorf("decode response of %s %s: %w", method, path, err)
	}
	return nil
}

// Raw is like Do but returns the undecoded response body.
func (c *Client) Raw(ctx context.Context, method, path string, query url.Values, in any, opts ...Option) ([]byte, error) {
	return c.do(ctx, newRequest(method, path, query, in, opts))
}

// do sends r with the retry policy of its method and returns the response body.
func (c *Client) do(ctx context.Context, r request) ([]byte, error) {
	if r.in != nil {
		var err error
		if r.body, err = json.Marshal(r.in); err != nil {
			return nil, fmt.Errorf("encode request: %w", err)
		}
	}
	if r.method == http.MethodGet {
		r.query = c.withConsistency(r.query)
	}
	if r.method == http.MethodGet || c.token == "" || r.noRetry {
		return c.roundTrip(ctx, r)
	}
	return c.mutate(ctx, r)
}

// roundTrip sends r with failover and reads the response.
func (c *Client) roundTrip(ctx context.Context, r request) ([]byte, error) {
	res, err := c.send(ctx, c.http, r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = res.Body.Close() }() // the body is fully read or abandoned
	raw, err := readResponse(res)
	if err == nil && r.method == http.MethodGet {
		for _, notify := range []func(Freshness){c.reads.OnFreshness, r.onFreshness} {
			if notify != nil {
				notify(parseFreshness(res.Header))
			}
		}
	}
	var p *apiv1.Problem
	if errors.Is(err, fleet.ErrUnavailable) && r.method != http.MethodGet && !errors.As(err, &p) {
		return nil, outcomeUnknownError{err} // truncated response
	}
	return raw, err
}

// send tries each address in order. It fails over only if r is a read or was certainly not sent.
func (c *Client) send(ctx context.Context, h *http.Client, r request) (*http.Response, error) {
	var last error
	for i, addr := range c.addrs {
		res, err := c.sendTo(ctx, h, addr, r)
		if err == nil {
			return res, nil
		}
		last = err
		if ctx.Err() != nil || !notSent(err) && r.method != http.MethodGet {
			err := unreachableError(ctx, c.addrs[:i+1], last)
			if r.method != http.MethodGet && !notSent(last) {
				return nil, outcomeUnknownError{err}
			}
			return nil, err
		}
	}
	return nil, unreachableError(ctx, c.addrs, last)
}

func (c *Client) sendTo(ctx context.Context, h *http.Client, addr string, r request) (*http.Response, error) {
	u := addr + r.path
	if len(r.query) > 0 {
		u += "?" + r.query.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, r.method, u, bytes.NewReader(r.body))
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	maps.Copy(req.Header, r.header)
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	if c.reason != "" {
		req.Header.Set("Edgefleet-Reason", c.reason)
	}
	if r.body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	res, err := h.Do(req.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil && connected.Load() {
		err = connectedError{err}
	}
	return res, err
}

// connectedError marks a request that obtained a connection and so may have been sent. The transport itself retries a
// request with an idempotency key when the connection breaks, so a final dial error does not prove that the first
// attempt was not delivered.
type connectedError struct{ error }

// Unwrap returns the underlying error.
func (e connectedError) Unwrap() error { return e.error }

// notSent reports whether the request certainly did not reach the API, so that failover is safe.
func notSent(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial" && !errors.As(err, new(connectedError))
}

func unreachableError(ctx context.Context, addrs []string, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	var unknown x509.UnknownAuthorityError
	var wrapped *url.Error
	if errors.As(err, &wrapped) {
		err = wrapped.Err // drop the URL, because the messages below name the addresses
	}
	switch {
	case errors.Is(err, fleet.ErrDenied): // a CA pin mismatch already carries its own advice
		return fleet.NewError(fleet.ErrDenied, "token", "the API at %s: %v", strings.Join(addrs, ", "), err)
	case errors.As(err, &unknown):
		return fleet.NewError(fleet.ErrUnavailable, "cacert",
			"the API at %s has a certificate from an unknown CA: set FLEETCTL_CACERT to the cluster's api-ca.crt",
			strings.Join(addrs, ", "))
	case errors.Is(err, context.DeadlineExceeded) && !notSent(err):
		return fleet.NewError(fleet.ErrTimeout, "addr", "the API at %s did not respond in time: %v",
			strings.Join(addrs, ", "), err)
	}
	return fleet.NewError(fleet.ErrUnavailable, "addr",
		"the API at %s cannot be reached (%v): check the address (FLEETCTL_ADDR, --addr or --address), or try another member",
		strings.Join(addrs, ", "), err)
}

func readResponse(res *http.Response) ([]byte, error) {
	body, err := io.ReadAll(io.LimitReader(res.Body, maxBody+1))
	if err != nil {
		return nil, fmt.Errorf("%w: read response: %w", fleet.ErrUnavailable, err)
	}
	if len(body) > maxBody {
		return nil, fmt.Errorf("%w: the response exceeds %d bytes: request fewer items", fleet.ErrTooLarge, maxBody)
	}
	if res.StatusCode == http.StatusAccepted {
		pending := &apiv1.PendingApprovalError{}
		if err := json.Unmarshal(body, &pending.Approval); err == nil && pending.ID != "" {
			return nil, pending
		}
	}
	if res.StatusCode < 300 {
		return body, nil
	}
	p := &apiv1.Problem{}
	if err := json.Unmarshal(body, p); err != nil || p.Kind == "" {
		return nil, fmt.Errorf("%w: the server returned %s, which is not an Edgefleet API error: check the address",
			fleet.ErrUnavailable, res.Status)
	}
	return nil, p
}
