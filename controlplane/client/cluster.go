package client

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// ClusterOptions configures [Client.GetCluster].
type ClusterOptions struct {
	// Hash includes a digest of the member's state.
	Hash bool `query:"hash"`
	// Health includes the health of every member. An unreachable member delays the response by one second.
	Health bool `query:"health"`
}

// GetCluster returns the responding member's view of the cluster. It works without a leader.
func (c *Client) GetCluster(ctx context.Context, q ClusterOptions, opts ...Option) (apiv1.ClusterStatus, error) {
	return call[apiv1.ClusterStatus](ctx, c, newRequest(http.MethodGet, "/v1/cluster", encodeQuery(q), nil, opts))
}

// CheckCluster checks DNS delegation, ports, clocks, disks, the key-encryption key and the sandbox.
func (c *Client) CheckCluster(ctx context.Context, opts ...Option) ([]fleet.Check, error) {
	return list[fleet.Check](ctx, c, "/v1/cluster/checks", opts)
}

// ListMembers returns the members with their health.
func (c *Client) ListMembers(ctx context.Context, opts ...Option) ([]apiv1.MemberStatus, error) {
	return list[apiv1.MemberStatus](ctx, c, "/v1/cluster/members", opts)
}

// RemoveMember permanently removes a member. A leader transfers leadership first.
func (c *Client) RemoveMember(ctx context.Context, id fleet.MemberID, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/cluster/members/%s", id), nil, nil, opts))
}

// TransferLeader transfers leadership to another voter. It is never retried.
func (c *Client) TransferLeader(
	ctx context.Context, in apiv1.LeaderTransfer, opts ...Option,
) (apiv1.LeaderTransferred, error) {
	return call[apiv1.LeaderTransferred](ctx, c, newRequest(http.MethodPost, "/v1/cluster/transfer-leader", nil, in,
		opts, NoRetry()))
}

// GetKEKStatus returns the status of the key-encryption keys.
func (c *Client) GetKEKStatus(ctx context.Context, opts ...Option) (apiv1.KEKStatus, error) {
	return call[apiv1.KEKStatus](ctx, c, newRequest(http.MethodGet, "/v1/cluster/kek", nil, nil, opts))
}

// RotateKEK activates the newest key-encryption key, which every member must have loaded.
func (c *Client) RotateKEK(ctx context.Context, opts ...Option) (apiv1.KEKStatus, error) {
	return call[apiv1.KEKStatus](ctx, c, newRequest(http.MethodPost, "/v1/cluster/kek/rotate", nil, nil, opts))
}

// GetBackupStatus returns the status of scheduled backups.
func (c *Client) GetBackupStatus(ctx context.Context, opts ...Option) (fleet.BackupStatus, error) {
	return call[fleet.BackupStatus](ctx, c, newRequest(http.MethodGet, "/v1/cluster/backups", nil, nil, opts))
}

// SaveSnapshot writes a snapshot of the cluster state to w. Store it as a secret.
func (c *Client) SaveSnapshot(ctx context.Context, w io.Writer) error {
	return c.download(ctx, "/v1/cluster/snapshot", nil, w)
}

// ListIncarnations returns the cluster's incarnations after the first.
func (c *Client) ListIncarnations(ctx context.Context, opts ...Option) ([]fleet.IncarnationRecord, error) {
	return list[fleet.IncarnationRecord](ctx, c, "/v1/cluster/incarnations", opts)
}

// StartIncarnation starts a new incarnation with a statement signed by the recovery key.
func (c *Client) StartIncarnation(
	ctx context.Context, in apiv1.IncarnationStart, opts ...Option,
) (fleet.IncarnationRecord, error) {
	return call[fleet.IncarnationRecord](ctx, c, newRequest(http.MethodPost, "/v1/cluster/incarnations", nil, in, opts))
}

// ListDrills returns the disaster recovery drills, oldest first.
func (c *Client) ListDrills(ctx context.Context, opts ...Option) ([]fleet.Drill, error) {
	return list[fleet.Drill](ctx, c, "/v1/drills", opts)
}

// StartDrill starts a drill. The leader runs a restore drill; the caller runs the other kinds.
func (c *Client) StartDrill(ctx context.Context, in apiv1.DrillCreate, opts ...Option) (fleet.Drill, error) {
	return call[fleet.Drill](ctx, c, newRequest(http.MethodPost, "/v1/drills", nil, in, opts))
}

// GetDrill returns a drill.
func (c *Client) GetDrill(ctx context.Context, id string, opts ...Option) (fleet.Drill, error) {
	return call[fleet.Drill](ctx, c, newRequest(http.MethodGet, pathf("/v1/drills/%s", id), nil, nil, opts))
}

// UpdateDrill writes a drill's marker or result.
func (c *Client) UpdateDrill(
	ctx context.Context, id string, in apiv1.DrillUpdate, cond Precondition, opts ...Option,
) (fleet.Drill, error) {
	return call[fleet.Drill](ctx, c, newRequest(http.MethodPatch, pathf("/v1/drills/%s", id), nil, in, opts, cond))
}

// CrashMember kills a member's process during a drill. The client must address that member. It is never retried.
func (c *Client) CrashMember(ctx context.Context, id fleet.MemberID, in apiv1.MemberCrash, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodPost, pathf("/v1/cluster/members/%s/crash", id), nil, in, opts, NoRetry()))
}

// SnapshotRestore is the input of [Client.RestoreSnapshot].
type SnapshotRestore struct {
	// Snapshot is a snapshot written by [Client.SaveSnapshot], and Size is its length in bytes.
	Snapshot io.ReadSeeker
	Size     int64
	// SHA256 is the digest of the snapshot.
	SHA256 []byte
	// Statement authorizes the new incarnation. It is signed by the recovery key.
	Statement fleet.SignedIncarnation
}

// RestoreSnapshot restores the desired state of a snapshot in a new incarnation. It is never retried.
func (c *Client) RestoreSnapshot(ctx context.Context, in SnapshotRestore, opts ...Option) (fleet.IncarnationRecord, error) {
	statement, err := json.Marshal(in.Statement)
	if err != nil {
		return fleet.IncarnationRecord{}, fmt.Errorf("encode statement: %w", err)
	}
	r := newRequest(http.MethodPost, "/v1/cluster/restores", nil, nil, opts)
	raw, err := c.upload(ctx, r.path, map[string]string{
		"Content-Type":        snapshot.MediaType,
		"Content-Digest":      "sha-256=:" + base64.StdEncoding.EncodeToString(in.SHA256) + ":",
		"Edgefleet-Statement": base64.StdEncoding.EncodeToString(statement),
	}, in.Snapshot, in.Size)
	if err != nil {
		return fleet.IncarnationRecord{}, err
	}
	return decode[fleet.IncarnationRecord](r, raw)
}
