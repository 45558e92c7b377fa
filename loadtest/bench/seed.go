package bench

import (
	"context"
	"crypto/tls"
	"fmt"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
	"github.com/edgefleet/edgefleet/observability"
)

// seedTimeout limits the generation of a large state.
const seedTimeout = 3 * time.Minute

// Seed adds state to a member that is initialized but not running. It opens the member's Raft log, lets fill write
// directly to the store, and takes a snapshot that the member later starts from. Creating the same state through the
// API would take an hour.
func (e *Env) Seed(ctx context.Context, m *localfleet.Member, fill func(*state.Store) error) error {
	ctx, cancel := context.WithTimeout(ctx, seedTimeout)
	defer cancel()
	certs, err := e.Certificates("seed-"+m.IP, m.IP)
	if err != nil {
		return err
	}
	pair, err := tls.LoadX509KeyPair(certs.Cert, certs.Key)
	if err != nil {
		return fmt.Errorf("read certificate: %w", err)
	}
	store := state.New()
	node, err := consensus.Open(consensus.Options{ //nolint:contextcheck // the Raft node outlives the context
		Dir: filepath.Join(m.Data(), "raft"), Member: m.ID, Bind: m.Raft(), FSM: fsm.New(store),
		Telemetry:    observability.Discard(),
		TrailingLogs: 1, // force joining members to install the snapshot, because the log lacks the seeded state
		ServerTLS: &tls.Config{
			Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert, MinVersion: tls.VersionTLS13,
		},
		ClientTLS: &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS13},
	})
	if err != nil {
		return fmt.Errorf("open Raft log of %s: %w", m.ID, err)
	}
	if err = localfleet.Until(ctx, seedTimeout, 20*time.Millisecond, node.Barrier); err == nil {
		if err = fill(store); err == nil {
			err = node.Snapshot()
		}
	}
	if closeErr := node.Close(context.WithoutCancel(ctx)); err == nil && closeErr != nil {
		err = fmt.Errorf("close Raft log of %s: %w", m.ID, closeErr)
	}
	return err
}

// siteTimeout limits the wait until every node serves a new site.
const siteTimeout = 3 * time.Minute

// OpenSite creates an HTTPS site for a customer and waits until every node serves it. rate is the requests per second
// that clients will send to each node. The fleet's origin must be loadgen.Origin.
func OpenSite(ctx context.Context, f *localfleet.Fleet, c localfleet.Customer, rate int) (loadgen.Site, error) {
	cs := []localfleet.Customer{c}
	site := loadgen.Site{Host: string(cs[0].Host), Roots: f.CA.Roots, Rate: rate}
	for _, n := range f.Nodes {
		site.Nodes = append(site.Nodes, n.HTTPS())
	}
	if err := f.AddTenants(ctx, cs[0].Tenant); err != nil {
		return site, err
	}
	if err := f.AddHosts(ctx, cs); err != nil {
		return site, err
	}
	if err := f.SetRecords(cs[0]); err != nil {
		return site, err
	}
	return site, localfleet.Until(ctx, siteTimeout, 100*time.Millisecond, site.Check)
}
