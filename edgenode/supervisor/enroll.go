package supervisor

import (
	"context"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Initial and maximum backoff for enrollment and renewal.
const (
	enrollRetry, enrollRetryMax = time.Second, 30 * time.Second
	renewRetry, renewRetryMax   = 15 * time.Second, 5 * time.Minute
	// clockCheckInterval is how often the wall clock is read while waiting to renew. Timers do not follow clock
	// corrections after a boot with the wrong time or after a suspend.
	clockCheckInterval = 10 * time.Minute
)

// maxToken is the maximum size of the join token file, in bytes.
const maxToken = 4 << 10

func joinToken(o Options) (string, error) {
	path := o.Config.JoinTokenFile
	if path == "" {
		return strings.TrimSpace(o.Token), nil
	}
	f, err := os.Open(path)
	if err != nil {
		return "", fleet.Invalid("join_token_file", "this node is not enrolled and its join token cannot be read: %v", err)
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, maxToken))
	if err != nil {
		return "", fmt.Errorf("read join token: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// tokenPin returns the API CA fingerprint from a join token of the form efn1.<id>.<secret>.<hex sha256>.
func tokenPin(token string) (string, error) {
	const hint = "set join_token_file or EDGEFLEET_JOIN_TOKEN to the token printed by `fleetctl node join-token`"
	if token == "" {
		return "", fleet.Invalid("token", "this node is not enrolled and has no join token: %s", hint)
	}
	parts := strings.Split(token, ".")
	switch {
	case parts[0] == "efm1":
		return "", fleet.Invalid("token", "this is a control-plane member's join token: %s", hint)
	case len(parts) != 4 || parts[0] != "efn1":
		return "", fleet.Invalid("token", "the join token is not of the form efn1.<id>.<secret>.<fingerprint>: %s", hint)
	}
	if b, err := hex.DecodeString(parts[3]); err != nil || len(b) != 32 {
		return "", fleet.Invalid("token", "the join token is truncated: %s", hint)
	}
	return strings.ToLower(parts[3]), nil
}

// enroll exchanges the join token for an identity. It retries with backoff while no member is reachable, and returns an
// error if a member rejects the node.
func enroll(ctx context.Context, o Options) error {
	token, err := joinToken(o)
	if err != nil {
		return err
	}
	pin, err := tokenPin(token)
	if err != nil {
		return err
	}
	dir := o.Config.IdentityDir()
	keys, err := identity.NewKeys(dir)
	if err != nil {
		return err
	}
	csr, err := csrOf(keys.KeyPEM)
	if err != nil {
		return err
	}
	client := newAPIClient(mtls.PinnedTLS(pin))
	defer client.close()
	backoff := retry.NewBackoff(enrollRetry, enrollRetryMax)
	for {
		request := fleet.EnrollRequest{
			Token: token, Node: o.Config.Node, CSR: string(csr), HPKE: keys.HPKEPublic, Addresses: o.Config.Addresses,
			Sent:     time.Now(),
			Software: buildinfo.Version,
		}
		var r fleet.EnrollResponse
		err := client.postAny(ctx, o.Config.ControlPlane, "/v1/edge/enroll", request, &r)
		if err == nil {
			return identity.Save(dir, keys, r)
		}
		if rejected, ok := errors.AsType[permanentError](err); ok {
			return fmt.Errorf(
				"the control plane rejected this node: %w (create a new token with `fleetctl node join-token` and "+
					"restart edgesupervisor)", rejected)
		}
		wait := backoff.Next()
		o.Telemetry.Logger.WarnContext(ctx, "failed to reach a member for enrollment; retrying", "after", wait, "err", err)
		if !sleepJittered(ctx, wait) {
			return ctx.Err()
		}
	}
}

func csrOf(keyPEM []byte) ([]byte, error) {
	key, err := mtls.ParseKey(keyPEM)
	if err != nil {
		return nil, err
	}
	return mtls.CSR(key)
}

// sleepJittered sleeps for d plus up to 12.5% jitter, so nodes that failed together do not retry together. It returns
// false if ctx is done first.
func sleepJittered(ctx context.Context, d time.Duration) bool {
	return retry.Sleep(ctx, retry.Jitter(d, 1, 1.125))
}

// renewer renews the node certificate.
type renewer struct {
	options Options
	id      *identity.Identity
}

// run renews the certificate halfway through its lifetime and retries with backoff. A failure does not affect serving.
func (r renewer) run(ctx context.Context) {
	log := r.options.Telemetry.Logger
	backoff, jitter := retry.NewBackoff(renewRetry, renewRetryMax), rand.Float64()
	for {
		leaf := r.id.Source.Certificate().Leaf
		if !sleepUntil(ctx, time.Now, renewAt(leaf, jitter)) {
			return
		}
		if err := r.renew(ctx); err != nil {
			wait := backoff.Next()
			log.WarnContext(ctx, "failed to renew node certificate; retrying", "after", wait, "valid_until",
				leaf.NotAfter.UTC().Format(time.RFC3339), "err", err)
			if !sleepJittered(ctx, wait) {
				return
			}
			continue
		}
		backoff.Reset()
		log.InfoContext(ctx, "node certificate renewed", "valid_until",
			r.id.Source.Certificate().Leaf.NotAfter.UTC().Format(time.RFC3339))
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
		return fleet.NewError(fleet.ErrDenied, "identity", "the renewal response is for node %s of cluster %s",
			resp.Node, resp.Cluster)
	}
	if err := identity.Renew(dir, keyPEM, resp); err != nil {
		return err
	}
	return r.id.Source.Reload()
}

// addresses returns all learned, enrolled and configured API addresses in random order.
func (r renewer) addresses() []string {
	var out []string
	for _, list := range [][]fleet.Endpoints{
		identity.LearnedMembers(r.options.Config.SessionDir()), identity.UsableMembers(r.id.Trust.Members),
	} {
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
