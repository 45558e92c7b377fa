package hosts

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/observability"
)

// plainDeployment reports which nodes have the configuration to serve h without a certificate.
func (i *inspector) plainDeployment(v *state.View, h fleet.Host, now time.Time) *deployment {
	t, ok := v.Tenant(h.Tenant)
	m, published := v.Manifest(t.Spec.Group, fleet.ManifestConfig)
	if !ok || !published || !i.hasPlainHost(m.Root, h) {
		return &deployment{}
	}
	d := &deployment{Deployment: hoststate.Deployment{Published: true}}
	for _, n := range servingNodes(v, t, h, now) {
		if r, _ := n.Observed.Manifest(fleet.ManifestConfig); !r.Applied(m.Version) {
			d.Laggards = append(d.Laggards, string(n.ID))
		}
		d.Edges++
	}
	return d
}

// hasPlainHost reports whether the configuration under root contains h as a host without a certificate. The result is
// not cached because a host is checked only until all nodes have acknowledged it.
func (i *inspector) hasPlainHost(root fleet.Digest, h fleet.Host) bool {
	raw, err := bundle.Of(h.Tenant, root, i.fetch)
	var b fleet.ConfigBundle
	if err != nil || raw == nil || json.Unmarshal(raw, &b) != nil {
		return false // the manifest has just advanced
	}
	return slices.ContainsFunc(b.Hosts, func(c fleet.HostConfig) bool { return c.Name == h.Name && c.PlainHTTP })
}

// uploadsNeeded counts the hosts that need a certificate upload.
func (l *Loop) uploadsNeeded() []observability.Sample {
	n := 0.0
	for h := range l.o.State.Read().Hosts() {
		if h.Observed.Certificate.Reason == fleet.ReasonUploadNeeded {
			n++
		}
	}
	return []observability.Sample{{Value: n}}
}

// pendingRevocations counts the certificates that have yet to be revoked.
func (l *Loop) pendingRevocations() []observability.Sample {
	n := 0.0
	for _, r := range l.o.State.Read().Revocations() {
		if r.State == fleet.RevocationWaiting {
			n++
		}
	}
	return []observability.Sample{{Value: n}}
}

// logUploadNeeded logs that a certificate that is not renewed automatically must be replaced. It logs whenever the
// condition's message changes.
func (r *run) logUploadNeeded(ctx context.Context, h fleet.Host, before fleet.HostObserved) {
	c := h.Observed.Certificate
	if c.Reason != fleet.ReasonUploadNeeded || c.Message == before.Certificate.Message || h.Observed.VerifiedGeneration == 0 {
		return
	}
	r.o.Telemetry.Logger.WarnContext(ctx, "certificate needs an upload", "host", string(h.Name), "tenant", string(h.Tenant), "reason", c.Reason, "message", c.Message)
}
