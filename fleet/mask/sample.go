package mask

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Reasons for masking a value, other than a tenant's rule.
const (
	// ByDefault means that the default pack hides the value.
	ByDefault = "default"
	// ByUnparsed means that the value overlaps content that was not parsed.
	ByUnparsed = "unparsed"
	// ByNested means that the value contains another value that is hidden.
	ByNested = "nested"
	// ByContainer means that the value consists of fields. An event shows only the field that matched.
	ByContainer = "container"
	// ByText means that part of the value repeats a hidden value, looks like a secret, or is assigned to a sensitive
	// name.
	ByText = "text"
	// ByMissing means that the masks are not loaded, or that there are too many values to hide.
	ByMissing = "missing"
)

// Sample is one value of a request, before and after masking.
type Sample struct {
	// Point is the location of the value in the request, such as get.password.
	Point string `json:"point"`
	// Before is the decoded value before masking.
	Before string `json:"before"`
	// After is the value after masking. Masked parts are replaced by an asterisk.
	After string `json:"after"`
	// By is the reason for masking: a rule ID, default, unparsed, nested, container, text or missing. It is empty if
	// the value is not masked.
	By string `json:"by,omitempty"`
}

// Test returns each value of r before and after masking. The result contains unmasked values, so it must be shown only
// to the author of r.
func (s *Set) Test(r *request.Request) []Sample {
	m := s.Apply(r)
	samples := make([]Sample, 0, len(r.All()))
	for _, v := range r.All() {
		sample := Sample{Point: request.PointString(v.Point), Before: v.Value, After: m.Value(v.Point, v.Value)}
		if sample.After != sample.Before {
			sample.By = m.reason(v)
		}
		samples = append(samples, sample)
	}
	return samples
}

// reason returns why v is masked.
func (m *Masker) reason(v request.Value) string {
	p := v.Point
	if m.hidesAll() {
		return ByMissing
	}
	if at, by := m.sensitiveAt(p); at != nil {
		return by
	}
	for _, h := range m.hidden {
		if within(p, h) {
			return m.hiddenBy[request.PointString(h)]
		}
	}
	for _, t := range m.partial {
		if within(p, t) {
			return m.hiddenBy[request.PointString(t)]
		}
	}
	if slices.ContainsFunc(m.unparsed, func(b fleet.Point) bool { return within(b, p) || within(p, b) }) {
		return ByUnparsed
	}
	if m.Hides(p) && !isRoot(p, "path") {
		return ByNested
	}
	if isRoot(p, "uri") || isBody(p) || !isRoot(p, "path") && hasFields(v.Value) {
		return ByContainer
	}
	return ByText
}

// Endpoint is an application endpoint as observed in requests.
type Endpoint struct {
	// Host is the hostname that serves the endpoint.
	Host fleet.HostName `json:"host"`
	// Method is the HTTP method.
	Method string `json:"method"`
	// Path is the path pattern, with an asterisk for each variable segment.
	Path string `json:"path"`
	// Parameters lists the points of the endpoint's parameters.
	Parameters []fleet.Point `json:"parameters"`
}

// Gap is an unmasked endpoint parameter whose name suggests credentials or personal data.
type Gap struct {
	// Host is the hostname that serves the endpoint.
	Host fleet.HostName `json:"host"`
	// Method is the HTTP method of the endpoint.
	Method string `json:"method"`
	// Path is the path pattern of the endpoint.
	Path string `json:"path"`
	// Point is the location of the parameter in the request, such as get.phone.
	Point string `json:"point"`
	// Name is the parameter name that suggests sensitive data.
	Name string `json:"name"`
	// Word is the keyword that was found in the name, such as phone.
	Word string `json:"word"`
}

// credentialWords are parts of names that the default pack does not hide, because they often mean something harmless.
var credentialWords = []string{
	"account", "answer", "auth", "bearer", "birth", "cert", "code", "credit", "cvc", "cvv", "dob", "expiry", "hash",
	"iban", "insurance", "key", "licence",
	"license", "login", "mfa", "mobile", "mnemonic", "nonce", "otp", "pan", "pass", "passport", "phone", "pin",
	"private", "recovery", "refresh", "routing", "salt",
	"seed", "sess", "session", "sid", "sig", "signature", "ssn", "swift", "tax", "totp", "verification",
}

// Coverage returns the gaps of endpoints, in order. A nil Set hides everything and has no gaps.
func (s *Set) Coverage(endpoints []Endpoint) []Gap {
	if s == nil {
		return nil
	}
	var gaps []Gap
	for _, e := range endpoints {
		active := s.active(request.Parse(request.Input{
			Method: e.Method, Scheme: "https", Host: string(e.Host), URI: e.Path,
		}, request.Limits{}))
		for _, p := range e.Parameters {
			p = request.Canonical(p)
			name, word := findCredential(p)
			if word == "" || covers(active, p) {
				continue
			}
			gaps = append(gaps, Gap{
				Host: e.Host, Method: e.Method, Path: e.Path, Point: request.PointString(p), Name: name, Word: word,
			})
		}
	}
	return gaps
}

// findCredential returns the first name in p that suggests a credential, and the keyword in it.
func findCredential(p fleet.Point) (name, word string) {
	for _, e := range p {
		if !isNamed(e) {
			continue
		}
		if w := CredentialWord(e[1]); w != "" {
			return e[1], w
		}
	}
	return "", ""
}

// CredentialWord returns the keyword in name that suggests a credential or personal data, or "" if there is none.
func CredentialWord(name string) string {
	for _, w := range splitName(name) {
		if slices.Contains(credentialWords, w) {
			return w
		}
	}
	return ""
}

// covers reports whether a mask hides the entire value at p. Patterns do not count, because they may not match.
func covers(active []rule, p fleet.Point) bool {
	if sensitivePrefix(p, nil) != nil {
		return true
	}
	return slices.ContainsFunc(active, func(r rule) bool {
		return r.pattern == nil && (r.namedPrefix(p) != nil || len(r.point) > 0 && request.Covers(r.point, p))
	})
}
