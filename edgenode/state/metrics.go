package state

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// metrics are the store's instruments.
type metrics struct {
	manifests, corruptions metric.Int64Counter
}

func newMetrics(s *Store, t *observability.Telemetry) metrics {
	t.Gauge("edgefleet_node_manifest_generation", func() []observability.Sample {
		snap := s.Snapshot()
		if snap == nil {
			return nil
		}
		samples := make([]observability.Sample, 0, len(snap.Versions))
		for kind, v := range snap.Versions {
			samples = append(samples, observability.Sample{Value: float64(v.Generation), Attrs: []attribute.KeyValue{attribute.String("kind", string(kind))}})
		}
		return samples
	})
	return metrics{
		manifests:   t.Counter("edgefleet_node_manifests_total"),
		corruptions: t.Counter("edgefleet_node_state_corrupt_total"),
	}
}

// applied counts the outcome of a manifest.
func (m metrics) applied(ctx context.Context, kind fleet.ManifestKind, err error) {
	result := "applied"
	if err != nil {
		result = "rejected"
	}
	m.manifests.Add(ctx, 1, metric.WithAttributes(attribute.String("kind", string(kind)), attribute.String("result", result)))
}

// corrupt counts stored state that could not be used.
func (m metrics) corrupt(ctx context.Context) { m.corruptions.Add(ctx, 1) }
