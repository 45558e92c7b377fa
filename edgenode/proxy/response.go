package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/waf"
)

// responseWait limits how long the start of a response is buffered for inspection, because it may be a stream.
const responseWait = 250 * time.Millisecond

// screenResponse inspects the beginning of a response. It returns a *rejection if the response must be withheld.
func (x *exchange) screenResponse(ctx context.Context, res *http.Response) (*http.Response, error) {
	if res.StatusCode == http.StatusSwitchingProtocols || !waf.IsText(res.Header) {
		x.takeParsed() // release the parsed request
		if t := x.snapshot.Canaries[x.host.Name]; t != nil && t.Before.Sensitivity.InspectResponses && !x.isDetected() {
			t.RecordPass() // a canary that already inspected responses counts a non-text response as a pass
		}
		return res, nil
	}
	n := x.newInspection()
	response := &waf.Response{Status: res.StatusCode, Encoding: res.Header.Get("Content-Encoding")}
	if err := n.ticket.Reserve(waf.ResponseLimit); err != nil {
		defer n.release()
		return withhold(res, n.shed(ctx, err))
	}
	if !n.enforced {
		res.Body = &monitoredResponse{ReadCloser: res.Body, inspection: n, response: response}
		return res, nil
	}
	defer n.release()
	p := peek(res)
	response.Body = p.buffered
	return withhold(&p.response, n.inspect(ctx, segment{response: response}))
}

// withhold closes res if err is not nil.
func withhold(res *http.Response, err error) (*http.Response, error) {
	if err != nil {
		return nil, errors.Join(err, res.Body.Close())
	}
	return res, nil
}

// monitoredResponse copies the beginning of a response body while it is forwarded, and then queues it for inspection.
type monitoredResponse struct {
	io.ReadCloser
	// inspection is nil once the copy is queued.
	inspection *inspection
	response   *waf.Response
}

// Read implements io.Reader.
func (m *monitoredResponse) Read(p []byte) (int, error) {
	n, err := m.ReadCloser.Read(p)
	if m.inspection != nil {
		m.response.Body = append(m.response.Body, p[:min(n, waf.ResponseLimit-len(m.response.Body))]...)
		if err != nil || len(m.response.Body) == waf.ResponseLimit {
			m.submit()
		}
	}
	return n, err
}

// Close implements io.Closer.
func (m *monitoredResponse) Close() error {
	m.submit()
	return m.ReadCloser.Close()
}

func (m *monitoredResponse) submit() {
	if n := m.inspection; n != nil {
		n.enqueue(n.x.proxy.background.ctx, segment{response: m.response, reserved: waf.ResponseLimit})
		n.release()
		m.inspection, m.response = nil, nil
	}
}

// peeked is the body of a response whose prefix has been read.
type peeked struct {
	// response is the copy of origin that is forwarded. It is a copy because a pending read may still write trailers to
	// origin.
	response http.Response
	origin   *http.Response
	// buffered holds the bytes not yet forwarded, err the error that ended the body, and pending the read in progress.
	buffered []byte
	err      error
	pending  chan chunk
}

type chunk struct {
	data []byte
	err  error
}

// peek reads the inspected prefix of res, or as much of it as arrives within responseWait.
func peek(res *http.Response) *peeked {
	p := &peeked{response: *res, origin: res}
	p.response.Body, p.response.Trailer = p, res.Trailer.Clone()
	timeout, buf := time.After(responseWait), make([]byte, bufferSize/2)
	for p.err == nil && len(p.buffered) < waf.ResponseLimit {
		pending := make(chan chunk, 1)
		go func() { // ends at the latest when the body is closed
			n, err := res.Body.Read(buf)
			pending <- chunk{buf[:n], err}
		}()
		select {
		case c := <-pending:
			p.buffered, p.err = append(p.buffered, c.data...), c.err
		case <-timeout:
			p.pending = pending
			return p
		}
	}
	return p
}

// Read implements io.Reader.
func (p *peeked) Read(b []byte) (n int, _ error) {
	if len(p.buffered) == 0 && p.pending != nil {
		c := <-p.pending
		p.buffered, p.err, p.pending = c.data, c.err, nil
	}
	if len(p.buffered) > 0 {
		n = copy(b, p.buffered)
		p.buffered = p.buffered[n:]
		return n, nil
	}
	if p.err == nil {
		n, p.err = p.origin.Body.Read(b)
	}
	if p.err != nil {
		p.response.Trailer = p.origin.Trailer
	}
	return n, p.err
}

// Close implements io.Closer.
func (p *peeked) Close() error { return p.origin.Body.Close() }

// inspectableEncoding reduces the client's Accept-Encoding to gzip or identity. Otherwise a client could request an
// encoding that the rules cannot read.
func inspectableEncoding(h http.Header) string {
	for coding := range strings.SplitSeq(strings.Join(h["Accept-Encoding"], ","), ",") {
		if name, _, _ := strings.Cut(coding, ";"); strings.EqualFold(strings.TrimSpace(name), "gzip") {
			return strings.TrimSpace(coding)
		}
	}
	return "identity"
}
