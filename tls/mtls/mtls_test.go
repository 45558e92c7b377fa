package mtls_test

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

const cluster fleet.ClusterID = "prod"

func must[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func newCA(t testing.TB, name string) *mtls.CA {
	t.Helper()
	return must[*mtls.CA](t)(mtls.NewCA(name, time.Now(), 10*365*24*time.Hour))
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	return must[*ecdsa.PrivateKey](t)(mtls.NewKey())
}

// source writes an identity signed by sign and opens it.
func source(t testing.TB, sign func(pub crypto.PublicKey) ([]byte, error)) *mtls.Source {
	t.Helper()
	dir := t.TempDir()
	cert, key := filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")
	write(t, cert, key, sign)
	return must[*mtls.Source](t)(mtls.OpenSource(cert, key))
}

// write signs and writes an identity and returns the certificate.
func write(t testing.TB, certFile, keyFile string, sign func(pub crypto.PublicKey) ([]byte, error)) []byte {
	t.Helper()
	k := newKey(t)
	cert := must[[]byte](t)(sign(k.Public()))
	if err := mtls.WriteIdentity(certFile, keyFile, cert, must[[]byte](t)(mtls.EncodeKey(k))); err != nil {
		t.Fatal(err)
	}
	return cert
}

func member(ca *mtls.CA, c fleet.ClusterID, now time.Time) func(crypto.PublicKey) ([]byte, error) {
	return func(pub crypto.PublicKey) ([]byte, error) { return ca.SignMember(c, "m1", pub, now) }
}

func node(ca *mtls.CA, c fleet.ClusterID, now time.Time) func(crypto.PublicKey) ([]byte, error) {
	return func(pub crypto.PublicKey) ([]byte, error) { return ca.SignNode(c, "n1", pub, now) }
}

func server(ca *mtls.CA, hosts ...string) func(crypto.PublicKey) ([]byte, error) {
	return func(pub crypto.PublicKey) ([]byte, error) {
		leaf, err := ca.SignServer(hosts, pub, time.Now())
		return mtls.ServerChain(leaf, ca.CertPEM()), err
	}
}

// connect makes a TLS connection over loopback and returns the server's connection state and each side's error. The
// client reads a byte, because in TLS 1.3 it learns of a rejection only then.
func connect(t *testing.T, serverTLS, clientTLS *tls.Config) (state tls.ConnectionState, serverErr, clientErr error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	l := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	defer func() { _ = l.Close() }()
	done := make(chan struct{})
	go func() {
		defer close(done)
		raw, err := l.Accept()
		if err != nil {
			serverErr = err
			return
		}
		defer func() { _ = raw.Close() }()
		c := tls.Server(raw, serverTLS)
		if serverErr = c.HandshakeContext(ctx); serverErr == nil {
			state = c.ConnectionState()
			_, serverErr = c.Write([]byte{1})
		}
	}()
	raw := must[net.Conn](t)((&net.Dialer{}).DialContext(ctx, "tcp", l.Addr().String()))
	c := tls.Client(raw, clientTLS)
	if clientErr = c.HandshakeContext(ctx); clientErr == nil {
		_, clientErr = c.Read(make([]byte, 1))
	}
	_ = raw.Close()
	<-done
	return state, serverErr, clientErr
}

func TestTLS_MembersAuthenticateMutually(t *testing.T) {
	ca, now := newCA(t, "members"), time.Now()
	allow := mtls.MembersOnly(cluster)
	srv, cli := source(t, member(ca, cluster, now)), source(t, member(ca, cluster, now))
	state, serverErr, clientErr := connect(t, mtls.ServerTLS(srv, ca.Pool(), allow),
		mtls.ClientTLS(cli, ca.Pool(), mtls.MemberServerName(cluster), allow))
	if err := errors.Join(serverErr, clientErr); err != nil {
		t.Fatal(err)
	}
	got := must[fleet.Identity](t)(mtls.PeerIdentity(state))
	if diff := cmp.Diff(fleet.Identity{Cluster: cluster, Member: "m1"}, got); diff != "" {
		t.Error(diff)
	}
	if state.Version != tls.VersionTLS13 {
		t.Errorf("version = %#x, want TLS 1.3", state.Version)
	}
}

func TestServerTLS_Rejects(t *testing.T) {
	ca, nodes, now := newCA(t, "members"), newCA(t, "nodes"), time.Now()
	both := must[*x509.CertPool](t)(mtls.PoolFromPEM(ca.CertPEM(), nodes.CertPEM()))
	srv := source(t, member(ca, cluster, now))
	for name, tc := range map[string]struct {
		client *mtls.Source
		allow  mtls.Allow
		pool   *x509.CertPool
		want   string
	}{
		"node on members-only listener": {
			source(t, node(nodes, cluster, now)), mtls.MembersOnly(cluster), both, "node n1 of cluster prod is not a member",
		},
		"member of another cluster": {
			source(t, member(ca, "other", now)), mtls.MembersOnly(cluster), both,
			"member m1 of cluster other is not a member of cluster prod",
		},
		"node of another cluster": {
			source(t, node(nodes, "other", now)), mtls.AnyOf(cluster), both, "does not belong to cluster prod",
		},
		"unknown CA": {
			source(t, member(newCA(t, "members"), cluster, now)), mtls.MembersOnly(cluster), both,
			"signed by unknown authority",
		},
		"node CA not in pool": {
			source(t, node(nodes, cluster, now)), mtls.AnyOf(cluster), ca.Pool(), "signed by unknown authority",
		},
		"expired": {
			source(t, node(nodes, cluster, now.Add(-25*time.Hour))), mtls.AnyOf(cluster), both, "expired",
		},
		"not yet valid": {
			source(t, node(nodes, cluster, now.Add(time.Hour))), mtls.AnyOf(cluster), both, "not yet valid",
		},
		"no identity": {source(t, signWithURIs(ca, now)), mtls.AnyOf(cluster), both, "0 URI SANs"},
		"two identities": {
			source(t, signWithURIs(ca, now, "spiffe://prod/member/m1", "spiffe://prod/member/m2")), mtls.AnyOf(cluster),
			both, "2 URI SANs",
		},
		"foreign identity": {
			source(t, signWithURIs(ca, now, "spiffe://prod/ns/default")), mtls.AnyOf(cluster), both,
			"neither a member nor a node",
		},
		"server certificate": {
			source(t, server(ca, "localhost")), mtls.AnyOf(cluster), both, "incompatible key usage",
		},
		"no client certificate": {nil, mtls.AnyOf(cluster), both, "didn't provide a certificate"},
		"nil pool": {
			source(t, node(nodes, cluster, now)), mtls.AnyOf(cluster), nil, "signed by unknown authority",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, serverErr, clientErr := connect(t, mtls.ServerTLS(srv, tc.pool, tc.allow),
				mtls.ClientTLS(tc.client, ca.Pool(), mtls.MemberServerName(cluster), nil))
			if serverErr == nil || clientErr == nil || !strings.Contains(serverErr.Error(), tc.want) {
				t.Errorf("got %v and %v, want %q", serverErr, clientErr, tc.want)
			}
		})
	}
}

func TestClientTLS_Rejects(t *testing.T) {
	ca, nodes, now := newCA(t, "members"), newCA(t, "nodes"), time.Now()
	both := must[*x509.CertPool](t)(mtls.PoolFromPEM(ca.CertPEM(), nodes.CertPEM()))
	cli := source(t, node(nodes, cluster, now))
	for name, tc := range map[string]struct {
		server *mtls.Source
		pool   *x509.CertPool
		want   string
	}{
		"member of another cluster": {source(t, member(ca, "other", now)), both, "not member.prod.edgefleet.internal"},
		"unknown CA": {
			source(t, member(newCA(t, "members"), cluster, now)), both, "signed by unknown authority",
		},
		"node as server": {source(t, node(nodes, cluster, now)), both, "not valid for any names"},
		"API listener":   {source(t, server(ca, mtls.MemberServerName(cluster))), both, "0 URI SANs"},
		"nil pool":       {source(t, member(ca, cluster, now)), nil, "signed by unknown authority"},
	} {
		t.Run(name, func(t *testing.T) {
			serverTLS := mtls.ServerTLS(tc.server, nodes.Pool(), mtls.AnyOf(cluster))
			_, _, err := connect(t, serverTLS, mtls.ClientTLS(cli, tc.pool, mtls.MemberServerName(cluster),
				mtls.MembersOnly(cluster)))
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
		})
	}
}

func TestServerTLS_RequiresTLS13(t *testing.T) {
	ca, now := newCA(t, "members"), time.Now()
	client := mtls.ClientTLS(source(t, member(ca, cluster, now)), ca.Pool(), mtls.MemberServerName(cluster), nil)
	client.MinVersion, client.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	if _, _, err := connect(t, mtls.ServerTLS(source(t, member(ca, cluster, now)), ca.Pool(), mtls.AnyOf(cluster)),
		client); err == nil {
		t.Error("TLS 1.2 handshake succeeded")
	}
}

func TestServerTLS_PanicsWithoutAllow(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("ServerTLS did not panic")
		}
	}()
	mtls.ServerTLS(nil, nil, nil)
}

func TestPeerIdentity_Unauthenticated(t *testing.T) {
	if _, err := mtls.PeerIdentity(tls.ConnectionState{}); !errors.Is(err, fleet.ErrUnauthenticated) {
		t.Error(err)
	}
	unverified := tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
	if _, err := mtls.PeerIdentity(unverified); !errors.Is(err, fleet.ErrUnauthenticated) {
		t.Errorf("unverified certificate: got %v, want ErrUnauthenticated", err)
	}
}

func TestPinnedTLS(t *testing.T) {
	api, other := newCA(t, "api"), newCA(t, "api")
	plain := func(src *mtls.Source) *tls.Config {
		return &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*src.Certificate()}}
	}
	forged := func(pub crypto.PublicKey) ([]byte, error) {
		leaf, err := other.SignServer([]string{"cp.example.com"}, pub, time.Now())
		return mtls.ServerChain(leaf, api.CertPEM()), err // presents the pinned CA, which did not sign the leaf
	}
	leafOnly := func(pub crypto.PublicKey) ([]byte, error) {
		return api.SignServer([]string{"cp.example.com"}, pub, time.Now())
	}
	expired := func(pub crypto.PublicKey) ([]byte, error) {
		leaf, err := api.SignServer([]string{"cp.example.com"}, pub, time.Now().Add(-366*24*time.Hour))
		return mtls.ServerChain(leaf, api.CertPEM()), err
	}
	clientOnly := func(pub crypto.PublicKey) ([]byte, error) {
		leaf, err := api.SignNode(cluster, "n1", pub, time.Now())
		return mtls.ServerChain(leaf, api.CertPEM()), err
	}
	for name, tc := range map[string]struct {
		sign func(crypto.PublicKey) ([]byte, error)
		dial string
		want string
	}{
		"accepts pinned CA by name":    {server(api, "cp.example.com"), "cp.example.com", ""},
		"accepts pinned CA by address": {server(api, "127.0.0.1"), "127.0.0.1", ""},
		"rejects another CA": {
			server(other, "cp.example.com"), "cp.example.com", "did not present the CA pinned in the join token",
		},
		"rejects leaf from another CA": {forged, "cp.example.com", "unknown authority"},
		"rejects chain without CA":     {leafOnly, "cp.example.com", "did not present the CA"},
		"rejects another name":         {server(api, "cp.example.com"), "evil.example.com", "not evil.example.com"},
		"rejects expired leaf":         {expired, "cp.example.com", "expired"},
		"rejects client-only leaf":     {clientOnly, "127.0.0.1", "incompatible key usage"},
	} {
		t.Run(name, func(t *testing.T) {
			client := mtls.PinnedTLS(api.Fingerprint())
			client.ServerName = tc.dial
			_, _, err := connect(t, plain(source(t, tc.sign)), client)
			if tc.want == "" && err != nil ||
				tc.want != "" && (!errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), tc.want)) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
		})
	}
}

// leaf parses the first certificate of b.
func leaf(t testing.TB, b []byte) *x509.Certificate {
	t.Helper()
	block, _ := pem.Decode(b)
	if block == nil {
		t.Fatal("no PEM block")
		return nil
	}
	return must[*x509.Certificate](t)(x509.ParseCertificate(block.Bytes))
}

func TestCA_CertificateProfiles(t *testing.T) {
	now, pub := time.Date(2026, 11, 1, 12, 0, 0, 0, time.UTC), newKey(t).Public()
	ca := must[*mtls.CA](t)(mtls.NewCA("ca", now, 10*365*24*time.Hour))
	type profile struct {
		URIs, Names, Addresses []string
		Usage                  []x509.ExtKeyUsage
		Lifetime               time.Duration
	}
	client, srv := x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth
	for name, tc := range map[string]struct {
		cert []byte
		want profile
	}{
		"node": {
			must[[]byte](t)(ca.SignNode(cluster, "n1", pub, now)),
			profile{URIs: []string{"spiffe://prod/node/n1"}, Usage: []x509.ExtKeyUsage{client}, Lifetime: 24 * time.Hour},
		},
		"member": {
			must[[]byte](t)(ca.SignMember(cluster, "m1", pub, now)),
			profile{
				URIs: []string{"spiffe://prod/member/m1"}, Names: []string{"member.prod.edgefleet.internal"},
				Usage: []x509.ExtKeyUsage{client, srv}, Lifetime: 365 * 24 * time.Hour,
			},
		},
		"API": {
			must[[]byte](t)(ca.SignServer([]string{"localhost", "cp.example.com", "127.0.0.1", "::1"}, pub, now)),
			profile{
				Names: []string{"localhost", "cp.example.com"}, Addresses: []string{"127.0.0.1", "::1"},
				Usage: []x509.ExtKeyUsage{srv}, Lifetime: 365 * 24 * time.Hour,
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := leaf(t, tc.cert)
			got := profile{Names: c.DNSNames, Usage: c.ExtKeyUsage, Lifetime: c.NotAfter.Sub(now)}
			for _, u := range c.URIs {
				got.URIs = append(got.URIs, u.String())
			}
			for _, a := range c.IPAddresses {
				got.Addresses = append(got.Addresses, a.String())
			}
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Error(diff)
			}
			if c.IsCA || !c.NotBefore.Equal(now.Add(-5*time.Minute)) || c.KeyUsage != x509.KeyUsageDigitalSignature {
				t.Errorf("IsCA = %v, NotBefore = %v, KeyUsage = %v", c.IsCA, c.NotBefore, c.KeyUsage)
			}
		})
	}
}

func TestCA_SignRejectsInvalidInput(t *testing.T) {
	ca, now, pub := newCA(t, "ca"), time.Now(), newKey(t).Public()
	for name, sign := range map[string]func() ([]byte, error){
		"invalid node ID":      func() ([]byte, error) { return ca.SignNode(cluster, "n/1", pub, now) },
		"invalid member ID":    func() ([]byte, error) { return ca.SignMember(cluster, "", pub, now) },
		"invalid cluster ID":   func() ([]byte, error) { return ca.SignNode("prod/node", "n1", pub, now) },
		"no hosts":             func() ([]byte, error) { return ca.SignServer(nil, pub, now) },
		"too many hosts":       func() ([]byte, error) { return ca.SignServer(slices.Repeat([]string{"a"}, 65), pub, now) },
		"wildcard host":        func() ([]byte, error) { return ca.SignServer([]string{"*.example.com"}, pub, now) },
		"host with port":       func() ([]byte, error) { return ca.SignServer([]string{"127.0.0.1:80"}, pub, now) },
		"unsupported key type": func() ([]byte, error) { return ca.SignNode(cluster, "n1", "key", now) },
	} {
		if _, err := sign(); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCA_CapsLeafExpiry(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	ca := must[*mtls.CA](t)(mtls.NewCA("short", now, time.Hour))
	c := leaf(t, must[[]byte](t)(ca.SignNode(cluster, "n1", newKey(t).Public(), now)))
	if !c.NotAfter.Equal(ca.NotAfter()) {
		t.Errorf("NotAfter = %v, want %v", c.NotAfter, ca.NotAfter())
	}
	if _, err := ca.SignNode(cluster, "n1", newKey(t).Public(), now.Add(time.Hour)); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("expired CA: got %v, want ErrUnavailable", err)
	}
}

func TestLoadCA(t *testing.T) {
	ca, other := newCA(t, "members"), newCA(t, "other")
	again := must[*mtls.CA](t)(mtls.LoadCA(ca.CertPEM(), ca.KeyDER()))
	if again.Fingerprint() != ca.Fingerprint() || len(ca.Fingerprint()) != 64 {
		t.Errorf("fingerprint = %s, want %s", again.Fingerprint(), ca.Fingerprint())
	}
	c := leaf(t, must[[]byte](t)(again.SignNode(cluster, "n1", newKey(t).Public(), time.Now())))
	if _, err := c.Verify(x509.VerifyOptions{
		Roots: ca.Pool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}); err != nil {
		t.Error(err)
	}
	leafKey := newKey(t)
	leafDER := must[[]byte](t)(x509.MarshalPKCS8PrivateKey(leafKey))
	leafCert := must[[]byte](t)(ca.SignNode(cluster, "n1", leafKey.Public(), time.Now()))
	for name, parts := range map[string][2][]byte{
		"mismatched key":        {ca.CertPEM(), other.KeyDER()},
		"no key":                {ca.CertPEM(), nil},
		"leaf":                  {leafCert, leafDER},
		"no certificate":        {nil, ca.KeyDER()},
		"two certificates":      {mtls.ServerChain(ca.CertPEM(), other.CertPEM()), ca.KeyDER()},
		"oversized certificate": {append(ca.CertPEM(), make([]byte, 1<<20)...), ca.KeyDER()},
	} {
		if _, err := mtls.LoadCA(parts[0], parts[1]); err == nil {
			t.Errorf("%s: LoadCA succeeded, want error", name)
		}
	}
}
