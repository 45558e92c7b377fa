package waf

import (
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/corazawaf/coraza/v3/experimental/plugins"
	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"
	"github.com/wasilibs/go-re2"
	"github.com/wasilibs/go-re2/experimental"
)

// registerRX replaces Coraza's @rx operator, which uses the standard library, with RE2. RE2 is two to seven times
// faster on bodies. Coraza's operator table is global.
var registerRX = sync.OnceFunc(func() { plugins.RegisterOperator("rx", newRX) })

type rx struct{ re *re2.Regexp }

// newRX compiles a pattern with the same flags as Coraza's operator: . matches a line feed, and ^ and $ match at line
// boundaries.
func newRX(o plugintypes.OperatorOptions) (plugintypes.Operator, error) {
	pattern := "(?sm)" + o.Arguments
	compile := re2.Compile
	if matchesRawBytes(o.Arguments) {
		compile = experimental.CompileLatin1
	}
	re, err := compile(pattern)
	if err != nil {
		return nil, err
	}
	return &rx{re: re}, nil
}

// maxCaptures is how many groups rules can refer to: TX.0 to TX.9.
const maxCaptures = 10

// Evaluate reports whether value matches, and captures groups if the rule requests it.
func (o *rx) Evaluate(tx plugintypes.TransactionState, value string) bool {
	limitCache(tx) // most rules use this operator, so the cache cannot grow far between two calls
	if !tx.Capturing() {
		return o.re.MatchString(value)
	}
	groups := o.re.FindStringSubmatch(value)
	for i, g := range groups[:min(len(groups), maxCaptures)] {
		tx.CaptureField(i, g)
	}
	return len(groups) > 0
}

// matchesRawBytes reports whether the pattern has escapes, such as \xbc, that do not form valid UTF-8. Such a pattern
// must match bytes instead of text.
func matchesRawBytes(pattern string) bool {
	var escaped []byte
	for rest := pattern; ; {
		_, after, found := strings.Cut(rest, `\x`)
		if !found {
			return !utf8.Valid(escaped)
		}
		digits := strings.TrimPrefix(after, "{")
		if len(digits) >= 2 {
			if b, err := strconv.ParseUint(digits[:2], 16, 8); err == nil {
				escaped = append(escaped, byte(b))
			}
		}
		rest = after
	}
}
