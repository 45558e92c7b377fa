package waf

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/corazawaf/coraza/v3/types"

	"github.com/edgefleet/edgefleet/fleet"
)

// ResponseLimit is how many bytes at the beginning of a response are inspected, before and after they are inflated.
const ResponseLimit = 64 << 10

// Response is what an origin answered.
type Response struct {
	Status int
	// Body is the beginning of a body that is text, Encoding its Content-Encoding. Only gzip is understood.
	Body     []byte
	Encoding string
}

// IsText reports whether a response with this header is a page or a document of an API. Without a Content-Type, browsers may show a page.
func IsText(h http.Header) bool {
	kind := mediaType(h)
	switch kind {
	case "", "text/html", "text/plain", "text/xml", "application/xml", "application/json", "multipart/byteranges":
		return true
	}
	return strings.HasPrefix(kind, "application/") && (strings.HasSuffix(kind, "+json") || strings.HasSuffix(kind, "+xml"))
}

// judgeResponse decides as for a request. One match is a leak whatever the host's threshold is, as in the core rule set. Events name
// the rules and have nothing of the response: no mask knows what is secret in it.
func (e *Engine) judgeResponse(ctx context.Context, in Input, d Decision) Decision {
	var f findings
	d.EngineError = errors.Join(d.EngineError,
		e.fence(ctx, in, partCRS, func() (err error) {
			if !in.Rules.EngineOff() {
				f.crs, err = e.inspect(ctx, in, nil)
			}
			return err
		}),
		e.fence(ctx, in, "disable", func() error {
			if len(f.crs.matches) == 0 {
				return nil
			}
			f.rules = in.Rules.Evaluate(in.Request, in.Now)
			f.crs.matches = slices.DeleteFunc(f.crs.matches, func(m types.MatchedRule) bool {
				return f.rules.Disabled(fleet.AttackInfoLeak, strconv.Itoa(m.Rule().ID()), nil)
			})
			f.patch(in.Request)
			return nil
		}),
	)
	if d.EngineError != nil {
		d.Failed = []fleet.FailCause{fleet.FailEngineError}
	}
	f.crs.score = criticalScore * len(f.crs.matches)
	d.Malicious = f.crs.score > 0
	return e.verdict(ctx, in, d, f)
}

// leaks runs the response phases.
func (e *Engine) leaks(ctx context.Context, tx types.Transaction, r *Response) (result inspection, err error) {
	tx.ProcessRequestHeaders() // in which the rule set sets its variables
	tx.AddResponseHeader("Content-Type", "text/plain")
	tx.ProcessResponseHeaders(r.Status, "HTTP/1.1")
	text, ok := r.text()
	if !ok {
		e.incomplete(ctx, "response_encoding")
	}
	if _, _, err := tx.WriteResponseBody(text); err != nil {
		return result, fmt.Errorf("write response: %w", err)
	}
	if _, err := tx.ProcessResponseBody(); err != nil {
		return result, fmt.Errorf("process response: %w", err)
	}
	for _, m := range tx.MatchedRules() {
		if id := m.Rule().ID(); id >= firstLeak && id < firstLeakEvaluation && staticMessage(m.Rule()) != "" {
			result.matches = append(result.matches, m)
		}
	}
	return result, nil
}

// Rules of the core rule set from the first of these up to, and without, the second detect leaks.
const firstLeak, firstLeakEvaluation = 950_000, 959_000

// text is what the client reads of Body; false if that cannot be known.
func (r *Response) text() ([]byte, bool) {
	if len(r.Body) == 0 || r.Encoding == "" || strings.EqualFold(r.Encoding, "identity") {
		return r.Body[:min(len(r.Body), ResponseLimit)], true
	}
	z, err := gzip.NewReader(bytes.NewReader(r.Body))
	if err != nil {
		return nil, false
	}
	text, err := io.ReadAll(io.LimitReader(z, ResponseLimit))
	return text, err == nil || errors.Is(err, io.ErrUnexpectedEOF) // it is the beginning only
}
