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

// Options are what a worker needs. All fields are required but those that say so.
type Options struct {
	Settings config.Settings
	Identity *identity.Identity
	// HTTPS and HTTP are the listeners that clients reach; Run closes them.
	HTTPS, HTTP net.Listener
	// Admin serves metrics and health; nil for none.
	Admin net.Listener
	// Probe is where the supervisor judges the worker; nil for none.
	Probe net.Listener
	// Judge stands between the proxy and the engine that judges requests; nil for the engine alone.
	Judge func(engine proxy.Judge) proxy.Judge
	// Boot names this worker's life: its events are numbered within it.
	Boot string
	// Instance names the supervisor's life; empty if it did not say.
	Instance string
	// Stop closes when the node is asked to stop: Run then goes on serving for Settings.LeaveDNS, so that DNS and resolvers
	// forget the node, before it drains. Optional; the end of its context drains at once.
	Stop <-chan struct{}
	// Ready is called once, when the worker has loaded what it serves; it returns when the worker may speak for the node.
	Ready func() error
	// Orders are what the supervisor says after that. When the channel ends the supervisor is gone, and Run drains at once.
	// Optional.
	Orders <-chan handoff.Order
	// Tell tells the supervisor; needed with Orders.
	Tell      func(handoff.Word) error
	Telemetry *observability.Telemetry
}

func (o Options) validate() error {
	switch {
	case o.Identity == nil || o.Telemetry == nil:
		return fleet.Invalid("options", "a worker needs its identity and telemetry")
	case o.HTTPS == nil || o.HTTP == nil:
		return fleet.Invalid("options", "a worker needs its listeners for https and http")
	}
	return fleet.ValidateID("boot", o.Boot)
}
