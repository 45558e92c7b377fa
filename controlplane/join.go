package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Join obtains an identity for this member from the member API at address. The CA pin in the join token authenticates
// the cluster. The KEK must be copied to this machine out of band.
func Join(ctx context.Context, c Config, token, address string) (cluster fleet.ClusterID, err error) {
	parts := strings.Split(strings.TrimSpace(token), ".")
	if len(parts) != 4 || parts[0] != "efm1" {
		return "", badJoinToken()
	}
	if host, port, err := net.SplitHostPort(address); err != nil || host == "" || port == "" {
		return "", fleet.Invalid("address",
			"%q is not a member API address: pass --address host:port, such as 203.0.113.1:8440", address)
	}
	dir := c.dir()
	existed, err := dir.RequireEmpty("join")
	if err != nil {
		return "", err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, dir.Discard(existed))
		}
	}()
	_, keyPEM, csr, err := datadir.NewKey()
	if err != nil {
		return "", err
	}
	_, apiKeyPEM, apiCSR, err := datadir.NewKey()
	if err != nil {
		return "", err
	}
	cl, err := client.New(client.Options{Addrs: []string{address}, TLS: mtls.PinnedTLS(parts[3])})
	if err != nil {
		return "", err
	}
	defer cl.Close()
	got, err := cl.Internal().JoinCluster(ctx, apiv1.MemberJoin{
		Token: token, Member: c.advertised(), CSR: string(csr), APICSR: string(apiCSR), Sent: time.Now().UTC(),
	})
	if err != nil {
		return "", err
	}
	m := datadir.NewMembership(got.Cluster, c.Member)
	for _, peer := range got.Members {
		if peer.ID != c.Member {
			m.Peers = append(m.Peers, peer.API)
		}
	}
	if err := dir.SaveMemberCertificate([]byte(got.Certificate), keyPEM); err != nil {
		return "", err
	}
	if err := dir.SaveAPICertificate([]byte(got.APICertificate), apiKeyPEM); err != nil {
		return "", err
	}
	return m.Cluster, dir.SaveMembership(m)
}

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
		return "", fleet.Invalid("address",
			"no member address: pass --address host:port, such as 203.0.113.1:8440, or set retry_join")
	}
	if ok, err := c.dir().IsEmpty(); err != nil || !ok {
		_, err = c.dir().RequireEmpty("join") // for its more specific error
		return "", err
	}
	backoff := retry.NewBackoff(discoveryMinBackoff, discoveryMaxBackoff)
	for {
		addrs, err := discovery.LookupSeeds(ctx, c.RetryJoin, c.Consul.options(observability.Discard()),
			c.Consul.MemberService, c.advertised().API)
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
		wait := retry.Jitter(backoff.Next(), 0.5, 1)
		progress(fmt.Sprintf("no member has accepted the join yet (tried %d retry_join addresses); retrying in %s",
			len(addrs), wait.Round(100*time.Millisecond)))
		if !retry.Sleep(ctx, wait) {
			return "", fleet.NewError(fleet.ErrTimeout, "retry_join",
				"no member was found: start a member or pass its address with --address")
		}
	}
}

func badJoinToken() error {
	return fleet.Invalid("token", "not a member join token (efm1.…): create a token with 'fleetctl cluster join-token'")
}

// verifyPinTimeout limits the handshake with a discovered address.
const verifyPinTimeout = 3 * time.Second

// verifyPin checks that the API at addr matches the cluster's CA pin before the token is sent to it.
func verifyPin(ctx context.Context, addr, pin string) error {
	ctx, cancel := context.WithTimeout(ctx, verifyPinTimeout)
	defer cancel()
	conn, err := (&tls.Dialer{Config: mtls.PinnedTLS(pin)}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}
