// Package rules is the load scenario for rules. It measures how quickly a change reaches a thousand nodes, with and
// without NATS, and how quickly a node starts with the rules of ten thousand tenants.
//
// The bounds are the project's performance targets. The members and the starting node are real processes. The thousand
// nodes are simulated in this process, each with a separate session and store.
package rules

import (
	"context"
	"fmt"

	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "rules"

// About is a one-line description of the scenario.
const About = "rule propagation to a thousand nodes over NATS and HTTPS; node startup with ten thousand tenants"

// Parts lists the parts in execution order.
var Parts = []string{"change", "https", "start"}

// run is one run of the scenario.
type run struct {
	env *harness.Env
	rep *report.Report
}

// Run runs the scenario and adds its checks to rep. An error aborts the scenario.
func Run(ctx context.Context, e *harness.Env, rep *report.Report) error {
	r := &run{env: e, rep: rep}
	for i, measure := range []func(context.Context) error{r.change, r.https, r.start} {
		if !e.Wants(Parts[i]) {
			continue
		}
		if err := measure(ctx); err != nil {
			return fmt.Errorf("%s: %w", Parts[i], err)
		}
	}
	return nil
}
