package kek

import (
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Source tracks the status of a member's KEK and its provider across restarts of the member's components.
type Source struct {
	loader       *loader
	pollInterval time.Duration
	// found is the key that caused a restart. The next run uses it without calling the provider.
	found *keyring.KEK

	mu sync.Mutex
	// problem is the provider's current error, and loaded reports whether the member has the key.
	problem error
	loaded  bool
}

// NewSource returns a Source that polls p at the given interval. A nil p means that there is no key.
func NewSource(p Provider, pollInterval time.Duration) *Source {
	s := &Source{pollInterval: pollInterval}
	if p != nil {
		s.loader = newLoader(p, min(loadTimeout, pollInterval))
	}
	return s
}

// registerMetrics registers the KEK gauges.
func (s *Source) registerMetrics(tel *observability.Telemetry) {
	boolGauge := func(cond func() bool) func() []observability.Sample {
		return func() []observability.Sample {
			s.mu.Lock()
			defer s.mu.Unlock()
			v := 0.0
			if cond() {
				v = 1
			}
			return []observability.Sample{{Value: v}}
		}
	}
	tel.Gauge("edgefleet_kek_loaded", boolGauge(func() bool { return s.loaded }))
	tel.Gauge("edgefleet_kek_provider_up", boolGauge(func() bool { return s.problem == nil }))
}

// set records the provider's status and reports whether it changed.
func (s *Source) set(problem error, loaded bool) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed = (problem == nil) != (s.problem == nil) || problem != nil && problem.Error() != s.problem.Error()
	s.problem, s.loaded = problem, loaded
	return changed
}

// lastError returns the provider's current error.
func (s *Source) lastError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problem
}
