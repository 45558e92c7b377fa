package client

import (
	"context"
	"io"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// PublishOptions configures [Client.PublishRepository].
type PublishOptions struct {
	// Reset accepts a repository that is not a successor of the published repository. Use it if the signing keys were
	// lost.
	Reset bool `query:"reset"`
}

// ListReleases returns the published binary releases, newest first.
func (c *Client) ListReleases(ctx context.Context, opts ...Option) ([]apiv1.NodeRelease, error) {
	return list[apiv1.NodeRelease](ctx, c, "/v1/releases", opts)
}

// GetRepository returns the signed release metadata as it was published.
func (c *Client) GetRepository(ctx context.Context, opts ...Option) (release.Repository, error) {
	return call[release.Repository](ctx, c, newRequest(http.MethodGet, "/v1/releases/repository", nil, nil, opts))
}

// PublishRepository publishes signed release metadata. Upload the files first with [Client.UploadReleaseFile]. It
// starts no rollout.
func (c *Client) PublishRepository(
	ctx context.Context, in release.Repository, q PublishOptions, opts ...Option,
) (release.Summary, error) {
	return call[release.Summary](ctx, c, newRequest(http.MethodPost, "/v1/releases", encodeQuery(q), in, opts))
}

// DownloadReleaseFile writes a file of a published release to w. The caller must verify the digest.
func (c *Client) DownloadReleaseFile(ctx context.Context, digest fleet.Digest, w io.Writer) error {
	return c.download(ctx, pathf("/v1/release-files/%s", digest), nil, w)
}

// PromoteRelease makes a release available to the node groups of the next ring.
func (c *Client) PromoteRelease(
	ctx context.Context, version string, in apiv1.ReleasePromote, opts ...Option,
) (release.Summary, error) {
	return call[release.Summary](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/releases/%s/promote", version), nil, in, opts))
}

// SetReleaseEndOfLife announces the end of support for a release.
func (c *Client) SetReleaseEndOfLife(
	ctx context.Context, version string, in apiv1.ReleaseEndOfLife, opts ...Option,
) (release.Summary, error) {
	return call[release.Summary](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/releases/%s/end-of-life", version), nil, in, opts))
}

// ListReleaseKeys returns the control plane's online TUF keys.
func (c *Client) ListReleaseKeys(ctx context.Context, opts ...Option) ([]apiv1.ReleaseKey, error) {
	return list[apiv1.ReleaseKey](ctx, c, "/v1/release-keys", opts)
}

// CreateReleaseKey creates an online TUF key. It is used once the root metadata lists it.
func (c *Client) CreateReleaseKey(ctx context.Context, opts ...Option) (apiv1.ReleaseKey, error) {
	return call[apiv1.ReleaseKey](ctx, c, newRequest(http.MethodPost, "/v1/release-keys", nil, nil, opts))
}

// ListFindings returns the vulnerabilities recorded for releases.
func (c *Client) ListFindings(ctx context.Context, opts ...Option) ([]fleet.ReleaseFinding, error) {
	return list[fleet.ReleaseFinding](ctx, c, "/v1/release-findings", opts)
}

// AddFinding records a vulnerability in a release.
func (c *Client) AddFinding(ctx context.Context, in apiv1.ReleaseFindingAdd, opts ...Option) (fleet.ReleaseFinding, error) {
	return call[fleet.ReleaseFinding](ctx, c, newRequest(http.MethodPost, "/v1/release-findings", nil, in, opts))
}

// CloseFinding closes a finding. It requires [Options.Reason].
func (c *Client) CloseFinding(
	ctx context.Context, version string, name string, opts ...Option,
) (fleet.ReleaseFinding, error) {
	return call[fleet.ReleaseFinding](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/release-findings/%s/%s/close", version, name), nil, nil, opts))
}

// ListManagedReleases returns the managed rules releases, newest first.
func (c *Client) ListManagedReleases(ctx context.Context, opts ...Option) ([]apiv1.ManagedRelease, error) {
	return list[apiv1.ManagedRelease](ctx, c, "/v1/rulesets", opts)
}

// WithdrawManagedRelease withdraws a managed rules release. Node groups that run it roll back.
func (c *Client) WithdrawManagedRelease(ctx context.Context, version string, opts ...Option) (fleet.Withdrawal, error) {
	return call[fleet.Withdrawal](ctx, c, newRequest(http.MethodPost, pathf("/v1/rulesets/%s/withdraw", version),
		nil, nil, opts))
}

// UploadReleaseFile uploads size bytes from body as a file of a release that is about to be published. It is never
// retried.
func (c *Client) UploadReleaseFile(ctx context.Context, digest fleet.Digest, body io.ReadSeeker, size int64) error {
	_, err := c.upload(ctx, pathf("/v1/release-files/%s", digest), nil, body, size)
	return err
}
