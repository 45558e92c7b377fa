package client

import (
	"context"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// DeleteHostOptions configures [Client.DeleteHost].
type DeleteHostOptions struct {
	// Force deletes the host even if its DNS still points at the edge. It requires an operator token and a reason.
	Force bool `query:"force"`
}

// CertificateFilter selects certificates. Zero fields are ignored.
type CertificateFilter struct {
	// Tenant selects one tenant.
	Tenant fleet.TenantID `query:"tenant"`
	// Expiring selects certificates that expire within this duration.
	Expiring time.Duration `query:"expiring"`
}

// ListHosts returns a tenant's hosts.
func (c *Client) ListHosts(ctx context.Context, tenant fleet.TenantID, opts ...Option) ([]fleet.Host, error) {
	return listPages[fleet.Host](ctx, c, pathf("/v1/tenants/%s/hosts", tenant), nil, opts)
}

// CreateHost protects a hostname. The result lists the DNS records that its owner must create.
func (c *Client) CreateHost(
	ctx context.Context, tenant fleet.TenantID, in apiv1.HostCreate, opts ...Option,
) (apiv1.HostView, error) {
	return call[apiv1.HostView](ctx, c, newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts", tenant), nil, in, opts))
}

// GetHost returns a host with its conditions and DNS records.
func (c *Client) GetHost(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.HostView, error) {
	return call[apiv1.HostView](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/hosts/%s", tenant, host),
		nil, nil, opts))
}

// WatchHost calls fn with a host, and again after each change. See [WatchOptions].
func (c *Client) WatchHost(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, o WatchOptions, fn func(apiv1.HostView) error,
	opts ...Option,
) error {
	return watch(ctx, c, pathf("/v1/tenants/%s/hosts/%s", tenant, host), nil, o, fn, opts...)
}

// UpdateHost changes the fields of a host that are set in the request.
func (c *Client) UpdateHost(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, in apiv1.HostUpdate, cond Precondition, opts ...Option,
) (apiv1.HostView, error) {
	return call[apiv1.HostView](ctx, c, newRequest(http.MethodPatch, pathf("/v1/tenants/%s/hosts/%s", tenant, host),
		nil, in, opts, cond))
}

// CheckHost schedules an immediate check of a host's DNS records.
func (c *Client) CheckHost(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.HostView, error) {
	return call[apiv1.HostView](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/check", tenant, host), nil, nil, opts))
}

// DeleteHost stops protecting a host.
func (c *Client) DeleteHost(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, q DeleteHostOptions, cond Precondition, opts ...Option,
) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/tenants/%s/hosts/%s", tenant, host), encodeQuery(q),
		nil, opts, cond))
}

// ListEndpoints returns the endpoint usage that nodes observed for a host.
func (c *Client) ListEndpoints(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.EndpointList, error) {
	return call[apiv1.EndpointList](ctx, c,
		newRequest(http.MethodGet, pathf("/v1/tenants/%s/hosts/%s/endpoints", tenant, host), nil, nil, opts))
}

// ListOrigins returns a host's origins with their health and client certificates.
func (c *Client) ListOrigins(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.OriginViews, error) {
	return call[apiv1.OriginViews](ctx, c,
		newRequest(http.MethodGet, pathf("/v1/tenants/%s/hosts/%s/origins", tenant, host), nil, nil, opts))
}

// SetOriginCertificate sets the client certificate that nodes present to an origin.
func (c *Client) SetOriginCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, in apiv1.OriginCertSet, opts ...Option,
) (fleet.OriginCert, error) {
	return call[fleet.OriginCert](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/origins/certificate", tenant, host), nil, in, opts))
}

// DeleteOriginCertificate removes an origin's client certificate and returns it.
func (c *Client) DeleteOriginCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, in apiv1.OriginCertDelete, opts ...Option,
) (fleet.OriginCert, error) {
	return call[fleet.OriginCert](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/origins/certificate/delete", tenant, host), nil, in, opts))
}

// ListCertificates returns the certificates that the caller may see, ordered by expiry.
func (c *Client) ListCertificates(ctx context.Context, q CertificateFilter, opts ...Option) ([]apiv1.CertificateView, error) {
	return listPages[apiv1.CertificateView](ctx, c, "/v1/certs", encodeQuery(q), opts)
}

// GetCertificate returns a host's certificate and its deployment status.
func (c *Client) GetCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.CertificateView, error) {
	return call[apiv1.CertificateView](ctx, c,
		newRequest(http.MethodGet, pathf("/v1/tenants/%s/hosts/%s/certificate", tenant, host), nil, nil, opts))
}

// WatchCertificate calls fn with a host's certificate, and again after each change. See [WatchOptions].
func (c *Client) WatchCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, o WatchOptions,
	fn func(apiv1.CertificateView) error, opts ...Option,
) error {
	return watch(ctx, c, pathf("/v1/tenants/%s/hosts/%s/certificate", tenant, host), nil, o, fn, opts...)
}

// UploadCertificate replaces a host's certificate with one that the customer provides.
func (c *Client) UploadCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, in apiv1.CertificateUpload, opts ...Option,
) (apiv1.CertificateView, error) {
	return call[apiv1.CertificateView](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/certificate", tenant, host), nil, in, opts))
}

// RemoveCertificate removes an uploaded certificate. If the host uses ACME, a replacement is ordered automatically.
func (c *Client) RemoveCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.CertificateView, error) {
	return call[apiv1.CertificateView](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/certificate/remove", tenant, host), nil, nil, opts))
}

// RenewCertificate starts the renewal of a host's certificate.
func (c *Client) RenewCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, opts ...Option,
) (apiv1.CertificateView, error) {
	return call[apiv1.CertificateView](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/certificate/renew", tenant, host), nil, nil, opts))
}

// RevokeCertificate replaces a host's certificate and revokes the old certificate at its CA.
func (c *Client) RevokeCertificate(
	ctx context.Context, tenant fleet.TenantID, host fleet.HostName, in apiv1.CertificateRevoke, opts ...Option,
) (apiv1.CertificateView, error) {
	return call[apiv1.CertificateView](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/hosts/%s/certificate/revoke", tenant, host), nil, in, opts))
}

// GetCertificateBudget returns the cluster's usage of the CAs' rate limits.
func (c *Client) GetCertificateBudget(ctx context.Context, opts ...Option) (apiv1.CertBudget, error) {
	return call[apiv1.CertBudget](ctx, c, newRequest(http.MethodGet, "/v1/certs/budget", nil, nil, opts))
}
