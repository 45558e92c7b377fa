package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// Internal has the operations that members and nodes call. They authenticate with a client certificate (see
// [Options.TLS]) or a join token. They are not part of the public API and may change in any release.
type Internal struct{ c *Client }

// Internal returns the operations for members and nodes.
func (c *Client) Internal() Internal { return Internal{c} }

// JoinCluster exchanges a member join token for an identity.
func (i Internal) JoinCluster(ctx context.Context, in apiv1.MemberJoin, opts ...Option) (apiv1.MemberJoined, error) {
	return call[apiv1.MemberJoined](ctx, i.c, newRequest(http.MethodPost, "/v1/cluster/join", nil, in, opts))
}

// Announce reports a running member's addresses and requests its admission to Raft.
func (i Internal) Announce(ctx context.Context, in fleet.Member, opts ...Option) error {
	return i.c.exec(ctx, newRequest(http.MethodPost, "/v1/cluster/announce", nil, in, opts))
}

// GetRaftStats returns the responding member's Raft status.
func (i Internal) GetRaftStats(ctx context.Context, opts ...Option) (apiv1.RaftStats, error) {
	return call[apiv1.RaftStats](ctx, i.c, newRequest(http.MethodGet, "/v1/cluster/stats", nil, nil, opts))
}

// ListAuditSegments returns the audit segments that the responding member stores.
func (i Internal) ListAuditSegments(ctx context.Context, opts ...Option) (apiv1.StoredAuditSegments, error) {
	return call[apiv1.StoredAuditSegments](ctx, i.c,
		newRequest(http.MethodGet, "/v1/cluster/audit/inventory", nil, nil, opts))
}

// GetAuditSegment returns an audit segment.
func (i Internal) GetAuditSegment(ctx context.Context, digest fleet.Digest, opts ...Option) ([]byte, error) {
	return i.c.do(ctx, newRequest(http.MethodGet, pathf("/v1/cluster/audit/segments/%s", digest), nil, nil, opts))
}

// ListReleaseFiles returns the release files that the responding member stores.
func (i Internal) ListReleaseFiles(ctx context.Context, opts ...Option) (apiv1.StoredFiles, error) {
	return call[apiv1.StoredFiles](ctx, i.c, newRequest(http.MethodGet, "/v1/cluster/release-files", nil, nil, opts))
}

// DownloadReleaseFile writes a release file that the responding member stores to w.
func (i Internal) DownloadReleaseFile(ctx context.Context, digest fleet.Digest, w io.Writer) error {
	return i.c.download(ctx, pathf("/v1/cluster/release-files/%s", digest), nil, w)
}

// EnrollNode exchanges a node join token for an identity.
func (i Internal) EnrollNode(ctx context.Context, in fleet.EnrollRequest, opts ...Option) (fleet.EnrollResponse, error) {
	return call[fleet.EnrollResponse](ctx, i.c, newRequest(http.MethodPost, "/v1/edge/enroll", nil, in, opts))
}

// RenewNode renews a node's certificate.
func (i Internal) RenewNode(ctx context.Context, in fleet.RenewRequest, opts ...Option) (fleet.EnrollResponse, error) {
	return call[fleet.EnrollResponse](ctx, i.c, newRequest(http.MethodPost, "/v1/edge/renew", nil, in, opts))
}

// Poll sends a node's report and returns its signed manifests.
func (i Internal) Poll(ctx context.Context, in fleet.Report, opts ...Option) (fleet.ManifestSet, error) {
	return call[fleet.ManifestSet](ctx, i.c, newRequest(http.MethodPost, "/v1/edge/poll", nil, in, opts))
}

// GetBlob returns a blob that a node's manifest refers to.
func (i Internal) GetBlob(ctx context.Context, digest fleet.Digest, opts ...Option) ([]byte, error) {
	return i.c.do(ctx, newRequest(http.MethodGet, pathf("/v1/edge/blobs/%s", digest), nil, nil, opts))
}

// ListEventWatermarks decodes into out one page of the responding member's event watermarks, starting after the given
// node and boot. The event store defines the type of out.
func (i Internal) ListEventWatermarks(ctx context.Context, node fleet.NodeID, boot string, out any) error {
	q := url.Values{"node": {string(node)}, "boot": {boot}}
	return i.c.Do(ctx, http.MethodGet, "/v1/cluster/events/inventory", q, nil, out)
}

// GetEventRange decodes into out the events of a node's boot whose sequence numbers are in the range [from, to]. The
// response may end earlier. The event store defines the type of out.
func (i Internal) GetEventRange(ctx context.Context, node fleet.NodeID, boot string, from, to uint64, out any) error {
	q := url.Values{
		"node": {string(node)}, "boot": {boot}, "from": {strconv.FormatUint(from, 10)}, "to": {strconv.FormatUint(to, 10)},
	}
	return i.c.Do(ctx, http.MethodGet, "/v1/cluster/events/part", q, nil, out)
}
