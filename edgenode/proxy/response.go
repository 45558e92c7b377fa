package proxy

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/waf"
)

// responseWait bounds how long the beginning of a response is held back for more of it: text may be a stream.
const responseWait = 250 * time.Millisecond

var errWithheld = errors.New("the response is withheld")

// judgeResponse returns an origin's response if the client may have it; if not, the client is answered.
func (x *exchange) judgeResponse(ctx context.Context, res *http.Response) (*http.Response, error) {
	in := *x.asked
	x.asked = nil // a stream may last for hours
	if res.StatusCode == http.StatusSwitchingProtocols || !waf.IsText(res.Header) {
		if t := x.snapshot.Trials[x.host.Name]; t != nil && t.Before.Sensitivity.InspectResponses && !x.detected {
			t.Pass() // of a change that turns inspection on, only pages say something
		}
		return res, nil
	}
	p := peek(res)
	in.Response = &waf.Response{Status: res.StatusCode, Body: p.held, Encoding: res.Header.Get("Content-Encoding")}
	ctx, cancel := context.WithTimeout(ctx, x.proxy.limits.JudgeTimeout)
	defer cancel()
	d := x.ask(ctx, in)
	x.tried(ctx, d, in)
	if d.Block {
		x.block(d, in) //nolint:contextcheck // the exchange carries its request and so its context
		return nil, errors.Join(errWithheld, p.Close())
	}
	return &p.whole, nil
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
