package state

import (
	"context"
	"encoding/json"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Check loads a tenant's hosts or rules bundle with the same code and limits as a node.
func Check(ctx context.Context, kind fleet.ManifestKind, b []byte) error {
	var header struct {
		Tenant fleet.TenantID `json:"tenant"`
	}
	if err := json.Unmarshal(b, &header); err != nil {
		return fleet.Invalid("bundle", "invalid JSON: %v", err)
	}
	l := loader{options: Options{Telemetry: observability.Discard()}, fetch: func(context.Context, fleet.Digest) ([]byte, error) { return b, nil }}
	_, err := l.loadBundle(ctx, kind, header.Tenant, fleet.DigestOf(b))
	return err
}
