package hosts

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// handshakeTimeout limits a single handshake.
	handshakeTimeout = 5 * time.Second
	// handshakeEdges is the maximum number of node addresses on which a certificate is verified.
	handshakeEdges = 4
)

// NewHandshake returns a function that verifies a certificate through TLS handshakes with the given port of the nodes.
// If roots is nil, the system roots are used.
func NewHandshake(roots *x509.CertPool, port uint16) func(context.Context, fleet.HostName, string, []netip.Addr) error {
	return func(ctx context.Context, host fleet.HostName, spki string, edges []netip.Addr) error {
		return tryEdges(edges, func(a netip.Addr) error {
			return handshake(ctx, host, spki, netip.AddrPortFrom(a, port), roots)
		})
	}
}

// tryEdges calls try until handshakeEdges addresses have succeeded, and returns the first failure. It skips addresses
// to which this member has no route, such as IPv6 addresses on an IPv4-only network, and reports them only if no
// address is routable.
func tryEdges(edges []netip.Addr, try func(netip.Addr) error) error {
	verified, unroutable := 0, error(nil)
	for _, a := range edges {
		err := try(a)
		switch {
		case errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.EAFNOSUPPORT):
			unroutable = cmp.Or(unroutable, fmt.Errorf("edge %s: %w", a, err))
			continue
		case err != nil:
			return fmt.Errorf("edge %s: %w", a, err)
		}
		if verified++; verified == handshakeEdges {
			return nil
		}
	}
	if verified > 0 {
		return nil
	}
	return unroutable
}

func handshake(ctx context.Context, host fleet.HostName, spki string, edge netip.AddrPort, roots *x509.CertPool) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	// No data is sent, so the cheapest key exchange is sufficient.
	d := tls.Dialer{Config: &tls.Config{ServerName: string(host.ProbeName()), RootCAs: roots, MinVersion: tls.VersionTLS12, CurvePreferences: []tls.CurveID{tls.CurveP256}}}
	conn, err := d.DialContext(ctx, "tcp", edge.String())
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // nothing was sent
	tc, ok := conn.(*tls.Conn)
	if !ok {
		return fmt.Errorf("unexpected connection type %T", conn)
	}
	sum := sha256.Sum256(tc.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
	if hex.EncodeToString(sum[:]) != spki {
		return fleet.NewError(fleet.ErrStale, "certificate", "node serves a different certificate for %s", host)
	}
	return nil
}
