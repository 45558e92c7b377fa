package observability

import (
	"context"
	"sync"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// buckets are the bucket boundaries of all histograms, in seconds. They range from a local inspection to a slow remote
// operation.
var buckets = []float64{
	0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60,
}

// Sample is the current value of one gauge series.
type Sample struct {
	Value float64
	Attrs []attribute.KeyValue
}

// instruments creates and caches the declared instruments.
type instruments struct {
	meter    metric.Meter
	declared map[string]Metric

	mu         sync.Mutex
	counters   map[string]metric.Int64Counter
	histograms map[string]metric.Float64Histogram
}

func newInstruments(meter metric.Meter) *instruments {
	return &instruments{
		meter: meter, declared: declared(),
		counters: map[string]metric.Int64Counter{}, histograms: map[string]metric.Float64Histogram{},
	}
}

func declared() map[string]Metric {
	rows := map[string]Metric{}
	for _, m := range Metrics() {
		rows[m.Name] = m
	}
	return rows
}

// find returns a metric's declaration. An undeclared metric is a programming error and panics.
func (i *instruments) find(name string, kind MetricKind) Metric {
	m, ok := i.declared[name]
	if !ok || m.Kind != kind {
		panic("observability: " + name + " is not declared as a " + string(kind) + ": add a row to metrics.go")
	}
	return m
}

// must panics if OpenTelemetry rejects an instrument, which only a malformed declaration can cause.
func must[T any](instrument T, err error) T {
	if err != nil {
		panic("observability: " + err.Error())
	}
	return instrument
}

// Counter returns the named counter and panics if it is not declared. Every call to Add must set the declared labels. A
// counter without labels is exported immediately as 0. For rare events with few label values, the caller should
// initialize each series to 0.
func (t *Telemetry) Counter(name string) metric.Int64Counter {
	i := t.instruments
	m := i.find(name, KindCounter)
	i.mu.Lock()
	defer i.mu.Unlock()
	if _, ok := i.counters[name]; !ok {
		c := must(i.meter.Int64Counter(name, metric.WithUnit(m.Unit), metric.WithDescription(m.Description)))
		if len(m.Labels) == 0 {
			c.Add(context.Background(), 0) // alerts cannot detect an increase from an absent series
		}
		i.counters[name] = c
	}
	return i.counters[name]
}

// Histogram returns the named histogram, in seconds, and panics if it is not declared.
func (t *Telemetry) Histogram(name string) metric.Float64Histogram {
	i := t.instruments
	m := i.find(name, KindHistogram)
	i.mu.Lock()
	defer i.mu.Unlock()
	if _, ok := i.histograms[name]; !ok {
		i.histograms[name] = must(i.meter.Float64Histogram(name, metric.WithUnit(m.Unit),
			metric.WithDescription(m.Description), metric.WithExplicitBucketBoundaries(buckets...)))
	}
	return i.histograms[name]
}

// Gauge registers read as a callback of the named gauge and panics if it is not declared. read is called on every
// scrape and push, from any goroutine, and must not block. Multiple callbacks of one gauge must use different labels.
func (t *Telemetry) Gauge(name string, read func() []Sample) {
	i := t.instruments
	m := i.find(name, KindGauge)
	must(i.meter.Float64ObservableGauge(name, metric.WithUnit(m.Unit), metric.WithDescription(m.Description),
		metric.WithFloat64Callback(func(_ context.Context, o metric.Float64Observer) error {
			for _, s := range read() {
				o.Observe(s.Value, metric.WithAttributes(s.Attrs...))
			}
			return nil
		})))
}
