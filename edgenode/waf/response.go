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

// ResponseLimit is the length of the inspected prefix of a response in bytes, both before and after decompression.
const ResponseLimit = 64 << 10

// Response is an origin's response.
type Response struct {
	Status int
	// Body is the prefix of a text body, and Encoding its Content-Encoding. Only gzip is supported.
	Body     []byte
	Encoding string
}

// IsText reports whether a response with header h is a web page or an API document. A missing Content-Type counts as
// text, because browsers may render such a response.
func IsText(h http.Header) bool {
	kind := mediaType(h)
	switch kind {
	case "", "text/html", "text/plain", "text/xml", "application/xml", "application/json", "multipart/byteranges":
		return true
	}
	return strings.HasPrefix(kind, "application/") && (strings.HasSuffix(kind, "+json") || strings.HasSuffix(kind, "+xml"))
}

// inspectResponse decides on a response. As in the core rule set, one match is a leak regardless of the host's
// threshold. Events name the rules but contain no response data, because masks cannot identify its secrets.
func (e *Engine) inspectResponse(ctx context.Context, in Input, d Decision) Decision {
	var f findings
	d.EngineError = errors.Join(d.EngineError,
		e.runStage(ctx, in, stageCRS, func() (err error) {
			if !in.Rules.EngineOff() {
				f.crs, err = e.runCRS(ctx, in, nil)
			}
			return err
		}),
		e.runStage(ctx, in, "disable", func() error {
			if len(f.crs.matches) == 0 {
				return nil
			}
			f.rules = in.Rules.Evaluate(in.Request, in.Now)
			f.crs.matches = slices.DeleteFunc(f.crs.matches, func(m types.MatchedRule) bool {
				return f.rules.Disabled(fleet.AttackInfoLeak, strconv.Itoa(m.Rule().ID()), nil)
			})
			f.matchPatches(in.Request)
			return nil
		}),
	)
	if d.EngineError != nil {
		d.Failed = []fleet.FailCause{fleet.FailEngineError}
	}
	f.crs.score = criticalScore * len(f.crs.matches)
	d.Malicious = f.crs.score > 0
	return e.finishDecision(ctx, in, d, f)
}

// runResponsePhases runs the response phases of the core rule set.
func (e *Engine) runResponsePhases(ctx context.Context, tx types.Transaction, r *Response) (result crsResult, err error) {
	tx.ProcessRequestHeaders() // initializes the rule set's variables
	tx.AddResponseHeader("Content-Type", "text/plain")
	tx.ProcessResponseHeaders(r.Status, "HTTP/1.1")
	text, ok := r.text()
	if !ok {
		e.countPartial(ctx, "response_encoding")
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

// CRS rules with an ID in [firstLeak, firstLeakEvaluation) detect data leaks.
const firstLeak, firstLeakEvaluation = 950_000, 959_000

// text returns the decoded prefix of Body, and false if it cannot be decoded.
func (r *Response) text() ([]byte, bool) {
	if len(r.Body) == 0 || r.Encoding == "" || strings.EqualFold(r.Encoding, "identity") {
		return r.Body[:min(len(r.Body), ResponseLimit)], true
	}
	z, err := gzip.NewReader(bytes.NewReader(r.Body))
	if err != nil {
		return nil, false
	}
	text, err := io.ReadAll(io.LimitReader(z, ResponseLimit))
	return text, err == nil || errors.Is(err, io.ErrUnexpectedEOF) // Body is only a prefix, so it may end early
}
