package fleet

import (
	"crypto/x509"
	"encoding/pem"
	"strconv"
	"strings"
)

// Limits on the TLS settings of a host.
const (
	// MaxCABytes is the maximum size of a PEM-encoded CA bundle.
	MaxCABytes = 16 << 10
	// MaxCACertificates is the maximum number of certificates in a CA bundle.
	MaxCACertificates = 16
	// MaxTenantCABytes is the maximum total size of a tenant's CA bundles, which must fit in MaxBundleBytes.
	MaxTenantCABytes = 4 << 20
	// MaxHSTSSeconds is two years, the highest max-age that HSTS preload lists require.
	MaxHSTSSeconds = 2 * 365 * 24 * 3600
	// minPreloadSeconds is the minimum max-age for HSTS preloading.
	minPreloadSeconds = 365 * 24 * 3600
)

// HostTLS configures client-facing TLS for a host. The zero value accepts TLS 1.2 or newer without client certificates.
// The type must remain comparable.
type HostTLS struct {
	// MinVersion is the minimum TLS version: 1.2 (default) or 1.3.
	MinVersion string `json:"min_version,omitempty" enum:",1.2,1.3" doc:"minimum TLS version: 1.2 (default) or 1.3"`
	// HSTS is the Strict-Transport-Security policy.
	HSTS HSTS `json:"hsts,omitzero"`
	// ClientAuth is the client certificate policy: optional or required. By default, no certificate is requested.
	ClientAuth ClientAuth `json:"client_auth,omitempty" enum:",optional,required" doc:"client certificate policy: optional or required; default none"`
	// ClientCA is the PEM-encoded CA bundle for verifying client certificates.
	ClientCA string `json:"client_ca,omitempty" maxLength:"16384" doc:"PEM-encoded CA bundle for verifying client certificates"`
}

// HSTS is a Strict-Transport-Security header (RFC 6797).
type HSTS struct {
	// MaxAge is the time in seconds for which browsers use only HTTPS. With 0, the edge adds no header and forwards the
	// origin's header unchanged.
	MaxAge int `json:"max_age,omitempty" minimum:"0" doc:"seconds for which browsers use HTTPS only; 0 sends no header"`
	// IncludeSubdomains reports whether the policy also applies to subdomains.
	IncludeSubdomains bool `json:"include_subdomains,omitempty"`
	// Preload reports whether the host consents to browser preload lists. Preloading is hard to undo.
	Preload bool `json:"preload,omitempty" doc:"consent to browser preload lists, which is hard to undo"`
}

// ClientAuth is the client certificate policy of a host.
type ClientAuth string

// Client certificate policies.
const (
	// ClientAuthNone requests no certificate.
	ClientAuthNone ClientAuth = ""
	// ClientAuthOptional verifies a certificate if the client presents one.
	ClientAuthOptional ClientAuth = "optional"
	// ClientAuthRequired fails the handshake if the client presents no certificate.
	ClientAuthRequired ClientAuth = "required"
)

// Header returns the Strict-Transport-Security header value, or "" if HSTS is disabled.
func (h HSTS) Header() string {
	if h.MaxAge == 0 {
		return ""
	}
	v := "max-age=" + strconv.Itoa(h.MaxAge)
	if h.IncludeSubdomains {
		v += "; includeSubDomains"
	}
	if h.Preload {
		v += "; preload"
	}
	return v
}

// Validate checks t without parsing the certificates. See [ParseCAs].
func (t HostTLS) Validate() error {
	if t.MinVersion != "" && t.MinVersion != "1.2" && t.MinVersion != "1.3" {
		return Invalid("tls.min_version", "unsupported TLS version %q: use 1.2 or 1.3", t.MinVersion)
	}
	switch h := t.HSTS; {
	case h.MaxAge < 0 || h.MaxAge > MaxHSTSSeconds:
		return Invalid("tls.hsts",
			"max-age of %d seconds is out of range: use at most %d (two years), or 0 for no header", h.MaxAge, MaxHSTSSeconds)
	case h.MaxAge == 0 && (h.IncludeSubdomains || h.Preload):
		return Invalid("tls.hsts", "subdomains and preload need a max-age, such as %d seconds", minPreloadSeconds)
	case h.Preload && (h.MaxAge < minPreloadSeconds || !h.IncludeSubdomains):
		return Invalid("tls.hsts", "preload needs subdomains and a max-age of a year (%d seconds) or more", minPreloadSeconds)
	}
	switch t.ClientAuth {
	case ClientAuthNone:
		if t.ClientCA != "" {
			return Invalid("tls.client_auth",
				"a client CA is set, but client certificates are not requested: set client_auth to required or optional")
		}
		return nil
	case ClientAuthOptional, ClientAuthRequired:
		if t.ClientCA == "" {
			return Invalid("tls.client_ca", "client authentication needs a CA to verify clients: provide its PEM certificate")
		}
		return validateCAPEM("tls.client_ca", t.ClientCA)
	}
	return Invalid("tls.client_auth", "invalid client authentication %q: use optional or required, or leave it empty",
		string(t.ClientAuth))
}

// validateCAPEM checks the size and PEM framing of a CA bundle. X.509 parsing is left to ParseCAs because it varies
// between Go versions, which would make the state machine nondeterministic.
func validateCAPEM(field, text string) error {
	if len(text) > MaxCABytes {
		return NewError(ErrTooLarge, field, "%d bytes of CA certificates; the limit is %d", len(text), MaxCABytes)
	}
	n := 0
	for rest := []byte(text); len(strings.TrimSpace(string(rest))) > 0; n++ {
		var block *pem.Block
		switch block, rest = pem.Decode(rest); {
		case block == nil:
			return Invalid(field, "the CA bundle is not PEM: certificates must begin with -----BEGIN CERTIFICATE-----")
		case strings.Contains(block.Type, "PRIVATE KEY"):
			return Invalid(field,
				"the CA bundle contains a private key: provide only certificates, and treat the key as compromised")
		case block.Type != "CERTIFICATE":
			return Invalid(field, "unexpected PEM block %.40q: provide only CERTIFICATE blocks", block.Type)
		}
	}
	if n == 0 || n > MaxCACertificates {
		return Invalid(field, "%d CA certificates: provide 1 to %d", n, MaxCACertificates)
	}
	return nil
}

// ParseCAs parses a PEM-encoded CA bundle. Every certificate must be allowed to sign certificates.
func ParseCAs(field, text string) (*x509.CertPool, error) {
	if err := validateCAPEM(field, text); err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	block, rest := pem.Decode([]byte(text))
	for i := 1; block != nil; i++ {
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, Invalid(field, "parse certificate %d: %v", i, err)
		}
		if !c.IsCA || c.KeyUsage != 0 && c.KeyUsage&x509.KeyUsageCertSign == 0 {
			return nil, Invalid(field,
				"certificate %d (%.80s) is not a CA certificate: provide the issuer's certificate instead of the leaf",
				i, c.Subject)
		}
		pool.AddCert(c)
		block, rest = pem.Decode(rest)
	}
	return pool, nil
}
