package waf

import (
	"strings"
	"sync"

	"github.com/corazawaf/coraza/v3/collection"
	"github.com/corazawaf/coraza/v3/experimental/plugins"
	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"

	"github.com/edgefleet/edgefleet/fleet/request"
)

var registerSeparateValues = sync.OnceFunc(func() {
	plugins.RegisterAction("separateValues", func() plugintypes.Action { return separateValues{} })
})

// separateValues is the first action of each request phase. It ensures that the rules see every value of a repeated name.
// It is an action because Coraza parses the body and runs the rules in one call.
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

// cloneNames gives each value of c its own copy of its name. Coraza 3.8.1 caches transformed values by the name's address.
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
