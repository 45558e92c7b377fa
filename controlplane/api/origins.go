package api

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

func (a *API) registerOrigins() {
	handle(a, op("origin-list", http.MethodGet, "/v1/tenants/{tenant}/hosts/{host}/origins", "List a host's origins with their health and client certificates", tenantOwn, fleet.PermHostsRead, fleet.DutyConsole), a.originList)
	handle(a, op("origin-certificate-set", http.MethodPost, "/v1/tenants/{tenant}/hosts/{host}/origins/certificate", "Set the client certificate that nodes present to an origin", tenantOwn, fleet.PermHostsWrite, fleet.DutyConsole).changes(command.TypeOriginCertPut).withStatus(http.StatusOK), a.originCertSet)
	handle(a, op("origin-certificate-delete", http.MethodPost, "/v1/tenants/{tenant}/hosts/{host}/origins/certificate/delete", "Remove an origin's client certificate and return it", tenantOwn, fleet.PermHostsWrite, fleet.DutyConsole).changes(command.TypeOriginCertDelete).withStatus(http.StatusOK), a.originCertDelete)
}

func (a *API) originList(_ context.Context, in *HostRead) (*Body[client.OriginViews], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	v := a.view()
	out := client.OriginViews{Host: h.Name, Origins: []client.OriginView{}, Nodes: []fleet.NodeID{}}
	health := a.originHealth(h, &out)
	for _, o := range h.Spec.Origins {
		view := client.OriginView{Origin: o}
		if c, ok := v.OriginCert(h.Name, o.URL); ok {
			view.Certificate = &c.OriginCert
		}
		view.Outages = health(o)
		out.Origins = append(out.Origins, view)
	}
	return &Body[client.OriginViews]{Body: out}, nil
}

// OriginCertInput is the request to set an origin's client certificate.
type OriginCertInput struct {
	HostPath
	Body client.OriginCertSet
}

func (a *API) originCertSet(ctx context.Context, in *OriginCertInput) (*Body[fleet.OriginCert], error) {
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	cert, key, err := parseOriginCert(in.Body, a.o.Now())
	if err != nil {
		return nil, err
	}
	defer clear(key)
	c, err := retryOnConflict(ctx, func() (fleet.OriginCert, error) {
		h, err := a.host(in.HostPath)
		if err != nil {
			return fleet.OriginCert{}, err
		}
		cert.Host, cert.Tenant = h.Name, h.Tenant
		if err := cert.Validate(h); err != nil {
			return fleet.OriginCert{}, err
		}
		before, _ := a.view().OriginCert(h.Name, cert.Origin)
		cert.Generation = before.Generation + 1
		encrypted, err := a.o.Keys.Sealer.Seal(key, keyring.OriginKeyAAD(cert))
		if err != nil {
			return fleet.OriginCert{}, fmt.Errorf("encrypt key: %w", err)
		}
		return propose[fleet.OriginCert](ctx, a, command.OriginCertPut{Certificate: fleet.OriginCertRecord{OriginCert: cert, Key: encrypted}})
	})
	return &Body[fleet.OriginCert]{Body: c}, err
}

// OriginCertDeleteInput is the request to remove an origin's client certificate.
type OriginCertDeleteInput struct {
	HostPath
	Body client.OriginCertDelete
}

func (a *API) originCertDelete(ctx context.Context, in *OriginCertDeleteInput) (*Body[fleet.OriginCert], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	c, err := propose[fleet.OriginCert](ctx, a, command.OriginCertDelete{Host: h.Name, Tenant: h.Tenant, Origin: in.Body.Origin})
	return &Body[fleet.OriginCert]{Body: c}, err
}

// certNames returns the subject and issuer, truncated for display.
func certNames(c *x509.Certificate) (subject, issuer string) {
	const maxLen = 512
	cut := func(s string) string { return s[:min(len(s), maxLen)] }
	return cut(c.Subject.String()), cut(c.Issuer.String())
}
