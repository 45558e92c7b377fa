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

// IDs of the built-in rules that report Coraza's parse failures.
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

// compile builds a Coraza engine from c with the node's limits. Coraza accepts rules without an ID, but no exclusion,
// event or kill switch could refer to them. For such rules, compile returns an error together with the engine.
func compile(o Options, c managed.Content) (coraza.WAF, error) {
	registerRX()
	registerSeparateValues()
	var withoutID []string
	// Coraza treats a body that reaches its limit as partial, and runs the rules at once. addBody applies the real
	// limit.
	bodyLimit := o.BodyLimit + 1
	config := coraza.NewWAFConfig().WithRootFS(ruleFS(c.Files)).WithDirectives(fmt.Sprintf(directives, bodyLimit,
		uploadDir(), maxArguments) + seclang(c, o.Setup))
	w, err := coraza.NewWAF(experimental.WAFConfigWithRuleObserver(config, func(r types.RuleMetadata) { // not called for the links of a chain
		if r.ID() == 0 && r.SecMark() == "" {
			withoutID = append(withoutID, r.Raw())
		}
	}))
	if err == nil && len(withoutID) > 0 {
		err = fmt.Errorf("%d rules have no id, so a kill switch cannot disable them: add id:NUMBER to the actions of %s",
			len(withoutID), withoutID[0])
	}
	return w, err
}

// uploadDir returns the directory in which Coraza buffers uploaded files. It prefers a memory file system, because
// request data must not reach a disk.
func uploadDir() string {
	const memory = "/dev/shm"
	if f, err := os.CreateTemp(memory, "crzmp*"); err == nil {
		_, _ = f.Close(), os.Remove(f.Name())
		return memory
	}
	return os.TempDir()
}

// crsResult is the result of running the core rule set.
type crsResult struct {
	score   int
	matches []types.MatchedRule
	// partial reports that the rules did not see every value of the request.
	partial bool
}

// runCRS runs the core rule set on the response if there is one, and otherwise on the request. It skips the excluded
// targets.
func (e *Engine) runCRS(ctx context.Context, in Input, excluded []target) (result crsResult, err error) {
	set := e.managed(in)
	tx := set.waf.NewTransaction()
	defer func() {
		if cerr := tx.Close(); cerr != nil && err == nil {
			err = fmt.Errorf("close transaction: %w", cerr)
		}
	}()
	if err := errors.Join(removeTargets(tx, excluded), setParanoiaLevel(tx, e.level(in))); err != nil {
		return crsResult{}, err
	}
	if in.Response != nil {
		return e.runResponsePhases(ctx, tx, in.Response)
	}
	req := in.Request.Input()
	tx.ProcessConnection(in.ClientAddr.Addr().String(), int(in.ClientAddr.Port()), "", 0)
	tx.ProcessURI(req.URI, req.Method, req.Proto)
	addHeaders(tx, req)
	tx.ProcessRequestHeaders()
	if err := e.addBody(ctx, tx, in.Request); err != nil {
		return crsResult{}, err
	}
	tuned := e.options.Profile == ProfileTuned
	complete := !tuned || addDecodedArguments(tx, in.Request, e.options.BodyLimit)
	if !complete {
		e.countPartial(ctx, "decoded_values")
	}
	if _, err := tx.ProcessRequestBody(); err != nil {
		return crsResult{}, fmt.Errorf("process body: %w", err)
	}
	kind := mediaType(req.Header)
	isForm := kind == "application/x-www-form-urlencoded" || kind == "multipart/form-data"
	truncated := len(req.Body) > e.options.BodyLimit || req.Truncated
	result, err = e.collectResult(ctx, in, tx, truncated && !isMalformedPrefix(kind, req.Body), isForm)
	// In the tuned profile, addDecodedArguments adds the body values that Coraza omits.
	result.partial = truncated || !complete || result.partial && !tuned
	return result, err
}

// setParanoiaLevel sets the paranoia level of tx. The core rule set applies its default only if none is set.
func setParanoiaLevel(tx types.Transaction, level int) error {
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
	// net/http removes this header. Without it, a body of unknown length looks like a protocol error.
	if len(req.Body) > 0 && req.Proto == "HTTP/1.1" && req.Header.Get("Content-Length") == "" &&
		req.Header.Get("Transfer-Encoding") == "" {
		tx.AddRequestHeader("Transfer-Encoding", "chunked")
	}
}

// addBody passes the body to Coraza. If Coraza cannot parse the content type, it also adds the values found by package
// request, so that JSON labeled as text is inspected. A body that no parser understands is inspected as raw bytes,
// which suffices for serialized objects and class names.
func (e *Engine) addBody(ctx context.Context, tx types.Transaction, r *request.Request) error {
	req := r.Input()
	body := req.Body
	if len(body) == 0 {
		return nil
	}
	truncated := len(body) > e.options.BodyLimit || req.Truncated
	if truncated {
		e.countPartial(ctx, "body_limit")
		body = body[:min(len(body), e.options.BodyLimit)]
	}
	if _, _, err := tx.WriteRequestBody(body); err != nil {
		return fmt.Errorf("write body: %w", err)
	}
	// Coraza discards a whole XML document that is truncated within a CDATA section or a character. Package request
	// parses the prefix, so its values are used instead.
	if kind := mediaType(req.Header); parsedByCoraza(kind) && (!truncated || !strings.HasSuffix(kind, "xml")) {
		if truncated && strings.HasSuffix(kind, "json") {
			addTruncatedString(tx, r)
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
		e.countPartial(ctx, "body_type")
	}
	return nil
}

// addTruncatedString adds the string in which a JSON body was truncated. Coraza omits it, but it may start with an
// attack.
func addTruncatedString(tx types.Transaction, r *request.Request) {
	body := string(r.Input().Body)
	// Search backward, because the decoded forms of the string follow it.
	for _, v := range slices.Backward(r.All()) {
		if v.Point[0][0] == "post" && len(v.Point) > 1 && strings.HasSuffix(body, v.Raw) {
			tx.AddPostRequestArgument(argumentName(v.Point), v.Value)
			return
		}
	}
}

// isMalformedPrefix reports whether a truncated JSON or XML body has a syntax error before the point of truncation.
// Otherwise an attacker could hide a parse error by padding the body beyond the limit.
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
	case "application/x-www-form-urlencoded", "multipart/form-data", "text/xml", "application/xml",
		"application/soap+xml", "application/json", "text/json":
		return true
	}
	return strings.HasPrefix(kind, "application/") && strings.HasSuffix(kind, "+json")
}

// collectResult reads the score and the matches of tx. If truncated is set, Coraza saw only a prefix of the body and
// parse errors are ignored. isForm reports that the arguments are form fields, which, unlike JSON leaves, never
// legitimately reach the argument limit.
func (e *Engine) collectResult(
	ctx context.Context, in Input, tx types.Transaction, truncated, isForm bool,
) (crsResult, error) {
	state, ok := tx.(plugintypes.TransactionState)
	if !ok {
		return crsResult{}, fmt.Errorf("the transaction is a %T and has no variables", tx)
	}
	var result crsResult
	if score := state.Variables().TX().Get("blocking_inbound_anomaly_score"); len(score) > 0 {
		n, err := strconv.Atoi(score[0])
		if err != nil {
			return crsResult{}, fmt.Errorf("read anomaly score: %w", err)
		}
		result.score = n
	}
	limited := false
	var detections []types.MatchedRule
	for _, m := range tx.MatchedRules() {
		switch id := m.Rule().ID(); {
		case (id == ruleArgumentLimit || id == ruleArgumentLimit2) && !limited:
			limited, result.partial = true, true
			e.countPartial(ctx, "arguments")
			if id == ruleArgumentLimit || isForm {
				// Arguments beyond the limit are not inspected, so exceeding it would bypass all rules.
				result.score += criticalScore
				result.matches = append(result.matches, m)
			}
		case id == ruleBodyError || id == ruleMultipartError:
			if truncated {
				continue
			}
			// The origin may parse a body that Coraza cannot, so the failure scores as one critical match.
			result.score += criticalScore
			result.matches = append(result.matches, m)
		case id >= firstDetection && id < firstEvaluation && staticMessage(m.Rule()) != "":
			detections = append(detections, m)
		}
	}
	detections, refund, err := e.managed(in).applyExclusions(state, detections, e.level(in))
	if err != nil {
		return crsResult{}, err
	}
	result.score -= refund
	result.matches = append(result.matches, detections...)
	return result, nil
}

const (
	criticalScore = 5
	// CRS rules with an ID in [firstDetection, firstEvaluation) detect attacks in requests.
	firstDetection, firstEvaluation = 911_000, 949_000
)

func (e *Engine) countPartial(ctx context.Context, cause string) {
	e.partial.Add(ctx, 1, metric.WithAttributes(attribute.String("cause", cause)))
}
