package edgenode

import (
	"errors"
	"fmt"

	"github.com/edgefleet/edgefleet/edgenode/geo"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// Check loads the node's stored state as a starting worker would and returns the number of hosts. The error lists
// everything that failed to load. Check is safe to call while another worker runs and does not use the listeners in o.
func Check(o Options) (hosts int, err error) {
	w := &worker{options: o, table: &sni.Table{}}
	engine, err := w.loadEngine()
	if err != nil {
		return 0, err
	}
	store, err := w.loadStore(engine)
	if err != nil {
		return 0, err
	}
	if _, err := originRoots(o.Config.OriginCAFile); err != nil {
		return 0, err
	}
	geoDB, err := geo.Open(o.Config.GeoFiles)
	if err != nil {
		return 0, err
	}
	err = geoDB.Close()
	for _, r := range store.Reports() {
		if r.Reason != "" {
			err = errors.Join(err, fleet.Invalid(string(r.Kind), "failed to load generation %d of %s: %s",
				r.Version.Generation, r.Kind, r.Reason))
		}
	}
	for _, r := range store.Rejected() {
		err = errors.Join(err, fleet.Invalid("bundle", "failed to load the %s of tenant %s: %s", r.Kind, r.Tenant, r.Reason))
	}
	return len(store.Snapshot().Hosts), err
}

func (w *worker) loadEngine() (*waf.Engine, error) {
	s := w.options.Config.WAF
	engine, err := waf.NewEngine(waf.Options{
		ParanoiaLevel: s.Paranoia, BodyLimit: s.BodyLimit, Telemetry: w.options.Telemetry,
	})
	if err != nil {
		return nil, fmt.Errorf("load waf engine: %w", err)
	}
	return engine, nil
}

// loadStore opens the last-known-good state.
func (w *worker) loadStore(engine *waf.Engine) (*state.Store, error) {
	o := w.options
	trust := o.Identity.Trust
	root, err := o.Config.UpdatesRoot()
	if err != nil { // the node can still serve with the built-in rules
		o.Telemetry.Logger.Error("managed rules releases are disabled", "err", err)
	}
	store, err := state.Open(state.Options{
		Dir: o.Config.StateDir(), Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster,
		Incarnation: trust.Incarnation, ManifestKeys: o.Identity.ManifestKeys, RecoveryKey: trust.RecoveryKey,
		HPKEPrivate:  o.Identity.HPKE,
		Certificates: w.table, OwnAddresses: o.Config.Addresses, HasGeoData: len(o.Config.GeoFiles) > 0,
		UpdatesRoot: root, Managed: engine, Telemetry: o.Telemetry,
	})
	if err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	return store, nil
}
