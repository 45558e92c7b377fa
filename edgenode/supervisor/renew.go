package supervisor

import (
	"context"
	"crypto/x509"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// renewer renews the node certificate.
type renewer struct {
	options Options
	id      *identity.Identity
}

// run renews the certificate halfway through its lifetime and retries with backoff. A failure does not affect serving.
func (r renewer) run(ctx context.Context) {
	log := r.options.Telemetry.Logger
	wait, jitter := renewRetry, rand.Float64()
	for {
		leaf := r.id.Source.Certificate().Leaf
		if !sleepUntil(ctx, time.Now, renewAt(leaf, jitter)) {
			return
		}
		if err := r.renew(ctx); err != nil {
			log.WarnContext(ctx, "failed to renew node certificate; retrying", "after", wait, "valid_until", leaf.NotAfter.UTC().Format(time.RFC3339), "err", err)
			if !sleepJittered(ctx, wait) {
				return
			}
			wait = min(2*wait, renewRetryMax)
			continue
		}
		wait = renewRetry
		log.InfoContext(ctx, "node certificate renewed", "valid_until", r.id.Source.Certificate().Leaf.NotAfter.UTC().Format(time.RFC3339))
	}
}

// renewAt returns the midpoint of the certificate's lifetime, delayed by jitter (0 to 1) times a sixteenth of the
// lifetime.
func renewAt(leaf *x509.Certificate, jitter float64) time.Time {
	lifetime := leaf.NotAfter.Sub(leaf.NotBefore)
	return leaf.NotBefore.Add(lifetime/2 + time.Duration(jitter*float64(lifetime)/16))
}

// sleepUntil sleeps until the wall clock reaches at. It returns false if ctx is done.
func sleepUntil(ctx context.Context, now func() time.Time, at time.Time) bool {
	for {
		remaining := at.Sub(now())
		if remaining <= 0 {
			return ctx.Err() == nil
		}
		if !sleepJittered(ctx, min(remaining, clockCheckInterval)) {
			return false
		}
	}
}

// renew obtains a certificate for a new key. The request is authenticated by a signature from the previous key instead
// of by mTLS, so it works even if the certificate expired while the node was offline.
func (r renewer) renew(ctx context.Context) error {
	dir := r.options.Config.IdentityDir()
	keyPEM, err := identity.NextKey(dir)
	if err != nil {
		return err
	}
	csr, err := csrOf(keyPEM)
	if err != nil {
		return err
	}
	trust := r.id.Trust
	request, err := mtls.SignRenewal(r.id.Source.Certificate(), trust.Cluster, trust.Node, csr, time.Now())
	if err != nil {
		return err
	}
	client := newAPIClient(mtls.ClientTLS(nil, r.id.API, "", nil))
	defer client.close()
	var resp fleet.EnrollResponse
	if err := client.postAny(ctx, r.addresses(), "/v1/edge/renew", request, &resp); err != nil {
		return err
	}
	if resp.Node != trust.Node || resp.Cluster != trust.Cluster {
		return fleet.NewError(fleet.ErrDenied, "identity", "the renewal response is for node %s of cluster %s", resp.Node, resp.Cluster)
	}
	if err := identity.Renew(dir, keyPEM, resp); err != nil {
		return err
	}
	return r.id.Source.Reload()
}

// addresses returns all learned, enrolled and configured API addresses in random order.
func (r renewer) addresses() []string {
	var out []string
	for _, list := range [][]fleet.Endpoints{identity.LearnedMembers(r.options.Config.SessionDir()), identity.UsableMembers(r.id.Trust.Members)} {
		for _, e := range list {
			out = append(out, e.API)
		}
	}
	out = append(out, r.options.Config.ControlPlane...)
	slices.Sort(out)
	out = slices.DeleteFunc(slices.Compact(out), func(a string) bool { return a == "" })
	rand.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out
}
