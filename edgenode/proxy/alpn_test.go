package proxy_test

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/asn1"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/alpn"
)

func TestTLSALPN01Challenge(t *testing.T) {
	e := newEdge(t, nil)
	cert, err := alpn.Certificate("new.example.com", "tok.print")
	if err != nil {
		t.Fatal(err)
	}
	next := *e.snapshot.Load()
	next.Validations = map[fleet.HostName]*tls.Certificate{"new.example.com": cert}
	e.snapshot.Store(&next)
	dial := func(name string, protos ...string) (tls.ConnectionState, error) {
		c, err := tls.Dial("tcp", e.https.Addr().String(), &tls.Config{ServerName: name, InsecureSkipVerify: true, NextProtos: protos}) //nolint:noctx // loopback
		if err != nil {
			return tls.ConnectionState{}, err
		}
		defer func() { _ = c.Close() }()
		return c.ConnectionState(), nil
	}
	s, err := dial("new.example.com", alpn.Protocol)
	if err != nil || s.NegotiatedProtocol != alpn.Protocol {
		t.Fatalf("got protocol %q, error %v; want acme-tls/1", s.NegotiatedProtocol, err)
	}
	want, _ := asn1.Marshal(func() []byte { d := sha256.Sum256([]byte("tok.print")); return d[:] }())
	leaf := s.PeerCertificates[0]
	found := false
	for _, x := range leaf.Extensions {
		if x.Id.String() == "1.3.6.1.5.5.7.1.31" {
			found = x.Critical && string(x.Value) == string(want)
		}
	}
	if !found || len(leaf.DNSNames) != 1 || leaf.DNSNames[0] != "new.example.com" {
		t.Errorf("got names %v, challenge extension valid: %v; want only the challenge name and a valid extension", leaf.DNSNames, found)
	}
	for _, tc := range []struct {
		name   string
		server string
		protos []string
	}{
		{"unknown name", "other.example.org", []string{alpn.Protocol}},
		{"served name without a challenge", hostName, []string{alpn.Protocol}},
		{"ordinary client of a pending name", "new.example.com", []string{"h2", "http/1.1"}},
		{"client that also offers other protocols", "new.example.com", []string{"h2", alpn.Protocol}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if s, err := dial(tc.server, tc.protos...); err == nil {
				t.Errorf("handshake succeeded with protocol %q, want an error", s.NegotiatedProtocol)
			}
		})
	}
	// Ordinary clients of a served host are not affected.
	if s, err := dial(hostName, "h2", alpn.Protocol); err != nil || s.NegotiatedProtocol != "h2" {
		t.Errorf("got protocol %q, error %v; want h2", s.NegotiatedProtocol, err)
	}
}
