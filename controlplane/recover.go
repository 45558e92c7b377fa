package controlplane

import (
	"fmt"
	"io"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/keys/kek"
	"github.com/edgefleet/edgefleet/controlplane/recovery"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// Recover restarts a cluster that has lost its quorum. It replaces the Raft configuration of this stopped member with
// peers and starts a new incarnation. Run it on the member with the longest log. All other peers must start with an
// empty Raft directory, and excluded members must never restart.
func Recover(c Config, peers []consensus.Server, opts recovery.Options) (recovery.Plan, error) {
	return recovery.Recover(c.dir(), c.advertised().Raft, peers, opts)
}

// FromSnapshot is the result of InitFromSnapshot.
type FromSnapshot struct {
	Initialized
	recovery.Plan
	Envelope snapshot.Envelope
}

// InitFromSnapshot restores a cluster into the empty data directory of c, in a new incarnation. The CAs, keys and state
// come from the snapshot, so existing nodes still trust the cluster. It requires the original key-encryption key and
// leaves the directory empty on failure.
func InitFromSnapshot(c Config, file io.Reader, opts recovery.Options) (out FromSnapshot, err error) {
	if c.KEKFile == "" {
		return out, fleet.Invalid("kek_file",
			"kek_file is not set: restoring a snapshot requires the key-encryption key of its cluster")
	}
	key, err := kek.LoadFile(c.KEKFile)
	if err != nil {
		return out, err
	}
	if key == nil {
		return out, fleet.NewError(fleet.ErrNotFound, "kek_file",
			"%s does not exist: copy the original cluster's key-encryption key there from another member or from "+
				"escrow; a new key cannot decrypt the snapshot", c.KEKFile)
	}
	loaded, err := backup.Load(file, key)
	if err != nil {
		return out, err
	}
	rec, _ := loaded.State.Read().Cluster()
	if c.ClusterZone != "" && c.ClusterZone != rec.Zone {
		return out, fleet.NewError(fleet.ErrConflict, "cluster_zone",
			"the snapshot belongs to a cluster with zone %s, but the configuration specifies %s: correct cluster_zone",
			rec.Zone, c.ClusterZone)
	}
	dir := c.dir()
	existed, err := dir.RequireEmpty("init")
	if err != nil {
		return out, err
	}
	plan, token, err := recovery.Restore(dir, c.advertised(), loaded, opts)
	if err != nil {
		if cleanupErr := dir.Discard(existed); cleanupErr != nil {
			err = fmt.Errorf("%w (cleanup of %s also failed: %w)", err, c.DataDir, cleanupErr)
		}
		return out, err
	}
	return FromSnapshot{Plan: plan, Envelope: loaded.Envelope, Initialized: Initialized{
		Cluster: rec.ID, Token: token, TokenFile: dir.OperatorTokenFile(), KEKFile: c.KEKFile, CACert: dir.APICAFile(),
	}}, nil
}
