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

// Check loads what a host serves as a worker does that starts, beside the one that runs, and returns what it would not serve. The
// listeners of o are not needed.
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
	if _, err := originRoots(o.Settings.OriginCAFile); err != nil {
		return 0, err
	}
	places, err := geo.Open(o.Settings.GeoFiles)
	if err != nil {
		return 0, err
	}
	err = places.Close()
	for _, r := range store.Reports() {
		if r.Reason != "" {
			err = errors.Join(err, fleet.Invalid(string(r.Kind), "generation %d of %s does not load: %s", r.Version.Generation, r.Kind, r.Reason))
		}
	}
	for _, r := range store.Refused() {
		err = errors.Join(err, fleet.Invalid("bundle", "the %s of tenant %s do not load: %s", r.Kind, r.Tenant, r.Reason))
	}
	return len(store.Snapshot().Hosts), err
}

func (w *worker) loadEngine() (*waf.Engine, error) {
	s := w.options.Settings.WAF
	engine, err := waf.NewEngine(waf.Options{ParanoiaLevel: s.Paranoia, BodyLimit: s.BodyLimit, Telemetry: w.options.Telemetry})
	if err != nil {
		return nil, fmt.Errorf("load waf engine: %w", err)
	}
	return engine, nil
}

// loadStore opens the last-known-good state.
func (w *worker) loadStore(engine *waf.Engine) (*state.Store, error) {
	o := w.options
	trust := o.Identity.Trust
	releases, err := o.Settings.Releases()
	if err != nil {
		return nil, err
	}
	store, err := state.Open(state.Options{
		Dir: o.Settings.StateDir(), Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster, Incarnation: trust.Incarnation, HeadKeys: o.Identity.HeadKeys, RecoveryKey: trust.RecoveryKey, HPKEPrivate: o.Identity.HPKE,
		Certificates: w.table, OwnAddresses: o.Settings.Addresses, KnowsPlaces: len(o.Settings.GeoFiles) > 0, Releases: releases, Managed: engine, Telemetry: o.Telemetry,
	})
	if err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	return store, nil
}
