package controlplane

import (
	"context"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// IssueCertificates exposes issueCertificates.
func IssueCertificates(c Config, rec fleet.ClusterRecord, kek *keyring.KEK, now time.Time) error {
	return c.issueCertificates(rec, kek, now)
}

// RenewCertificates runs one renewal pass over the member and API certificates.
func RenewCertificates(c Config, cluster fleet.ClusterID, member, api *mtls.Source, k *keys.Keys, now time.Time) error {
	return c.renewCertificates(trust{membership: membership{Cluster: cluster}, source: member, apiSource: api}, k, now)
}

// ZoneOf returns the edge zone served from s.
func ZoneOf(s *state.Store, c DNS, sinceLeaderContact func() time.Duration) dns.PushSource {
	return newZone(s, c, sinceLeaderContact)
}

// ValidateDNS exposes DNS.validate.
func ValidateDNS(d DNS) error { return d.validate() }

// BudgetOf returns the certificate budget for one CA.
func BudgetOf(s *state.Store, a ACME) apiv1.CertBudget { return budgetOf(s.Read(), utcNow(), a) }

// RunWithPollInterval is RunWith with a custom provider poll interval.
func RunWithPollInterval(ctx context.Context, c Config, p KEKProvider, interval time.Duration, log io.Writer) error {
	return runWith(ctx, c, p, interval, log)
}

// RoutesToEdge exposes routesToEdge.
func RoutesToEdge(traffic fleet.DNSVerdict) (bool, error) { return routesToEdge(traffic) }
