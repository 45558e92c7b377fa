package edgenode

import (
	"net"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configure a worker. Fields are required unless documented as optional.
type Options struct {
	Config   config.Config
	Identity *identity.Identity
	// HTTPS and HTTP accept client traffic. Run closes them.
	HTTPS, HTTP net.Listener
	// Admin serves metrics and health checks. It is optional.
	Admin net.Listener
	// Probe serves the supervisor's health probes. It is optional.
	Probe net.Listener
	// WrapInspector optionally wraps the WAF engine that the proxy uses to inspect requests.
	WrapInspector func(engine proxy.Inspector) proxy.Inspector
	// Boot identifies this run of the worker. Event sequence numbers are scoped to it.
	Boot string
	// Instance identifies this run of the supervisor. It may be empty.
	Instance string
	// Stop is closed to request a graceful stop. Run then serves for another DNSDrainDelay period, so resolver caches can
	// expire, before it drains. It is optional. Canceling the context drains immediately.
	Stop <-chan struct{}
	// Ready is called once, after the worker has loaded its state. It blocks until the worker may report for the node.
	Ready func() error
	// Commands delivers the supervisor's commands after Ready. It is closed when the supervisor exits, which makes Run
	// drain immediately. It is optional.
	Commands <-chan handoff.Command
	// Notify sends a message to the supervisor. It is required if Commands is set.
	Notify    func(handoff.Message) error
	Telemetry *observability.Telemetry
}

func (o Options) validate() error {
	switch {
	case o.Identity == nil || o.Telemetry == nil:
		return fleet.Invalid("options", "a worker requires an identity and telemetry")
	case o.HTTPS == nil || o.HTTP == nil:
		return fleet.Invalid("options", "a worker requires HTTPS and HTTP listeners")
	}
	return fleet.ValidateID("boot", o.Boot)
}
