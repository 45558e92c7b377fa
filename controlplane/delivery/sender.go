package delivery

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// sender makes a single delivery attempt to a receiver.
type sender struct {
	Receiver
	target fleet.IntegrationTarget
	client *http.Client
	// last and lastErr record the latest round trip, because the chat libraries return opaque errors.
	last    *http.Response
	lastErr error
	// ctx is applied to the requests of chat libraries, which take no context. It is nil for other deliveries.
	ctx context.Context
}

func newSender(r Receiver, target fleet.IntegrationTarget) *sender {
	l := &sender{Receiver: r, target: target}
	l.client = &http.Client{
		Transport: limitedTransport{l, &http.Transport{
			DialContext: l.dialer().DialContext, TLSClientConfig: l.tlsConfig(), TLSHandshakeTimeout: 5 * time.Second,
			ForceAttemptHTTP2: true, DisableKeepAlives: true, DisableCompression: true,
			MaxResponseHeaderBytes: maxResponseBytes,
		}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Timeout:       Timeout,
	}
	return l
}

func (l *sender) close() { l.client.CloseIdleConnections() }

// dialer checks each address before connecting, which prevents DNS rebinding.
func (l *sender) dialer() *net.Dialer {
	return &net.Dialer{Timeout: 5 * time.Second, Control: func(_, address string, _ syscall.RawConn) error {
		a, err := netip.ParseAddrPort(address)
		if err != nil {
			return fleet.Invalid("url", "cannot parse the dialed address")
		}
		return fleet.CheckTargetAddr(a.Addr(), l.Allowed, l.EdgeAddrs)
	}}
}

func (l *sender) tlsConfig() *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS12}
	if l.Spec.CA != "" {
		c.RootCAs = x509.NewCertPool()
		c.RootCAs.AppendCertsFromPEM([]byte(l.Spec.CA)) // an empty pool rejects every certificate
	}
	return c
}

// errRetryBlocked stops libraries from retrying. The leader schedules and counts retries.
var errRetryBlocked = errors.New("only one request per delivery is allowed")

// limitedTransport limits responses to maxResponseBytes and records the result of each round trip. It allows a chat
// library only one request.
type limitedTransport struct {
	l  *sender
	rt http.RoundTripper
}

func (b limitedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if b.l.ctx != nil {
		if b.l.last != nil || b.l.lastErr != nil {
			return nil, errRetryBlocked
		}
		req = req.WithContext(b.l.ctx)
	}
	res, err := b.rt.RoundTrip(req)
	b.l.last, b.l.lastErr = res, err
	if err != nil {
		return nil, err
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(res.Body, maxResponseBytes), res.Body}
	return res, nil
}

// post sends req and derives the outcome from the status code alone.
func (l *sender) post(ctx context.Context, req *http.Request) Outcome {
	for name, value := range l.Secret.Headers {
		req.Header.Set(name, value)
	}
	req.Header.Set("User-Agent", "Edgefleet")
	res, err := l.client.Do(req)
	if err != nil {
		return failure(ctx, err)
	}
	defer func() { _ = res.Body.Close() }()
	_, _ = io.Copy(io.Discard, res.Body) // some receivers treat an unread response as a failure
	return outcomeOf(res)
}

// Check rejects a receiver whose host currently resolves to a forbidden address.
func Check(
	ctx context.Context, r Receiver, lookup func(ctx context.Context, network, host string) ([]netip.Addr, error),
) error {
	target, err := fleet.ParseIntegrationTarget(r.Secret.URL)
	if err != nil || target.Host == "" {
		return err
	}
	if a, err := netip.ParseAddr(target.Host); err == nil {
		return fleet.CheckTargetAddr(a, r.Allowed, r.EdgeAddrs)
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	addrs, err := lookup(ctx, "ip", target.Host)
	if err != nil || len(addrs) == 0 {
		return fleet.Invalid("url", "cannot resolve %s: %s", target.Host, cause(err))
	}
	for _, a := range addrs {
		if err := fleet.CheckTargetAddr(a, r.Allowed, r.EdgeAddrs); err != nil {
			return err
		}
	}
	return nil
}

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.As(err, &t) && t.Timeout()
}

// cause returns a description of err that contains no secrets.
func cause(err error) string {
	var dns *net.DNSError
	var unknown x509.UnknownAuthorityError
	var name x509.HostnameError
	var invalid x509.CertificateInvalidError
	var alert tls.AlertError
	var header tls.RecordHeaderError
	switch {
	case errors.As(err, &dns) && dns.IsNotFound:
		return "the hostname is not in DNS"
	case errors.As(err, &dns):
		return "the DNS lookup failed"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "the connection was refused"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "the network is unreachable from the control plane"
	case errors.As(err, &unknown):
		return "the receiver's certificate is from an untrusted CA: provide the CA certificate with --ca"
	case errors.As(err, &name):
		return "the receiver's certificate does not match its hostname"
	case errors.As(err, &invalid):
		return "the receiver's certificate is invalid or expired"
	case errors.As(err, &alert), errors.As(err, &header):
		return "the TLS handshake failed"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET),
		errors.Is(err, syscall.EPIPE):
		return "the receiver closed the connection without a response"
	}
	return "the connection failed"
}
