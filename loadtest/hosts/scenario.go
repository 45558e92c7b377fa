// Package hosts is the load scenario for hosts and certificates. It measures:
//
//   - the time from DNS records to HTTPS, with and without many permanently broken names;
//   - mass renewals and their effect on handshakes;
//   - handshake, certificate lookup and DNS throughput, compared with crypto/tls and nsd;
//   - the time to deploy a certificate to a hundred nodes.
//
// The bounds are the project's performance targets. Members, nodes and the CA are real processes. The customer DNS
// server and the origin run in this process.
package hosts

import (
	"context"
	"fmt"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "hosts"

// About is a one-line description of the scenario.
const About = "time to HTTPS, renewals, certificate deployment, and handshakes and DNS compared with crypto/tls and nsd"

// Default fleet size.
const (
	members = 3
	nodes   = 2
)

// run is one run of the scenario.
type run struct {
	env *bench.Env
	rep *report.Report
	// baseline is the result of the issue part, or nil if it has not run.
	baseline *issueResult
	// shared is the fleet for parts that need no special state. It is started on first use.
	shared *localfleet.Fleet
	// renewed is the fleet of the renew part. A short run reuses its handshake samples for the due part.
	renewed *renewalFleet
}

// fleet returns the shared fleet, starting it if necessary.
func (r *run) fleet(ctx context.Context) (*localfleet.Fleet, error) {
	if r.shared != nil {
		return r.shared, nil
	}
	w, err := r.env.StartFleet(ctx, "fleet", localfleet.FleetOptions{Members: members, Nodes: nodes})
	if err == nil {
		r.shared = w
	}
	return w, err
}

// closeShared stops the shared fleet so that it does not affect later parts.
func (r *run) closeShared(ctx context.Context) error {
	if r.shared == nil {
		return nil
	}
	w := r.shared
	r.shared = nil
	return w.Close(ctx)
}

// part is one measurement. An exclusive part must run without the shared fleet.
type part struct {
	name      string
	run       func(*run, context.Context) error
	exclusive bool
}

// parts is in execution order.
var parts = []part{
	{"sni", (*run).sni, true},
	{"handshakes", (*run).handshakes, false},
	{"dns", (*run).dns, false},
	{"issue", (*run).issue, false},
	{"deploy", (*run).deploy, false},
	{"broken", (*run).broken, true},
	{"renew", (*run).renew, true},
	{"due", (*run).due, true},
}

// Parts returns the names of the parts in execution order.
func Parts() []string {
	var names []string
	for _, p := range parts {
		names = append(names, p.name)
	}
	return names
}

// Run runs the scenario. A measurement that cannot be taken is recorded as a failed check; an error aborts the
// scenario.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) error {
	r := &run{env: e, rep: rep}
	for _, p := range parts {
		if !e.Wants(p.name) {
			continue
		}
		if p.exclusive {
			if err := r.closeShared(ctx); err != nil {
				return err
			}
		}
		if err := p.run(r, ctx); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	return r.closeShared(ctx)
}
