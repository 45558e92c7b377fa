package api

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

func (a *API) registerCerts() {
	const path = "/v1/tenants/{tenant}/hosts/{host}/certificate"
	server.Handle(a.Server, server.Operation{
		ID: "cert-list", Tag: tagCertificates,
		Method: http.MethodGet, Path: "/v1/certs",
		Scope: server.AnyToken, Permission: fleet.PermHostsRead, Duty: fleet.DutyConsole,
		Watch: []state.Table{
			state.Hosts, state.Certificates, state.Orders, state.Revocations, state.Nodes, state.Manifests,
		},
		Summary:     "List certificates by expiry, soonest first",
		Description: "A tenant token sees only its tenant's certificates.",
	}, a.certList)
	server.Handle(a.Server, server.Operation{
		ID: "host-certificate", Tag: tagCertificates,
		Method: http.MethodGet, Path: path,
		Scope: server.TenantOwn, Permission: fleet.PermHostsRead, Duty: fleet.DutyConsole,
		Watch: []state.Table{
			state.Hosts, state.Certificates, state.Orders, state.Revocations, state.Nodes, state.Manifests,
		},
		Summary: "Get a host's certificate and its deployment status",
	}, a.certShow)
	server.Handle(a.Server, server.Operation{
		ID: "cert-renew", Tag: tagCertificates,
		Method: http.MethodPost, Path: path + "/renew",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeCertificateRenew, Status: http.StatusOK,
		Summary: "Renew a host's certificate now",
	}, a.certRenew)
	server.Handle(a.Server, server.Operation{
		ID: "cert-upload", Tag: tagCertificates,
		Method: http.MethodPost, Path: path,
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeCertificateUpload, Status: http.StatusOK,
		Summary: "Upload a certificate, chain and private key to replace a host's certificate",
	}, a.certUpload)
	server.Handle(a.Server, server.Operation{
		ID: "cert-remove", Tag: tagCertificates,
		Method: http.MethodPost, Path: path + "/remove",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeCertificateRemove, Status: http.StatusOK,
		Summary: "Remove an uploaded certificate and resume automatic issuance where it is enabled",
	}, a.certRemove)
	server.Handle(a.Server, server.Operation{
		ID: "cert-revoke", Tag: tagCertificates,
		Method: http.MethodPost, Path: path + "/revoke",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeCertificateRevoke, Status: http.StatusOK,
		Summary: "Replace a host's certificate, then revoke the old certificate at its CA",
	}, a.certRevoke)
}

// CertListQuery filters the certificate list.
type CertListQuery struct {
	Tenant   string `query:"tenant" maxLength:"63" doc:"Filter by tenant."`
	Expiring string `query:"expiring" maxLength:"40" doc:"Return only certificates that expire within this duration, such as 336h."`
	ListQuery
}

func (a *API) certList(ctx context.Context, in *CertListQuery) (*Body[apiv1.Page[apiv1.CertificateView]], error) {
	tenant, err := tenantFilter(ctx, in.Tenant)
	if err != nil {
		return nil, err
	}
	var until time.Time
	if in.Expiring != "" {
		d, err := time.ParseDuration(in.Expiring)
		if err != nil || d <= 0 {
			return nil, fleet.Invalid("query.expiring", "%q is not a duration such as 336h (two weeks)", in.Expiring)
		}
		until = a.o.Now().Add(d)
	}
	after, host, err := parseCertCursor(in.Cursor)
	if err != nil {
		return nil, err
	}
	v := a.view()
	certs := v.CertificatesByExpiry(tenant, after, host, until, in.Limit+1)
	s := a.newCertViewer(v)
	views := make([]apiv1.CertificateView, len(certs))
	for i, c := range certs {
		views[i] = s.view(c)
		views[i].Chain = "" // omitted from lists to keep pages small
	}
	return page(views, in.Limit, func(c apiv1.CertificateView) string {
		return strconv.FormatInt(c.NotAfter.Unix(), 10) + "." + string(c.Host)
	}), nil
}

// parseCertCursor parses a cursor of the form <expiry in Unix seconds>.<host>.
func parseCertCursor(s string) (time.Time, fleet.HostName, error) {
	if s == "" {
		return time.Unix(0, 0), "", nil
	}
	end, host, ok := strings.Cut(s, ".")
	seconds, err := strconv.ParseInt(end, 10, 64)
	if !ok || err != nil || seconds < 0 {
		return time.Time{}, "", fleet.Invalid("query.cursor",
			"%q is not a valid cursor: use the next value of the previous page", s)
	}
	return time.Unix(seconds, 0), fleet.HostName(host), nil
}

// certViewer builds certificate views and caches the contents of tenants' certificate bundles.
type certViewer struct {
	api   *API
	state *state.View
	certs map[fleet.TenantID]map[fleet.HostName]uint64
}

func (a *API) newCertViewer(v *state.View) *certViewer {
	return &certViewer{api: a, state: v, certs: map[fleet.TenantID]map[fleet.HostName]uint64{}}
}

func (s *certViewer) view(c fleet.Certificate) apiv1.CertificateView {
	v := apiv1.CertificateView{
		Certificate: c, Source: orDefault(c.Source, "acme"), KeyType: issuance.KeyType([]byte(c.Chain)),
		Names: issuance.Names([]byte(c.Chain)),
	}
	h, _ := s.state.Host(c.Host)
	v.Verified = h.Observed.VerifiedGeneration == c.Generation
	if h.Spec.Certificate == fleet.CertificateACME && !c.IsUploaded() {
		v.RenewAt = c.RenewAt()
	}
	if cond := h.Observed.Certificate; cond.State != fleet.ConditionTrue && cond.Reason != "" {
		v.Blocked = cond.Reason + ": " + cond.Message
	}
	for _, o := range s.state.OrdersOf(c.Host) {
		v.Order = &o.Order
		if o.Problem != "" && v.Blocked == "" {
			v.Blocked, _, _ = strings.Cut(o.Problem, "\n")
		}
	}
	for _, r := range s.state.RevocationsOf(c.Host) {
		if r.Tenant == c.Tenant {
			v.Revocations = append(v.Revocations, r.Revocation)
		}
	}
	slices.SortFunc(v.Revocations, func(a, b fleet.Revocation) int { return cmp.Compare(b.Generation, a.Generation) })
	v.Served, v.Edges = s.count(h, c)
	return v
}

// count returns the number of nodes that have acknowledged c (served), out of those that are up and serve h (edges).
func (s *certViewer) count(h fleet.Host, c fleet.Certificate) (served, edges int) {
	t, _ := s.state.Tenant(h.Tenant)
	head, _ := s.state.Manifest(t.Spec.Group, fleet.ManifestCerts)
	published := s.published(t, head.Root)[h.Name] >= c.Generation
	for _, n := range s.state.NodesOf(t.Spec.Group) {
		if n.Observed.State != fleet.NodeUp || !n.Observed.Serving ||
			len(h.Spec.Regions) > 0 && !slices.Contains(h.Spec.Regions, n.Spec.Region) {
			continue
		}
		edges++
		if r, _ := n.Observed.Manifest(fleet.ManifestCerts); published && r.Applied(head.Version) {
			served++
		}
	}
	return served, edges
}

// published returns the certificate generation of each host in the tenant's bundle under root. The result is empty if
// the bundle is unavailable, as when the manifest has just changed or this member has no KEK.
func (s *certViewer) published(t fleet.Tenant, root fleet.Digest) map[fleet.HostName]uint64 {
	if known, ok := s.certs[t.ID]; ok {
		return known
	}
	out := map[fleet.HostName]uint64{}
	s.certs[t.ID] = out
	if s.api.o.Library == nil || root == "" {
		return out
	}
	raw, err := bundle.ReadTenant(t.ID, root, s.api.o.Library.Blob)
	var b fleet.CertsBundle
	if err != nil || raw == nil || json.Unmarshal(raw, &b) != nil {
		return out
	}
	for _, c := range b.Certificates {
		out[c.Host] = max(out[c.Host], c.Generation)
	}
	return out
}

// certificate returns a host and its certificate.
func (a *API) certificate(p HostPath) (fleet.Host, fleet.Certificate, error) {
	h, err := a.host(p)
	if err != nil {
		return h, fleet.Certificate{}, err
	}
	c, ok := a.view().Certificate(h.Name)
	if !ok {
		return h, c.Certificate, fleet.NewError(fleet.ErrNotFound, "certificate", "host %s has no certificate yet: %s",
			h.Name, h.Observed.Certificate.Message)
	}
	return h, c.Certificate, nil
}

func (a *API) certView(c fleet.Certificate, err error) (*Body[apiv1.CertificateView], error) {
	if err != nil {
		return nil, err
	}
	return &Body[apiv1.CertificateView]{Body: a.fullView(c)}, nil
}

// fullView returns the view of a single certificate, including upload warnings.
func (a *API) fullView(c fleet.Certificate) apiv1.CertificateView {
	v := a.newCertViewer(a.view()).view(c)
	if c.IsUploaded() {
		v.Warnings = issuance.UploadWarnings(c.Chain, nil, a.o.Now())
	}
	return v
}

func (a *API) certShow(_ context.Context, in *HostRead) (*Body[apiv1.CertificateView], error) {
	_, c, err := a.certificate(in.HostPath)
	return a.certView(c, err)
}

func (a *API) certRenew(ctx context.Context, in *HostPath) (*Body[apiv1.CertificateView], error) {
	h, c, err := a.certificate(*in)
	if err != nil {
		return nil, err
	}
	return a.certView(propose[fleet.Certificate](ctx, a,
		command.CertificateRenew{Host: h.Name, Tenant: h.Tenant, Generation: c.Generation}))
}

func (a *API) certRemove(ctx context.Context, in *HostPath) (*Body[apiv1.CertificateView], error) {
	h, c, err := a.certificate(*in)
	if err != nil {
		return nil, err
	}
	return a.certView(propose[fleet.Certificate](ctx, a,
		command.CertificateRemove{Host: h.Name, Tenant: h.Tenant, Generation: c.Generation}))
}

// CertRevokeInput is the request to revoke a certificate.
type CertRevokeInput struct {
	HostPath
	Body apiv1.CertificateRevoke
}

func (a *API) certRevoke(ctx context.Context, in *CertRevokeInput) (*Body[apiv1.CertificateView], error) {
	h, c, err := a.certificate(in.HostPath)
	if err != nil {
		return nil, err
	}
	if server.CallerOf(ctx).Reason == "" {
		return nil, fleet.Invalid("reason",
			"revoking the certificate of %s cannot be undone: give a reason with --reason (header %s)", h.Name,
			server.HeaderReason)
	}
	return a.certView(propose[fleet.Certificate](ctx, a, command.CertificateRevoke{
		Host: h.Name, Tenant: h.Tenant, Generation: c.Generation,
		Reason: orDefault(in.Body.Cause, fleet.RevokeKeyCompromise), Immediate: in.Body.Immediate,
	}))
}

// CertUploadInput is the request to upload a certificate.
type CertUploadInput struct {
	HostPath
	Body apiv1.CertificateUpload
}

// certUpload encrypts the key before proposing it, so that the log, snapshots and backups contain only ciphertext.
func (a *API) certUpload(ctx context.Context, in *CertUploadInput) (*Body[apiv1.CertificateView], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	u, err := issuance.CheckUpload(h.Name, in.Body.Certificate, in.Body.Key, nil, a.o.Now())
	if err != nil {
		return nil, err
	}
	defer clear(u.Key)
	return a.certView(server.RetryOnConflict(ctx, func() (fleet.Certificate, error) {
		before, _ := a.view().Certificate(h.Name)
		generation := before.Generation + 1
		encrypted, err := a.o.Keys.Sealer.Seal(u.Key, keyring.CertKeyAAD(h.Tenant, h.Name, u.SPKI, generation))
		if err != nil {
			return fleet.Certificate{}, err
		}
		return propose[fleet.Certificate](ctx, a,
			command.CertificateUpload{Certificate: fleet.CertificateRecord{Key: encrypted, Certificate: fleet.Certificate{
				Host: h.Name, Tenant: h.Tenant, Generation: generation, Chain: u.Chain, SPKI: u.SPKI, Serial: u.Serial,
				Issuer:    u.Issuer,
				NotBefore: u.NotBefore.UTC(), NotAfter: u.NotAfter.UTC(), Source: fleet.SourceUploaded,
			}}})
	}))
}

func (a *API) registerCertBudget() {
	server.Handle(a.Server, server.Operation{
		ID: "cert-budget", Tag: tagCertificates,
		Method: http.MethodGet, Path: "/v1/certs/budget",
		Scope: server.Operators, Permission: fleet.PermHostsRead, Duty: fleet.DutyOperating,
		Routing: server.RouteLeaderFirst,
		Summary: "Get the usage of certificate authority rate limits",
	}, a.certBudget)
}

func (a *API) certBudget(context.Context, *ReadQuery) (*Body[apiv1.CertBudget], error) {
	return &Body[apiv1.CertBudget]{Body: a.o.CertBudget()}, nil
}
