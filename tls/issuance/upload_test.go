package issuance_test

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

var uploadNow = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

// issued is a certificate and its key.
type issued struct {
	cert *x509.Certificate
	key  crypto.Signer
}

func (i issued) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: i.cert.Raw}))
}

func (i issued) keyPEM(t *testing.T) string {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(i.key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

// sign issues a certificate, which is self-signed if issuer is nil.
func sign(t *testing.T, name string, key crypto.Signer, issuer *issued, change func(*x509.Certificate)) issued {
	t.Helper()
	c := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		NotBefore: uploadNow.Add(-time.Hour), NotAfter: uploadNow.Add(60 * 24 * time.Hour),
	}
	if strings.Contains(name, ".") {
		c.DNSNames, c.ExtKeyUsage = []string{name}, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	} else {
		c.IsCA, c.BasicConstraintsValid, c.KeyUsage, c.NotAfter = true, true, x509.KeyUsageCertSign,
			uploadNow.Add(3650*24*time.Hour)
	}
	if change != nil {
		change(c)
	}
	parent, signer := c, key
	if issuer != nil {
		parent, signer = issuer.cert, issuer.key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), signer)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return issued{cert, key}
}

func ecKey(t *testing.T, c elliptic.Curve) crypto.Signer {
	t.Helper()
	k, err := ecdsa.GenerateKey(c, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func TestCheckUpload_BrowserRequirements(t *testing.T) {
	p256 := func() crypto.Signer { return ecKey(t, elliptic.P256()) }
	root := sign(t, "root", p256(), nil, nil)
	middle := sign(t, "middle", p256(), &root, nil)
	other := sign(t, "other", p256(), &root, nil)
	const host = "shop.example.com"
	good := sign(t, host, p256(), &middle, nil)
	leaf := func(key crypto.Signer, change func(*x509.Certificate)) issued {
		return sign(t, host, key, &middle, change)
	}
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	short, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(root.cert)
	chain := func(cs ...issued) string {
		var b strings.Builder
		for _, c := range cs {
			b.WriteString(c.pem())
		}
		return b.String()
	}
	sec1, err := x509.MarshalECPrivateKey(good.key.(*ecdsa.PrivateKey)) //nolint:forcetypeassert // created above
	if err != nil {
		t.Fatal(err)
	}
	ecPEM := string(pem.EncodeToMemory(&pem.Block{Type: "EC PARAMETERS", Bytes: []byte{5, 0}})) +
		string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: sec1}))
	byRSA := leaf(rsaKey, nil)
	pkcs1 := string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(rsaKey)}))
	goodKey := good.keyPEM(t)
	of := func(i issued) (string, string) { return chain(i, middle), i.keyPEM(t) }
	var many strings.Builder
	for range 257 {
		many.WriteString(leaf(good.key, nil).pem())
	}
	type upload struct {
		name, cert, key string
		host            fleet.HostName
		untrusted       bool   // the root is not trusted
		wantErr         string // expected error substring
		wantWarning     string
		certs           int
	}
	cases := []upload{
		{name: "full chain", cert: chain(good, middle), key: goodKey, certs: 2},
		{name: "trailing root is dropped", cert: chain(good, middle, root), key: goodKey, certs: 2},
		{name: "SEC 1 key after parameters", cert: chain(good, middle), key: ecPEM, certs: 2},
		{name: "PKCS #1 RSA key", cert: chain(byRSA, middle), key: pkcs1, certs: 2},
		{
			name: "untrusted CA warns", cert: chain(good, middle), key: goodKey, untrusted: true,
			wantWarning: "browsers do not trust", certs: 2,
		},
		{name: "missing intermediate", cert: chain(good), key: goodKey, untrusted: true, wantErr: "the chain is incomplete"},
		{name: "wrong order", cert: chain(middle, good), key: goodKey, certs: 2},
		{name: "unrelated intermediate", cert: chain(good, other), key: goodKey, wantErr: "the chain is incomplete"},
		{name: "mismatched key", cert: chain(good, middle), key: other.keyPEM(t), wantErr: "does not belong"},
		{name: "CA key", cert: chain(good, middle), key: middle.keyPEM(t), wantErr: "is a CA certificate"},
		{
			name: "wrong host", cert: chain(good, middle), key: goodKey, host: "www.example.com",
			wantErr: "not for www.example.com",
		},
		{name: "no certificate", cert: "hello", key: goodKey, wantErr: "no certificate"},
		{name: "nothing", cert: "", key: goodKey, wantErr: "no certificate"},
		{name: "key among certificates", cert: chain(good) + goodKey + chain(middle), certs: 2},
		{
			name: "truncated certificate", cert: chain(good)[:200] + chain(middle), key: goodKey,
			wantErr: "block 1 is truncated",
		},
		{name: "PKCS #7", cert: "-----BEGIN PKCS7-----\nAA==\n-----END PKCS7-----\n", key: goodKey, wantErr: "openssl pkcs7"},
		{name: "no key", cert: chain(good, middle), key: chain(good), wantErr: "no private key"},
		{
			name: "encrypted key", cert: chain(good, middle),
			key:     string(pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte("x")})),
			wantErr: "is encrypted",
		},
		{
			name: "corrupt key", cert: chain(good, middle),
			key:     string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("sEcReT")})),
			wantErr: "cannot be read",
		},
		{name: "oversized key", cert: chain(good, middle), key: strings.Repeat("x", 257<<10), wantErr: "the limit is"},
		{name: "too many certificates", cert: many.String(), key: goodKey, wantErr: "more than 256"},
		{name: "too many keys", cert: chain(good, middle), key: strings.Repeat(goodKey, 9), wantErr: "8 private keys"},
	}
	for name, variant := range map[string]struct {
		issued
		wantErr, wantWarning string
	}{
		"expires soon": {
			leaf(p256(), func(c *x509.Certificate) { c.NotAfter = uploadNow.Add(5 * 24 * time.Hour) }), "",
			"expires in 5 days",
		},
		"lifetime too long": {
			leaf(p256(), func(c *x509.Certificate) { c.NotAfter = uploadNow.Add(500 * 24 * time.Hour) }), "", "398 days",
		},
		"expired": {leaf(p256(), func(c *x509.Certificate) { c.NotAfter = uploadNow }), "expired at", ""},
		"not yet valid": {
			leaf(p256(), func(c *x509.Certificate) { c.NotBefore = uploadNow.Add(time.Hour) }), "not valid before", "",
		},
		"P-384":    {leaf(ecKey(t, elliptic.P384()), nil), "", ""},
		"P-521":    {leaf(ecKey(t, elliptic.P521()), nil), "P-521", ""},
		"Ed25519":  {leaf(ed, nil), "Ed25519", ""},
		"RSA 1024": {leaf(short, nil), "RSA key has 1024 bits", ""},
		"CA certificate": {
			leaf(p256(), func(c *x509.Certificate) { c.IsCA, c.BasicConstraintsValid = true, true }),
			"is a CA certificate", "",
		},
		"client certificate": {
			leaf(p256(), func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }),
			"lacks serverAuth", "",
		},
		"self-signed": {sign(t, host, p256(), nil, nil), "is self-signed", ""},
		"wildcard": {
			leaf(p256(), func(c *x509.Certificate) { c.DNSNames = []string{"*.example.com"} }), "", "",
		},
		"common name without SAN": {
			leaf(p256(), func(c *x509.Certificate) { c.DNSNames = nil }), "not for shop.example.com", "",
		},
	} {
		cert, key := of(variant.issued)
		cases = append(cases, upload{
			name: name, cert: cert, key: key, wantErr: variant.wantErr, wantWarning: variant.wantWarning, certs: 2,
		})
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			known := roots
			if tc.untrusted {
				known = x509.NewCertPool()
			}
			if tc.host == "" {
				tc.host = host
			}
			u, err := issuance.CheckUpload(tc.host, tc.cert, tc.key, known, uploadNow)
			if tc.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), tc.wantErr) ||
					!errors.Is(err, fleet.ErrInvalid) && !errors.Is(err, fleet.ErrTooLarge) {
					t.Fatalf("got %v, want %q", err, tc.wantErr)
				}
				if strings.Contains(err.Error(), "sEcReT") {
					t.Error("error contains key material")
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if warned := strings.Join(u.Warnings, "; "); (tc.wantWarning == "") != (warned == "") ||
				!strings.Contains(warned, tc.wantWarning) {
				t.Errorf("warnings = %q, want %q", warned, tc.wantWarning)
			}
			if n := strings.Count(u.Chain, "BEGIN"); n != tc.certs {
				t.Errorf("unexpected chain length %d", n)
			}
			if _, err := x509.ParsePKCS8PrivateKey(u.Key); err != nil ||
				bytes.Contains([]byte(u.Chain), []byte("PRIVATE")) || u.SPKI == "" ||
				issuance.KeyType([]byte(u.Chain)) == "" {
				t.Errorf("%+v, %v", u.Leaf, err)
			}
		})
	}
}

func TestCheckUpload_RejectsSHA1(t *testing.T) {
	// Go no longer signs with SHA-1, so patch the last byte of the RSA algorithm identifier.
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	root := sign(t, "root", key, nil, nil)
	good := sign(t, "shop.example.com", ecKey(t, elliptic.P256()), &root, nil)
	withSHA := func(last byte) []byte { return []byte{0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, last} }
	if n := bytes.Count(good.cert.Raw, withSHA(11)); n != 2 {
		t.Fatalf("algorithm identifier occurs %d times, want 2", n)
	}
	sha1 := pem.EncodeToMemory(&pem.Block{
		Type: "CERTIFICATE", Bytes: bytes.ReplaceAll(good.cert.Raw, withSHA(11), withSHA(5)),
	})
	_, err = issuance.CheckUpload("shop.example.com", string(sha1)+root.pem(), good.keyPEM(t), nil, uploadNow)
	if err == nil || !strings.Contains(err.Error(), "SHA1-RSA, which browsers reject") {
		t.Errorf("%v", err)
	}
}

func FuzzCheckUpload(f *testing.F) {
	f.Add("-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n",
		"-----BEGIN PRIVATE KEY-----\nAA==\n-----END PRIVATE KEY-----\n")
	f.Fuzz(func(_ *testing.T, cert, key string) {
		_, _ = issuance.CheckUpload("a.example.com", cert, key, x509.NewCertPool(), uploadNow)
	})
}
