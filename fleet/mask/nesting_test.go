package mask_test

import (
	"encoding/base64"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/mask/masktest"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// containsSecret searches text for secret through nested percent-encoding and base64. Escaping does not change letters.
func containsSecret(text, secret string, depth int) bool {
	if strings.Contains(strings.ToLower(text), secret) {
		return true
	}
	if depth == 0 {
		return false
	}
	if plain, err := url.PathUnescape(text); err == nil && plain != text && containsSecret(plain, secret, depth-1) {
		return true
	}
	isOther := func(r rune) bool {
		return !strings.ContainsRune("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/", r)
	}
	for run := range strings.FieldsFuncSeq(strings.NewReplacer("-", "+", "_", "/").Replace(text), isOther) {
		for offset := 0; offset < 4 && len(run)-offset >= len(secret); offset++ {
			plain, _ := base64.RawStdEncoding.DecodeString(run[offset:]) // the part before an error counts
			if strings.HasPrefix(string(plain), "\x1f\x8b\x08") || containsSecret(string(plain), secret, depth-1) {
				return true
			}
		}
	}
	return false
}

// No secret leaks, whichever container of the attack a rule matches, and however it reports the match.
func TestMasker_NestedSecrets(t *testing.T) {
	cases := slices.Concat(masktest.Cases(0, 1), masktest.Cases(1, 1), masktest.Cases(2, 101))
	if !testing.Short() {
		cases = slices.Concat(masktest.Cases(0, 1), masktest.Cases(1, 1), masktest.Cases(2, 1), masktest.Cases(3, 101))
	}
	parsed := map[string]bool{}
	hasMarker := func(s string) bool { return strings.Contains(s, masktest.Marker) }
	for _, c := range cases {
		r := request.Parse(c.Input, request.Limits{})
		m := mask.Default().Apply(r)
		out := append(m.Points(), m.Path(c.Input.URI))
		for _, v := range r.All() {
			for _, e := range v.Point {
				parsed[e[0]] = true
			}
			if !hasMarker(v.Value) && (strings.Contains(v.Value, c.Secret) || len(v.Value) < len(c.Secret)) {
				continue // a value with a neutral name is shown if it matches a rule itself
			}
			point, parameter := m.Point(v.Point)
			values := []request.Value{v}
			out = slices.Concat(out, []string{point, parameter},
				m.Excerpts([]mask.Match{{Values: values, Fragment: v.Value}}))
			if !hasMarker(v.Value) {
				continue
			}
			// Percent-decoding a whole document can merge the attack with a secret, or make the document unparsable.
			visible := c.Visible && len(r.Problems()) == 0 && !strings.Contains(point, ".percent")
			for _, match := range []mask.Match{
				{Values: values, Fragment: masktest.Marker}, {Values: values, Detect: hasMarker},
			} {
				excerpts := m.Excerpts([]mask.Match{match})
				if visible && !slices.ContainsFunc(excerpts, hasMarker) {
					t.Errorf("%s: excerpts of %s = %q, want the attack", c.Name, request.PointString(v.Point), excerpts)
				}
				out = append(out, excerpts...)
			}
		}
		if i := slices.IndexFunc(out, func(s string) bool { return containsSecret(s, c.Secret, 4) }); i >= 0 {
			t.Errorf("%s: the secret leaked in %q", c.Name, out[i])
		}
	}
	for _, format := range request.Formats() {
		if !parsed[format] {
			t.Errorf("no case uses the format %s; add it to package masktest", format)
		}
	}
}
