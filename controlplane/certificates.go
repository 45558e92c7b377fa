package controlplane

import (
	"context"
	"crypto/x509"
	"os"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// openHosts creates the leader loop that provisions hosts, which requires the KEK. Without an ACME directory, only
// uploaded certificates are served.
func (m *member) openHosts(ctx context.Context) error {
	if m.keys == nil {
		return nil
	}
	if m.config.ACME.Directory == "" {
		m.tel.Logger.WarnContext(ctx, "acme.directory is not set, serving only uploaded certificates", "member", m.config.Member)
	}
	edgeRoots, err := loadRoots("trusted_edge_roots_file", m.config.TrustedEdgeRootsFile)
	if err != nil {
		return err
	}
	challenges := &hosts.Challenges{State: m.state, Proposer: m.raft, Fetch: m.library.Blob, Now: utcNow, Logger: m.tel.Logger, Servers: m.config.DNS.externalServers()}
	cas, err := m.configuredCAs(challenges)
	if err != nil {
		return err
	}
	if len(cas) > 0 {
		m.revocations = &hosts.RevocationLoop{State: m.state, Proposer: m.raft, Revoker: revokers(cas), Logger: m.tel.Logger, Now: utcNow}
	}
	m.hosts, err = hosts.New(hosts.Options{
		State: m.state, Proposer: m.raft, Fetch: m.library.Blob, Resolver: m.resolver, CAs: cas, Challenges: challenges,
		Sealer: m.keys.Sealer, Handshake: hosts.NewHandshake(edgeRoots, m.config.EdgeHTTPSPort), Roots: edgeRoots, Telemetry: m.tel,
	})
	return err
}

// revokers returns a lookup from ACME directory to the CA that revokes its certificates. It defaults to the first CA.
func revokers(cas []hosts.CA) func(string) hosts.Revoker {
	var first hosts.Revoker
	known := map[string]hosts.Revoker{}
	for _, a := range cas {
		if r, ok := a.Issuer.(hosts.Revoker); ok {
			if known[a.Directory] = r; first == nil {
				first = r
			}
		}
	}
	return func(directory string) hosts.Revoker {
		if r, ok := known[directory]; ok {
			return r
		}
		return first
	}
}

// externalAccount returns the external account binding, or nil if none is configured.
func (a ACME) externalAccount(field string) (*issuance.ExternalAccount, error) {
	if a.ExternalAccountID == "" {
		return nil, nil
	}
	key, err := os.ReadFile(a.ExternalAccountKeyFile)
	if err != nil {
		return nil, fleet.Invalid(field+".external_account_key_file", "%s.external_account_key_file: cannot read the key: %v", field, err)
	}
	return &issuance.ExternalAccount{KeyID: a.ExternalAccountID, MACKey: strings.TrimRight(strings.TrimSpace(string(key)), "=")}, nil
}

// recheck schedules an immediate check of a host. It only has an effect on the leader.
func (m *member) recheck(h fleet.HostName) {
	if m.hosts != nil {
		m.hosts.Check(h)
	}
}

// onHostVisited schedules a DNS check of a host that received traffic but has no certificate.
func (m *member) onHostVisited(h fleet.HostName) {
	if m.hosts != nil {
		m.hosts.CheckDNS(h)
	}
}

// loadRoots reads a PEM certificate pool. It returns nil, meaning the system roots, if file is empty.
func loadRoots(field, file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fleet.Invalid(field, "%s: cannot read the certificates: %v", field, err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fleet.Invalid(field, "%s: %s contains no PEM certificate", field, file)
	}
	return pool, nil
}
