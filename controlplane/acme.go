package controlplane

import (
	"net/url"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/certstore"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// maxCAANames limits the CAA identities of one CA.
const maxCAANames = 16

func (a ACME) validate(field string) error {
	if u, err := url.Parse(a.Directory); a.Directory != "" && (err != nil || u.Scheme != "https") {
		return fleet.Invalid(field+".directory", "%q is not the https URL of an ACME directory", a.Directory)
	}
	if (a.ExternalAccountID == "") != (a.ExternalAccountKeyFile == "") {
		return fleet.Invalid(field+".external_account_id", "external account binding requires both %s.external_account_id and %s.external_account_key_file: set both or neither", field, field)
	}
	if len(a.CAA) > maxCAANames {
		return fleet.Invalid(field+".caa", "%d CAA names exceed the limit of %d", len(a.CAA), maxCAANames)
	}
	for _, name := range a.CAA {
		if _, err := fleet.ParseHostName(name); err != nil {
			return fleet.Invalid(field+".caa", "%q is not a valid CAA issuer name, such as letsencrypt.org", name)
		}
	}
	for _, n := range []int{a.Limits.Orders, a.Limits.Failures, a.Limits.Certificates} {
		if n < -1 {
			return fleet.Invalid(field+".limits", "%d is not a valid limit: use a positive number, 0 for the default, or -1 for no limit", n)
		}
	}
	return nil
}

// letsEncryptLimits are the published rate limits of Let's Encrypt.
var letsEncryptLimits = hosts.Limits{Orders: 300, Failures: 5, Certificates: 50}

// limits returns the effective rate limits of the CA.
func (a ACME) limits() hosts.Limits {
	var l hosts.Limits
	if u, err := url.Parse(a.Directory); err == nil && strings.HasSuffix(u.Hostname(), ".letsencrypt.org") {
		l = letsEncryptLimits
	}
	set := func(limit *int, n int) {
		if n != 0 {
			*limit = max(n, 0)
		}
	}
	set(&l.Orders, a.Limits.Orders)
	set(&l.Failures, a.Limits.Failures)
	set(&l.Certificates, a.Limits.Certificates)
	return l
}

// newCA creates the ACME client for one CA.
func (m *member) newCA(a ACME, field string, challenges *hosts.Challenges) (hosts.CA, error) {
	caRoots, err := loadRoots(field+".ca_file", a.CAFile)
	if err != nil {
		return hosts.CA{}, err
	}
	account, err := a.externalAccount(field)
	if err != nil {
		return hosts.CA{}, err
	}
	issuer, err := issuance.New(issuance.Options{
		Directory: a.Directory, Email: a.Email, Roots: caRoots, Profile: a.Profile, CAA: a.CAA,
		Storage:    certstore.New(&hosts.Accounts{State: m.state, Proposer: m.raft, Now: utcNow}, m.keys.Sealer),
		Challenges: challenges, ExternalAccount: account, Telemetry: m.tel,
	})
	return hosts.CA{Directory: a.Directory, Issuer: issuer, Identity: issuer.Identity, Limits: a.limits()}, err
}

// configuredCAs returns the primary and fallback CAs, if configured.
func (m *member) configuredCAs(challenges *hosts.Challenges) ([]hosts.CA, error) {
	if m.config.ACME.Directory == "" {
		return nil, nil
	}
	primary, err := m.newCA(m.config.ACME, "acme", challenges)
	if err != nil || m.config.ACMEFallback.Directory == "" {
		return []hosts.CA{primary}, err
	}
	fallback, err := m.newCA(m.config.ACMEFallback, "acme_fallback", challenges)
	return []hosts.CA{primary, fallback}, err
}
