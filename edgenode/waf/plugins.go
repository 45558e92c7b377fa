package waf

import (
	"reflect"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/collection"
	"github.com/corazawaf/coraza/v3/experimental/plugins"
	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"
	"github.com/wasilibs/go-re2"
	"github.com/wasilibs/go-re2/experimental"

	"github.com/edgefleet/edgefleet/fleet/request"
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

// maxCaptures is the number of capture groups that rules can reference (TX.0 to TX.9).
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

// maxCachedTransformations limits a transaction's cache of transformed values to about 3 MB of entries.
const maxCachedTransformations = 16384

// limitCache empties the transaction's cache of transformed values if it is over the limit.
//
// Coraza 3.8.1 includes a value's position in the cache key, and visits values in map order. With many arguments almost
// every lookup misses, and the cache grows by one entry per rule, value and transformation: 100 MB for 110 KB of JSON.
// Pooled transactions then keep that capacity. Coraza has no setting for the cache, so this uses reflection. If a later
// version renames the field, limitCache does nothing and TestEngine_ManyArgumentsUseLimitedMemory fails.
func limitCache(tx plugintypes.TransactionState) {
	owner, index := cacheField()
	if v := reflect.ValueOf(tx); v.Type() == owner {
		if cache := v.Elem().FieldByIndex(index); cache.Len() > maxCachedTransformations {
			cache.Clear()
		}
	}
}

// cacheField returns Coraza's transaction type and the index of its cache, or nil if it has none.
var cacheField = sync.OnceValues(func() (reflect.Type, []int) {
	empty, err := coraza.NewWAF(coraza.NewWAFConfig())
	if err != nil {
		return nil, nil
	}
	owner := reflect.TypeOf(empty.NewTransaction())
	field, ok := owner.Elem().FieldByName("transformationCache")
	if !ok || field.Type.Kind() != reflect.Map {
		return nil, nil
	}
	return owner, field.Index
})

var registerSeparateValues = sync.OnceFunc(func() {
	plugins.RegisterAction("separateValues", func() plugintypes.Action { return separateValues{} })
})

// separateValues is the first action of each request phase. It works around Coraza bugs that hide some values of a
// repeated name from the rules; see reloadForm and cloneNames. It must be an action, because Coraza parses the body and
// runs the rules in one call.
type separateValues struct{}

// Init implements plugintypes.Action.
func (separateValues) Init(plugintypes.RuleMetadata, string) error { return nil }

// Type implements plugintypes.Action.
func (separateValues) Type() plugintypes.ActionType { return plugintypes.ActionTypeNondisruptive }

// Evaluate implements plugintypes.Action.
func (separateValues) Evaluate(_ plugintypes.RuleMetadata, tx plugintypes.TransactionState) {
	v := tx.Variables()
	if v.RequestBodyProcessor().Get() == "URLENCODED" {
		reloadForm(v.ArgsPost(), v.RequestBody().Get())
	}
	for _, c := range []collection.Map{
		v.ArgsGet(), v.ArgsPost(), v.RequestHeaders(), v.RequestCookies(), v.MultipartPartHeaders(), v.MultipartFilename(),
	} {
		cloneNames(c)
	}
}

// reloadForm stores the fields of a form again, so that names that differ only in case keep all their values.
func reloadForm(args collection.Map, body string) {
	fields := request.FormFields(body, maxArguments)
	for _, f := range fields {
		args.Remove(f.Name)
	}
	for _, f := range fields {
		args.Add(f.Name, f.Value)
	}
}

// cloneNames gives each value of c its own copy of its name. Coraza 3.8.1 caches transformed values by the name's
// address, so values that share a name could otherwise be confused in the cache.
func cloneNames(c collection.Map) {
	all := c.FindAll()
	for _, d := range all {
		c.Remove(d.Key())
	}
	for _, d := range all {
		// The extra byte gives an empty name an address too.
		c.Add(strings.Clone(d.Key() + " ")[:len(d.Key())], d.Value())
	}
}
