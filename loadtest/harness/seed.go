package harness

import (
	"context"
	"crypto/tls"
	"fmt"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/observability"
)

// seedTimeout limits the generation of a large state.
const seedTimeout = 3 * time.Minute

// Seed adds state to a member that is initialized but not running. It opens the member's Raft log, lets fill write
// directly to the store, and takes a snapshot that the member later starts from. Creating the same state through the
// API would take an hour.
func (m *Member) Seed(ctx context.Context, fill func(*state.Store) error) error {
	ctx, cancel := context.WithTimeout(ctx, seedTimeout)
	defer cancel()
	certs, err := m.cluster.env.Certificates(m.cluster.name+"-seed", m.IP)
	if err != nil {
		return err
	}
	pair, err := tls.LoadX509KeyPair(certs.Cert, certs.Key)
	if err != nil {
		return fmt.Errorf("read certificate: %w", err)
	}
	store := state.New()
	node, err := consensus.Open(consensus.Options{ //nolint:contextcheck // the Raft node outlives the context
		Dir: filepath.Join(m.Data(), "raft"), Member: m.ID, Bind: m.Raft(), FSM: fsm.New(store), Telemetry: observability.Discard(),
		TrailingLogs: 1, // force joining members to install the snapshot, because the log lacks the seeded state
		ServerTLS:    &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert, MinVersion: tls.VersionTLS13},
		ClientTLS:    &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS13},
	})
	if err != nil {
		return fmt.Errorf("open Raft log of %s: %w", m.ID, err)
	}
	if err = Until(ctx, seedTimeout, 20*time.Millisecond, node.Barrier); err == nil {
		if err = fill(store); err == nil {
			err = node.Snapshot()
		}
	}
	if closeErr := node.Close(context.WithoutCancel(ctx)); err == nil && closeErr != nil {
		err = fmt.Errorf("close Raft log of %s: %w", m.ID, closeErr)
	}
	return err
}
