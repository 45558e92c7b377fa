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

// responseWait bounds how long the beginning of a response is held back for more of it: text may be a stream.
const responseWait = 250 * time.Millisecond

// screenResponse inspects the beginning of a response. It returns a *rejection if the response must be withheld.
func (x *exchange) screenResponse(ctx context.Context, res *http.Response) (*http.Response, error) {
	if res.StatusCode == http.StatusSwitchingProtocols || !waf.IsText(res.Header) {
		x.lastParsed() // is no longer needed
		if t := x.snapshot.Trials[x.host.Name]; t != nil && t.Before.Sensitivity.InspectResponses && !x.isDetected() {
			t.Pass() // a change that turns on response inspection is only tested by text responses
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
	response.Body = p.held
	return withhold(&p.whole, n.inspect(ctx, segment{response: response}))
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

// peeked is the body of a response whose beginning was read.
type peeked struct {
	// whole stands for origin, into which a read that is under way may write trailers.
	whole  http.Response
	origin *http.Response
	// held is what was read and not handed on, err what ended the body, and coming a read that is under way.
	held   []byte
	err    error
	coming chan chunk
}

type chunk struct {
	data []byte
	err  error
}

// peek reads as much of res as is inspected, or as comes within responseWait.
func peek(res *http.Response) *peeked {
	p := &peeked{whole: *res, origin: res}
	p.whole.Body, p.whole.Trailer = p, res.Trailer.Clone()
	late, buf := time.After(responseWait), make([]byte, bufferSize/2)
	for p.err == nil && len(p.held) < waf.ResponseLimit {
		coming := make(chan chunk, 1)
		go func() { // ends with the body at the latest
			n, err := res.Body.Read(buf)
			coming <- chunk{buf[:n], err}
		}()
		select {
		case c := <-coming:
			p.held, p.err = append(p.held, c.data...), c.err
		case <-late:
			p.coming = coming
			return p
		}
	}
	return p
}

// Read implements io.Reader.
func (p *peeked) Read(b []byte) (n int, _ error) {
	if len(p.held) == 0 && p.coming != nil {
		c := <-p.coming
		p.held, p.err, p.coming = c.data, c.err, nil
	}
	if len(p.held) > 0 {
		n = copy(b, p.held)
		p.held = p.held[n:]
		return n, nil
	}
	if p.err == nil {
		n, p.err = p.origin.Body.Read(b)
	}
	if p.err != nil {
		p.whole.Trailer = p.origin.Trailer
	}
	return n, p.err
}

// Close implements io.Closer.
func (p *peeked) Close() error { return p.origin.Body.Close() }

// readable is what is left of a client's Accept-Encoding for a response that is inspected: else it could ask for one that the rules cannot read.
func readable(h http.Header) string {
	for coding := range strings.SplitSeq(strings.Join(h["Accept-Encoding"], ","), ",") {
		if name, _, _ := strings.Cut(coding, ";"); strings.EqualFold(strings.TrimSpace(name), "gzip") {
			return strings.TrimSpace(coding)
		}
	}
	return "identity"
}
