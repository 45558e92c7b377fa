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
	// handshakeTimeout bounds one handshake.
	handshakeTimeout = 5 * time.Second
	// handshakeEdges is through how many edges a certificate is verified: more than one, and not a whole fleet.
	handshakeEdges = 4
)

// NewHandshake verifies certificates by handshakes with port of the edges. roots are the CA's; nil means the system's.
func NewHandshake(roots *x509.CertPool, port uint16) func(context.Context, fleet.HostName, string, []netip.Addr) error {
	return func(ctx context.Context, host fleet.HostName, spki string, edges []netip.Addr) error {
		return through(edges, func(a netip.Addr) error {
			return handshake(ctx, host, spki, netip.AddrPortFrom(a, port), roots)
		})
	}
}

// through tries some of the edges; the first that fails is the error. Addresses that this member has no way to, as those
// of IPv6 where it has none, say nothing of the edge and are passed over, unless there are no others.
func through(edges []netip.Addr, try func(netip.Addr) error) error {
	shown, away := 0, error(nil)
	for _, a := range edges {
		err := try(a)
		switch {
		case errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.EAFNOSUPPORT):
			away = cmp.Or(away, fmt.Errorf("edge %s: %w", a, err))
			continue
		case err != nil:
			return fmt.Errorf("edge %s: %w", a, err)
		}
		if shown++; shown == handshakeEdges {
			return nil
		}
	}
	if shown > 0 {
		return nil
	}
	return away
}

func handshake(ctx context.Context, host fleet.HostName, spki string, edge netip.AddrPort, roots *x509.CertPool) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	// Nothing secret is said, so the cheapest key exchange will do.
	d := tls.Dialer{Config: &tls.Config{ServerName: string(host.ProbeName()), RootCAs: roots, MinVersion: tls.VersionTLS12, CurvePreferences: []tls.CurveID{tls.CurveP256}}}
	conn, err := d.DialContext(ctx, "tcp", edge.String())
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // nothing was sent
	tc, ok := conn.(*tls.Conn)
	if !ok {
		return fmt.Errorf("connection of type %T", conn)
	}
	sum := sha256.Sum256(tc.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
	if hex.EncodeToString(sum[:]) != spki {
		return fleet.NewError(fleet.ErrStale, "certificate", "it shows another certificate for %s", host)
	}
	return nil
}
