// Package controlplane is the load scenario for the control plane. It measures:
//
//   - durable write and linearizable read throughput of three members, compared with etcd on the same disk in the same
//     run;
//   - write unavailability during a leader failure and a planned leadership transfer;
//   - restore time and snapshot stalls with a large state.
//
// The bounds are the project's performance targets. All parts use the shipped binaries, except the bare log, which runs
// package consensus in a separate process.
package controlplane

import (
	"context"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "controlplane"

// About is a one-line description of the scenario.
const About = "writes, reads, failover, leadership transfer and large state on three members, compared with etcd"

// Parts lists the parts in execution order.
var Parts = []string{"etcd", "bare", "api", "transfer", "failover", "state"}

// Load parameters, identical for Edgefleet and etcd.
const (
	// workers is the number of clients, each with one request in flight.
	workers = 64
	// valueBytes is approximately the size of the log entry of the measured API write.
	valueBytes = 512
	// objects is the number of objects, accessed round-robin.
	objects = 1024
	members = 3
)

// run is one run of the scenario.
type run struct {
	env *bench.Env
	rep *report.Report
	// etcdWrites and etcdReads are etcd's operations per second, or 0 if etcd was not measured.
	etcdWrites, etcdReads float64
}

// Run runs the scenario. A measurement that cannot be taken is recorded as a failed check; an error aborts the
// scenario.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) error {
	r := &run{env: e, rep: rep}
	steps := []struct {
		part string
		run  func(context.Context) error
	}{{"etcd", r.etcd}, {"bare", r.bare}, {"cluster", r.cluster}, {"state", r.state}}
	for _, s := range steps {
		if s.part != "cluster" && !e.Wants(s.part) {
			continue
		}
		if err := s.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.part, err)
		}
	}
	return nil
}

// warm and measured return the warm-up and measurement durations of one load.
func (r *run) warm() time.Duration {
	return bench.Pick(r.env, 2*time.Second, 500*time.Millisecond, 100*time.Millisecond)
}

func (r *run) measured() time.Duration {
	return bench.Pick(r.env, 10*time.Second, 2*time.Second, 300*time.Millisecond)
}

// fractionOf returns a lower bound that is a fraction of etcd's rate, or no bound if etcd was not measured.
func fractionOf(etcd, fraction float64) report.Bound {
	if etcd == 0 {
		return report.Bound{}
	}
	return report.AtLeast(etcd * fraction)
}

// versus formats rate relative to etcd's rate.
func versus(rate, etcd float64) string {
	if etcd == 0 {
		return "not compared with etcd"
	}
	return fmt.Sprintf("%.0f %% of etcd's rate", 100*rate/etcd)
}

// latencies formats the latency quantiles and errors of a load.
func latencies(o bench.Outcome) string {
	s := fmt.Sprintf("p50 %.1f ms, p99 %.1f ms, max %.1f ms", bench.Millis(o.Latencies.Quantile(0.5)),
		bench.Millis(o.Latencies.Quantile(0.99)), bench.Millis(o.Latencies.Max()))
	if o.Errors > 0 {
		s += fmt.Sprintf(", %d errors (%v)", o.Errors, o.FirstError)
	}
	return s
}

// profile collects CPU profiles of the members during a load, if enabled. The returned function waits for them.
func (r *run) profile(ctx context.Context, c *localfleet.Members, name string) (wait func() error) {
	return r.env.TakeProfiles(ctx, name, r.warm()+r.measured(), c.All, nil)
}
