package waf

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/experimental"
	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"
	"github.com/corazawaf/coraza/v3/types"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Rules of our own in the engine: what Coraza itself could not parse.
const (
	ruleBodyError      = 200002
	ruleMultipartError = 200003
	ruleArgumentLimit  = 200004
	ruleArgumentLimit2 = 200005
)

// directives configure Coraza and the core rule set.
const directives = `
SecRuleEngine DetectionOnly
SecAuditEngine Off
SecRequestBodyAccess On
SecRequestBodyLimit %[1]d
SecRequestBodyInMemoryLimit %[1]d
SecRequestBodyLimitAction ProcessPartial
SecRequestBodyJsonDepthLimit 64
SecArgumentsLimit %[3]d
SecResponseBodyAccess On
SecResponseBodyMimeType text/plain
SecResponseBodyLimitAction ProcessPartial
SecUploadKeepFiles Off
SecUploadDir %[2]s
SecAction "id:200008,phase:1,pass,nolog,separateValues"
SecAction "id:200009,phase:2,pass,nolog,separateValues"
SecRule REQUEST_HEADERS:Content-Type "^(?:application(?:/soap\+|/)|text/)xml" "id:200000,phase:1,t:none,t:lowercase,pass,nolog,ctl:requestBodyProcessor=XML"
SecRule REQUEST_HEADERS:Content-Type "^(?:application|text)/(?:[a-z0-9.-]+[+])?json" "id:200001,phase:1,t:none,t:lowercase,pass,nolog,ctl:requestBodyProcessor=JSON"
SecRule REQBODY_ERROR "!@eq 0" "id:200002,phase:2,t:none,pass,nolog,msg:'Failed to parse request body',severity:2"
SecRule MULTIPART_STRICT_ERROR "!@eq 0" "id:200003,phase:2,t:none,pass,nolog,msg:'Multipart request body failed strict validation',severity:2"
SecRule ARGUMENTS_LIMIT_REACHED "@eq 1" "id:200004,phase:1,t:none,pass,nolog,msg:'Too many arguments in the query',severity:2"
SecRule ARGUMENTS_LIMIT_REACHED "@eq 1" "id:200005,phase:2,t:none,pass,nolog,msg:'Too many arguments in the form',severity:2"
`

// compile makes Coraza's engine of c, with the node's own limits. Coraza takes rules without an id, which no exclusion, event or
// kill switch could name: they are an error here, beside an engine.
func compile(o Options, c managed.Content) (coraza.WAF, error) {
	registerRX()
	registerSeparateValues()
	var nameless []string
	// Coraza takes a body that reaches its limit for partial, and runs the rules at once. addBody applies the real limit.
	bodyLimit := o.BodyLimit + 1
	config := coraza.NewWAFConfig().WithRootFS(files(c.Files)).WithDirectives(fmt.Sprintf(directives, bodyLimit, uploadDir(), maxArguments) + seclang(c, o.Setup))
	w, err := coraza.NewWAF(experimental.WAFConfigWithRuleObserver(config, func(r types.RuleMetadata) { // not called for the links of a chain
		if r.ID() == 0 && r.SecMark() == "" {
			nameless = append(nameless, r.Raw())
		}
	}))
	if err == nil && len(nameless) > 0 {
		err = fmt.Errorf("%d rules have no id, so that no kill switch could turn them off: add id:NUMBER to the actions of %s", len(nameless), nameless[0])
	}
	return w, err
}

// uploadDir is where Coraza copies uploaded files while it parses them: memory where the system has it, because request
// data must not reach a disk.
func uploadDir() string {
	const memory = "/dev/shm"
	if f, err := os.CreateTemp(memory, "crzmp*"); err == nil {
		_, _ = f.Close(), os.Remove(f.Name())
		return memory
	}
	return os.TempDir()
}

// inspection is what the core rule set found.
type inspection struct {
	score   int
	matches []types.MatchedRule
	// partial: the request has more values than the rules looked at.
	partial bool
}

// inspect runs the core rule set without some targets: on the response if there is one, else on the request.
func (e *Engine) inspect(ctx context.Context, in Input, without []target) (result inspection, err error) {
	set := e.managed(in)
	tx := set.waf.NewTransaction()
	defer func() {
		if cerr := tx.Close(); cerr != nil && err == nil {
			err = fmt.Errorf("close transaction: %w", cerr)
		}
	}()
	if err := errors.Join(remove(tx, without), atLevel(tx, e.level(in))); err != nil {
		return inspection{}, err
	}
	if in.Response != nil {
		return e.leaks(ctx, tx, in.Response)
	}
	req := in.Request.Input()
	tx.ProcessConnection(in.ClientAddr.Addr().String(), int(in.ClientAddr.Port()), "", 0)
	tx.ProcessURI(req.URI, req.Method, req.Proto)
	addHeaders(tx, req)
	tx.ProcessRequestHeaders()
	if err := e.addBody(ctx, tx, in.Request); err != nil {
		return inspection{}, err
	}
	tuned := e.options.Profile == ProfileTuned
	whole := !tuned || addDeep(tx, in.Request, e.options.BodyLimit)
	if !whole {
		e.incomplete(ctx, "decoded_values")
	}
	if _, err := tx.ProcessRequestBody(); err != nil {
		return inspection{}, fmt.Errorf("process body: %w", err)
	}
	kind := mediaType(req.Header)
	isForm := kind == "application/x-www-form-urlencoded" || kind == "multipart/form-data"
	truncated := len(req.Body) > e.options.BodyLimit || req.Truncated
	result, err = e.conclude(ctx, in, tx, truncated && !isMalformedPrefix(kind, req.Body), isForm)
	// What Coraza leaves out of a body, addDeep adds.
	result.partial = truncated || !whole || result.partial && !tuned
	return result, err
}

// atLevel makes tx judge at a paranoia level: the core rule set sets one itself only where there is none.
func atLevel(tx types.Transaction, level int) error {
	state, ok := tx.(plugintypes.TransactionState)
	if !ok {
		return fmt.Errorf("the transaction is a %T and has no variables", tx)
	}
	state.Variables().TX().Set("blocking_paranoia_level", []string{strconv.Itoa(level)})
	return nil
}

func addHeaders(tx types.Transaction, req request.Input) {
	names := make([]string, 0, len(req.Header))
	for name := range req.Header {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		for _, v := range req.Header[name] {
			tx.AddRequestHeader(name, v)
		}
	}
	if req.Host != "" && len(req.Header["Host"]) == 0 {
		tx.AddRequestHeader("Host", req.Host)
	}
	tx.SetServerName(req.Host)
	// net/http takes this header out; without it a body of unknown length looks like a protocol error.
	if len(req.Body) > 0 && req.Proto == "HTTP/1.1" && req.Header.Get("Content-Length") == "" && req.Header.Get("Transfer-Encoding") == "" {
		tx.AddRequestHeader("Transfer-Encoding", "chunked")
	}
}

// addBody hands over the body, and if Coraza does not parse its type the values that our own parser found in it, so that
// JSON which calls itself text is inspected too. Of a body that nothing parses, the rules look at the bytes: serialized
// objects and class names need no fields.
func (e *Engine) addBody(ctx context.Context, tx types.Transaction, r *request.Request) error {
	req := r.Input()
	body := req.Body
	if len(body) == 0 {
		return nil
	}
	truncated := len(body) > e.options.BodyLimit || req.Truncated
	if truncated {
		e.incomplete(ctx, "body_limit")
		body = body[:min(len(body), e.options.BodyLimit)]
	}
	if _, _, err := tx.WriteRequestBody(body); err != nil {
		return fmt.Errorf("write body: %w", err)
	}
	// Coraza discards all of an XML document that is cut in a CDATA section or a character. Our parser keeps the prefix.
	if kind := mediaType(req.Header); parsedByCoraza(kind) && (!truncated || !strings.HasSuffix(kind, "xml")) {
		if truncated && strings.HasSuffix(kind, "json") {
			addTorn(tx, r)
		}
		return nil
	}
	found := false
	for _, v := range r.All() {
		if v.Point[0][0] == "post" && len(v.Point) > 1 {
			tx.AddPostRequestArgument(argumentName(v.Point), v.Value)
			found = true
		}
	}
	if !found {
		e.incomplete(ctx, "body_type")
	}
	return nil
}

// addTorn adds the text in which a JSON body was cut off: Coraza leaves it out, and an attack may begin it.
func addTorn(tx types.Transaction, r *request.Request) {
	body := string(r.Input().Body)
	// What it holds in another encoding follows it.
	for _, v := range slices.Backward(r.All()) {
		if v.Point[0][0] == "post" && len(v.Point) > 1 && strings.HasSuffix(body, v.Raw) {
			tx.AddPostRequestArgument(argumentName(v.Point), v.Value)
			return
		}
	}
}

// isMalformedPrefix reports whether a truncated JSON or XML body has an error before its end. Padding must not excuse it.
func isMalformedPrefix(kind string, body []byte) bool {
	switch {
	case strings.HasSuffix(kind, "json"):
		_, malformed := errors.AsType[*json.SyntaxError](json.NewDecoder(bytes.NewReader(body)).Decode(new(json.RawMessage)))
		return malformed
	case strings.HasSuffix(kind, "xml"):
		dec := xml.NewDecoder(bytes.NewReader(body))
		dec.Strict = false
		for {
			if _, err := dec.Token(); err != nil {
				return dec.InputOffset() < int64(len(body))-utf8.UTFMax
			}
		}
	}
	return false
}

func mediaType(h http.Header) string {
	kind, _, _ := strings.Cut(strings.ToLower(h.Get("Content-Type")), ";")
	return strings.TrimSpace(kind)
}

func parsedByCoraza(kind string) bool {
	switch kind {
	case "application/x-www-form-urlencoded", "multipart/form-data", "text/xml", "application/xml", "application/soap+xml", "application/json", "text/json":
		return true
	}
	return strings.HasPrefix(kind, "application/") && strings.HasSuffix(kind, "+json")
}

// conclude reads the score and what matched. truncated says that Coraza saw a part of the body only, so that it cannot
// be blamed for its form. isForm says that its arguments are fields, which are never a thousand, unlike the leaves of JSON.
func (e *Engine) conclude(ctx context.Context, in Input, tx types.Transaction, truncated, isForm bool) (inspection, error) {
	state, ok := tx.(plugintypes.TransactionState)
	if !ok {
		return inspection{}, fmt.Errorf("the transaction is a %T and has no variables", tx)
	}
	var result inspection
	if score := state.Variables().TX().Get("blocking_inbound_anomaly_score"); len(score) > 0 {
		n, err := strconv.Atoi(score[0])
		if err != nil {
			return inspection{}, fmt.Errorf("read anomaly score: %w", err)
		}
		result.score = n
	}
	limited := false
	var detections []types.MatchedRule
	for _, m := range tx.MatchedRules() {
		switch id := m.Rule().ID(); {
		case (id == ruleArgumentLimit || id == ruleArgumentLimit2) && !limited:
			limited, result.partial = true, true
			e.incomplete(ctx, "arguments")
			if id == ruleArgumentLimit || isForm {
				// The arguments behind the limit are not inspected, so it would be a way around all rules.
				result.score += criticalScore
				result.matches = append(result.matches, m)
			}
		case id == ruleBodyError || id == ruleMultipartError:
			if truncated {
				continue
			}
			// What we cannot parse, the origin may: it weighs as much as one critical match of the core rule set.
			result.score += criticalScore
			result.matches = append(result.matches, m)
		case id >= firstDetection && id < firstEvaluation && staticMessage(m.Rule()) != "":
			detections = append(detections, m)
		}
	}
	detections, refund, err := e.managed(in).applyExclusions(state, detections, e.level(in))
	if err != nil {
		return inspection{}, err
	}
	result.score -= refund
	result.matches = append(result.matches, detections...)
	return result, nil
}

const (
	criticalScore = 5
	// Rules of the core rule set from method enforcement up to, and without, the evaluation of the score detect attacks.
	firstDetection, firstEvaluation = 911_000, 949_000
)

func (e *Engine) incomplete(ctx context.Context, cause string) {
	e.partial.Add(ctx, 1, metric.WithAttributes(attribute.String("cause", cause)))
}
