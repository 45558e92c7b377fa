package api

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

func (a *API) registerOrigins() {
	server.Handle(a.Server, server.Operation{
		ID: "origin-list", Tag: tagOrigins,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/hosts/{host}/origins",
		Scope: server.TenantOwn, Permission: fleet.PermHostsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Hosts, state.OriginCerts},
		Summary: "List a host's origins with their health and client certificates",
	}, a.originList)
	server.Handle(a.Server, server.Operation{
		ID: "origin-certificate-set", Tag: tagOrigins,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/hosts/{host}/origins/certificate",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeOriginCertPut, Status: http.StatusOK,
		Summary: "Set the client certificate that nodes present to an origin",
	}, a.originCertSet)
	server.Handle(a.Server, server.Operation{
		ID: "origin-certificate-delete", Tag: tagOrigins,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/hosts/{host}/origins/certificate/delete",
		Scope: server.TenantOwn, Permission: fleet.PermHostsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeOriginCertDelete, Status: http.StatusOK,
		Summary: "Remove an origin's client certificate and return it",
	}, a.originCertDelete)
}

func (a *API) originList(_ context.Context, in *HostRead) (*Body[apiv1.OriginViews], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	v := a.view()
	out := apiv1.OriginViews{Host: h.Name, Origins: []apiv1.OriginView{}, Nodes: []fleet.NodeID{}}
	health := a.originHealth(h, &out)
	for _, o := range h.Spec.Origins {
		view := apiv1.OriginView{Origin: o}
		if c, ok := v.OriginCert(h.Name, o.URL); ok {
			view.Certificate = &c.OriginCert
		}
		view.Outages = health(o)
		out.Origins = append(out.Origins, view)
	}
	return &Body[apiv1.OriginViews]{Body: out}, nil
}

// OriginCertInput is the request to set an origin's client certificate.
type OriginCertInput struct {
	HostPath
	Body apiv1.OriginCertSet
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
	c, err := server.RetryOnConflict(ctx, func() (fleet.OriginCert, error) {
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
		return propose[fleet.OriginCert](ctx, a,
			command.OriginCertPut{Certificate: fleet.OriginCertRecord{OriginCert: cert, Key: encrypted}})
	})
	return &Body[fleet.OriginCert]{Body: c}, err
}

// OriginCertDeleteInput is the request to remove an origin's client certificate.
type OriginCertDeleteInput struct {
	HostPath
	Body apiv1.OriginCertDelete
}

func (a *API) originCertDelete(ctx context.Context, in *OriginCertDeleteInput) (*Body[fleet.OriginCert], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	c, err := propose[fleet.OriginCert](ctx, a,
		command.OriginCertDelete{Host: h.Name, Tenant: h.Tenant, Origin: in.Body.Origin})
	return &Body[fleet.OriginCert]{Body: c}, err
}

// certNames returns the subject and issuer, truncated for display.
func certNames(c *x509.Certificate) (subject, issuer string) {
	const maxLen = 512
	cut := func(s string) string { return s[:min(len(s), maxLen)] }
	return cut(c.Subject.String()), cut(c.Issuer.String())
}

// originHealth adds the recently reporting nodes that serve h to views, and returns a function that lists an origin's
// outages. The data comes from the nodes' latest reports, a few seconds old, and is not replicated.
func (a *API) originHealth(h fleet.Host, views *apiv1.OriginViews) func(fleet.Origin) []apiv1.OriginOutage {
	if a.o.OriginOutages == nil {
		return func(fleet.Origin) []apiv1.OriginOutage { return nil }
	}
	v := a.view()
	tenant, _ := v.Tenant(h.Tenant)
	outages, reporting := a.o.OriginOutages(h.Name)
	for _, n := range v.NodesIn(tenant.Spec.Group, h.Spec.Regions) {
		if slices.Contains(reporting, n.ID) {
			views.Nodes = append(views.Nodes, n.ID)
		}
	}
	resolved, _ := v.HostOrigins(h.Name)
	return func(o fleet.Origin) (out []apiv1.OriginOutage) {
		servers := map[string]bool{}
		for _, url := range o.ServersOf(resolved) {
			if e, err := (fleet.Origin{URL: url}).Parse(); err == nil {
				servers[e.Address()] = true
			}
		}
		for _, id := range views.Nodes {
			for _, s := range outages[id] {
				if servers[s.Server] {
					out = append(out, apiv1.OriginOutage{Node: id, Server: s.Server, Reason: s.Reason, Since: s.Since})
				}
			}
		}
		return out
	}
}

const (
	// maxOriginChain is the maximum number of certificates in a chain.
	maxOriginChain = 10
	// minRSABits is the minimum RSA key size.
	minRSABits = 2048
)

// parseOriginCert validates an origin client certificate and returns it with its key in PKCS #8 DER. Errors never
// include key material.
func parseOriginCert(in apiv1.OriginCertSet, now time.Time) (fleet.OriginCert, []byte, error) {
	chain, text, err := parseChain(in.Certificate)
	if err != nil {
		return fleet.OriginCert{}, nil, err
	}
	leaf := chain[0]
	if err := checkKey(in.Key); err != nil {
		return fleet.OriginCert{}, nil, err
	}
	pair, err := tls.X509KeyPair([]byte(text), []byte(in.Key))
	if err != nil {
		return fleet.OriginCert{}, nil, fleet.Invalid("key",
			"the private key does not match the first certificate (%.80s): provide a matching pair, with the leaf "+
				"certificate first", leaf.Subject)
	}
	if err := checkLeaf(leaf, now); err != nil {
		return fleet.OriginCert{}, nil, err
	}
	for i, c := range chain[1:] {
		if err := chain[i].CheckSignatureFrom(c); err != nil {
			return fleet.OriginCert{}, nil, fleet.Invalid("certificate",
				"certificate %d (%.80s) did not sign the preceding certificate (%.80s): order the chain from leaf to "+
					"root and remove unrelated certificates", i+2, c.Subject, chain[i].Subject)
		}
	}
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return fleet.OriginCert{}, nil, fleet.Invalid("key", "unsupported private key type: use RSA, ECDSA or Ed25519")
	}
	sum := sha256.Sum256(leaf.RawSubjectPublicKeyInfo)
	c := fleet.OriginCert{
		Origin: in.Origin, Chain: text, SPKI: hex.EncodeToString(sum[:]), Serial: leaf.SerialNumber.Text(16),
		NotBefore: leaf.NotBefore.UTC(), NotAfter: leaf.NotAfter.UTC(),
	}
	c.Subject, c.Issuer = certNames(leaf)
	return c, der, nil
}

// parseChain parses PEM certificates and also returns them re-encoded without any surrounding text.
func parseChain(text string) (chain []*x509.Certificate, clean string, err error) {
	var out bytes.Buffer
	for rest := []byte(text); len(bytes.TrimSpace(rest)) > 0; {
		var block *pem.Block
		switch block, rest = pem.Decode(rest); {
		case block == nil:
			return nil, "", fleet.Invalid("certificate",
				"unexpected data after %d certificates: provide PEM certificates, which begin with -----BEGIN CERTIFICATE-----",
				len(chain))
		case strings.Contains(block.Type, "PRIVATE KEY"):
			return nil, "", fleet.Invalid("certificate",
				"the certificates include a private key: provide it separately as the key")
		case block.Type != "CERTIFICATE":
			return nil, "", fleet.Invalid("certificate", "unexpected PEM block %.40q: provide only CERTIFICATE blocks",
				block.Type)
		case len(chain) == maxOriginChain:
			return nil, "", fleet.NewError(fleet.ErrTooLarge, "certificate",
				"the chain has more than %d certificates: include only the leaf and its intermediates", maxOriginChain)
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, "", fleet.Invalid("certificate", "certificate %d cannot be parsed: %v", len(chain)+1, err)
		}
		chain = append(chain, c)
		_ = pem.Encode(&out, &pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes}) // buffer writes never fail
	}
	if len(chain) == 0 {
		return nil, "", fleet.Invalid("certificate",
			"no certificate found: provide one in PEM, which begins with -----BEGIN CERTIFICATE-----")
	}
	return chain, out.String(), nil
}

// checkKey validates the PEM encoding of a private key.
func checkKey(text string) error {
	block, rest := pem.Decode([]byte(text))
	for block != nil && block.Type == "EC PARAMETERS" { // openssl writes them before the key
		block, rest = pem.Decode(rest)
	}
	switch {
	case block == nil:
		return fleet.Invalid("key", "no PEM private key found: it begins with -----BEGIN PRIVATE KEY-----")
	case block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "":
		return fleet.Invalid("key",
			"the private key is encrypted with a passphrase: decrypt it first ('openssl pkey -in FILE -out "+
				"FILE.plain'); the control plane stores it encrypted")
	case !strings.HasSuffix(block.Type, "PRIVATE KEY"):
		return fleet.Invalid("key", "the key file contains a %.40q: provide the private key", block.Type)
	}
	return nil
}

// checkLeaf rejects a certificate that origins would not accept for client authentication.
func checkLeaf(leaf *x509.Certificate, now time.Time) error {
	switch {
	case now.After(leaf.NotAfter):
		return fleet.Invalid("certificate", "the certificate (%.80s) expired at %s: provide a valid certificate",
			leaf.Subject, leaf.NotAfter.UTC().Format(time.RFC3339))
	case now.Add(fleet.MaxClockSkew).Before(leaf.NotBefore):
		return fleet.Invalid("certificate", "the certificate (%.80s) is not valid before %s: upload it after that time",
			leaf.Subject, leaf.NotBefore.UTC().Format(time.RFC3339))
	case leaf.IsCA:
		return fleet.Invalid("certificate",
			"the first certificate (%.80s) is a CA certificate: put the leaf certificate first", leaf.Subject)
	}
	client := func(u x509.ExtKeyUsage) bool { return u == x509.ExtKeyUsageClientAuth || u == x509.ExtKeyUsageAny }
	if (len(leaf.ExtKeyUsage) > 0 || len(leaf.UnknownExtKeyUsage) > 0) && !slices.ContainsFunc(leaf.ExtKeyUsage, client) {
		return fleet.Invalid("certificate",
			"the certificate (%.80s) is not valid for client authentication: reissue it with the extended key usage clientAuth",
			leaf.Subject)
	}
	switch k := leaf.PublicKey.(type) {
	case *rsa.PublicKey:
		if n := k.N.BitLen(); n < minRSABits {
			return fleet.Invalid("certificate", "the certificate (%.80s) has an RSA key of %d bits: the minimum is %d",
				leaf.Subject, n, minRSABits)
		}
	case *ecdsa.PublicKey:
		if k.Curve == elliptic.P224() {
			return fleet.Invalid("certificate",
				"the certificate (%.80s) has a key on P-224: use P-256, P-384, Ed25519 or RSA", leaf.Subject)
		}
	case ed25519.PublicKey:
	default:
		return fleet.Invalid("certificate",
			"the certificate (%.80s) has an unsupported key type: use P-256, P-384, Ed25519 or RSA", leaf.Subject)
	}
	return nil
}
