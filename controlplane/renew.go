package controlplane

import (
	"context"
	"crypto/x509"
	"errors"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// renewInterval is how often a member checks its certificates, which are valid for a year.
const renewInterval = time.Hour

// issueMember generates a key and issues this member's identity certificate.
func (c Config) issueMember(cluster fleet.ClusterID, join fleet.TokenID, k *keys.Keys, now time.Time) error {
	key, keyPEM, _, err := newKey()
	if err != nil {
		return err
	}
	cert, err := k.MemberCA.SignJoined(cluster, c.Member, join, key.Public(), now)
	if err != nil {
		return err
	}
	return mtls.WriteIdentity(c.certFile("member"), c.keyFile("member"), cert, keyPEM)
}

// issueAPI generates a key and issues this member's API certificate.
func (c Config) issueAPI(k *keys.Keys, now time.Time) error {
	key, keyPEM, _, err := newKey()
	if err != nil {
		return err
	}
	cert, err := k.APICA.SignServer([]string{c.Advertise, "localhost"}, key.Public(), now)
	if err != nil {
		return err
	}
	return mtls.WriteIdentity(c.certFile("api"), c.keyFile("api"), mtls.ServerChain(cert, k.APICA.CertPEM()), keyPEM)
}

// renew renews this member's certificates before they expire. Members created on the same day would otherwise all drop
// out of the cluster at once.
func (m *member) renew(ctx context.Context) error {
	tick := time.NewTicker(renewInterval)
	defer tick.Stop()
	for {
		if err := m.config.renewCertificates(m.trust, m.keys, time.Now()); err != nil {
			m.tel.Logger.ErrorContext(ctx, "failed to renew member certificates", "member", m.config.Member, "err", err)
		}
		m.forward.CloseIdleConnections() // open connections continue to use the old certificate
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// renewCertificates reissues the certificates that are past half of their lifetime.
func (c Config) renewCertificates(t trust, k *keys.Keys, now time.Time) error {
	var errs []error
	for _, cert := range []struct {
		source *mtls.Source
		issue  func() error
	}{
		{t.source, func() error {
			return c.issueMember(t.Cluster, fleet.TokenID(t.source.Certificate().Leaf.Subject.SerialNumber), k, now)
		}},
		{t.apiSource, func() error { return c.issueAPI(k, now) }},
	} {
		leaf := cert.source.Certificate().Leaf
		if now.Before(halfLife(leaf)) {
			continue
		}
		err := k.Check()
		if err == nil {
			err = errors.Join(cert.issue(), cert.source.Reload())
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func halfLife(c *x509.Certificate) time.Time {
	return c.NotBefore.Add(c.NotAfter.Sub(c.NotBefore) / 2)
}
