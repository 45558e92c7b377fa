package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Backoff between attempts to discover a member.
const (
	discoveryMinBackoff = time.Second
	discoveryMaxBackoff = 15 * time.Second
)

// JoinDiscovered is like Join but discovers members through retry_join. It retries until a member accepts or rejects
// the join or ctx is done, and reports each attempt to progress. Discovered addresses are untrusted. The CA pin in the
// token authenticates the cluster.
func JoinDiscovered(ctx context.Context, c Config, token string, progress func(string)) (fleet.ClusterID, error) {
	parts := strings.Split(strings.TrimSpace(token), ".")
	if len(parts) != 4 || parts[0] != "efm1" {
		return "", badJoinToken()
	}
	if len(c.RetryJoin) == 0 {
		return "", fleet.Invalid("address", "no member address: pass --address host:port, such as 203.0.113.1:8440, or set retry_join")
	}
	if ok, err := c.isDataDirEmpty(); err != nil || !ok {
		_, err = c.requireEmpty("join") // for its more specific error
		return "", err
	}
	for backoff := discoveryMinBackoff; ; backoff = min(2*backoff, discoveryMaxBackoff) {
		addrs, err := c.joinAddresses(ctx)
		if err != nil {
			progress(err.Error())
		}
		for _, addr := range addrs {
			if err := verifyPin(ctx, addr, parts[3]); err != nil {
				progress(fmt.Sprintf("%s: %v", addr, err))
				continue
			}
			cluster, err := Join(ctx, c, token, addr)
			if err == nil || ctx.Err() == nil && !errors.Is(err, fleet.ErrUnavailable) && !errors.Is(err, fleet.ErrTimeout) {
				return cluster, err
			}
			progress(fmt.Sprintf("%s: %v", addr, err))
		}
		wait := backoff/2 + rand.N(backoff/2)
		progress(fmt.Sprintf("no member has accepted the join yet (tried %d retry_join addresses); retrying in %s", len(addrs), wait.Round(100*time.Millisecond)))
		select {
		case <-ctx.Done():
			return "", fleet.NewError(fleet.ErrTimeout, "retry_join", "no member was found: start a member or pass its address with --address")
		case <-time.After(wait):
		}
	}
}

func badJoinToken() error {
	return fleet.Invalid("token", "not a member join token (efm1.…): create a token with 'fleetctl cluster join-token'")
}

// joinAddresses resolves retry_join once. It may return addresses together with a lookup error.
func (c Config) joinAddresses(ctx context.Context) (addrs []string, err error) {
	for _, entry := range c.RetryJoin {
		if entry != joinByConsul {
			addrs = append(addrs, entry)
			continue
		}
		consul, openErr := c.Consul.open(observability.Discard())
		if openErr != nil {
			return addrs, openErr
		}
		found, findErr := consul.Members(ctx, c.Consul.MemberService)
		switch {
		case findErr != nil:
			err = fmt.Errorf("look up members in Consul at %s: %w", c.Consul.Address, findErr)
		case len(found) == 0:
			err = fleet.NewError(fleet.ErrNotFound, "retry_join", "no members are registered in Consul at %s (service %s)", c.Consul.Address, c.Consul.MemberService)
		}
		addrs = append(addrs, found...)
	}
	var others []string
	for _, a := range addrs {
		if a != c.advertised("").API && !slices.Contains(others, a) {
			others = append(others, a)
		}
	}
	return others, err
}

// verifyPin checks that the API at addr matches the cluster's CA pin before the token is sent to it.
func verifyPin(ctx context.Context, addr, pin string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := (&tls.Dialer{Config: mtls.PinnedTLS(pin)}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}
