package state

import (
	"context"
	"encoding/json"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Check loads one tenant's bundle of hosts or rules as a node does that is told to run it, with the same limits.
func Check(ctx context.Context, kind fleet.ManifestKind, b []byte) error {
	var of struct {
		Tenant fleet.TenantID `json:"tenant"`
	}
	if err := json.Unmarshal(b, &of); err != nil {
		return fleet.Invalid("bundle", "it is no JSON: %v", err)
	}
	l := loader{options: Options{Telemetry: observability.Discard()}, fetch: func(context.Context, fleet.Digest) ([]byte, error) { return b, nil }}
	_, err := l.part(ctx, kind, of.Tenant, fleet.DigestOf(b))
	return err
}
