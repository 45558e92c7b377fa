package datadir

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// renewInterval is how often a member checks its certificates, which are valid for a year.
const renewInterval = time.Hour

// Renewer renews a member's certificates before they expire. Without renewal, members that were created on the same day
// would all drop out of the cluster at once.
type Renewer struct {
	Dir      Dir
	Identity Identity
	// Keys is nil without the KEK, in which case renewal fails.
	Keys *keys.Keys
	// CloseIdleConnections is called after every check, because open connections continue to use the old certificate.
	CloseIdleConnections func()
	Logger               *slog.Logger
}

// Run checks the certificates periodically until ctx is done.
func (r *Renewer) Run(ctx context.Context) error {
	tick := time.NewTicker(renewInterval)
	defer tick.Stop()
	for {
		if err := r.Dir.Renew(r.Identity, r.Keys, time.Now()); err != nil {
			r.Logger.ErrorContext(ctx, "failed to renew member certificates", "member", r.Dir.Member, "err", err)
		}
		r.CloseIdleConnections()
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// Renew reissues the certificates that are past half of their lifetime.
func (d Dir) Renew(t Identity, k *keys.Keys, now time.Time) error {
	var errs []error
	for _, cert := range []struct {
		source *mtls.Source
		issue  func() error
	}{
		{t.Source, func() error {
			return d.issueMember(t.Cluster, fleet.TokenID(t.Source.Certificate().Leaf.Subject.SerialNumber), k, now)
		}},
		{t.APISource, func() error { return d.issueAPI(k, now) }},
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
