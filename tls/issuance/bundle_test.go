package issuance_test

import (
	"crypto"
	"crypto/elliptic"
	"crypto/x509"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/tls/issuance"
)

func joinPEM(certs ...issued) string {
	var b strings.Builder
	for _, c := range certs {
		b.WriteString(c.pem())
	}
	return b.String()
}

// The key selects the leaf and signatures determine the chain, whatever the order of the upload. The stored chain has the
// leaf first, followed by each certificate's issuer (RFC 8446 section 4.4.2), without the root.
func TestCheckUpload_BuildsChain(t *testing.T) {
	const host = "shop.example.com"
	key := func() crypto.Signer { return ecKey(t, elliptic.P256()) }
	expired := func(c *x509.Certificate) { c.NotAfter = uploadNow.Add(-time.Minute) }
	root, oldRoot := sign(t, "root", key(), nil, nil), sign(t, "old root", key(), nil, nil)
	upper := sign(t, "upper", key(), &root, nil)
	lower := sign(t, "lower", key(), &upper, nil)
	leaf := sign(t, host, key(), &lower, nil)
	cross := sign(t, "root", root.key, &oldRoot, nil)
	plain := []issued{leaf, lower, upper}
	for name, tc := range map[string]struct{ extra, want []issued }{
		"without root":              {nil, plain},
		"with root":                 {[]issued{root}, plain},
		"duplicates":                {[]issued{leaf, lower, root, root}, plain},
		"unrelated certificates":    {[]issued{oldRoot, sign(t, host, key(), &oldRoot, nil)}, plain},
		"same name, other key":      {[]issued{sign(t, "lower", key(), &upper, nil)}, plain},
		"expired intermediate":      {[]issued{sign(t, "lower", lower.key, &upper, expired)}, plain},
		"expired leaf, same key":    {[]issued{sign(t, host, leaf.key, &lower, expired)}, plain},
		"other host, same key":      {[]issued{sign(t, "www.example.org", leaf.key, &lower, nil)}, plain},
		"cross-signed root":         {[]issued{root, cross, oldRoot}, []issued{leaf, lower, upper, cross}},
		"expired cross-signature":   {[]issued{root, sign(t, "root", root.key, &oldRoot, expired)}, plain},
		"cross-signed intermediate": {[]issued{root, sign(t, "lower", lower.key, &oldRoot, nil)}, plain},
		"cycle":                     {[]issued{root, sign(t, "root", root.key, &upper, nil)}, plain},
	} {
		t.Run(name, func(t *testing.T) {
			trusted := x509.NewCertPool()
			trusted.AddCert(root.cert)
			certs := append(tc.extra, plain...) //nolint:gocritic // extra is not used again
			random := rand.New(rand.NewPCG(1, 2))
			for range 10 {
				random.Shuffle(len(certs), func(i, j int) { certs[i], certs[j] = certs[j], certs[i] })
				for ca, roots := range map[string]*x509.CertPool{"public": trusted, "private": x509.NewCertPool()} {
					u, err := issuance.CheckUpload(host, joinPEM(certs...), leaf.keyPEM(t), roots, uploadNow)
					if err != nil {
						t.Fatalf("%s CA: %v", ca, err)
					}
					if want := joinPEM(tc.want...); u.Chain != want {
						t.Fatalf("%s CA: got chain\n%s\nwant\n%s", ca, u.Chain, want)
					}
				}
			}
		})
	}
	t.Run("only an expired intermediate", func(t *testing.T) {
		text := joinPEM(root, upper, sign(t, "lower", lower.key, &upper, expired), leaf)
		if _, err := issuance.CheckUpload(host, text, leaf.keyPEM(t), x509.NewCertPool(), uploadNow); err == nil ||
			!strings.Contains(err.Error(), "(CN=lower) expired") {
			t.Errorf("got %v, want an error that names the expired intermediate", err)
		}
	})
}

// Combined files are accepted as editors, cat and OpenSSL produce them.
func TestCheckUpload_CombinedPEM(t *testing.T) {
	const host = "shop.example.com"
	root := sign(t, "root", ecKey(t, elliptic.P256()), nil, nil)
	leaf := sign(t, host, ecKey(t, elliptic.P256()), &root, nil)
	key := leaf.keyPEM(t)
	for name, text := range map[string]string{
		"key first":        key + joinPEM(root, leaf),
		"key last":         joinPEM(leaf, root) + key,
		"CRLF":             strings.ReplaceAll(joinPEM(leaf, root)+key, "\n", "\r\n"),
		"byte order marks": "\ufeff" + leaf.pem() + "\ufeff" + root.pem() + key,
		"no final newline": strings.TrimSpace(leaf.pem()) + strings.TrimSpace(root.pem()) + strings.TrimSpace(key),
		"comments": "Bag Attributes\n    localKeyID: 01\n" + joinPEM(leaf, root) +
			"Key Attributes: <No Attributes>\n" + key + "# end\n",
		"DH parameters": joinPEM(leaf, root) + key + "-----BEGIN DH PARAMETERS-----\nAA==\n-----END DH PARAMETERS-----\n",
	} {
		for _, keyPEM := range []string{"", text} {
			if u, err := issuance.CheckUpload(host, text, keyPEM, x509.NewCertPool(), uploadNow); err != nil ||
				u.Chain != leaf.pem() {
				t.Errorf("%s: got chain %q and error %v, want the leaf", name, u.Chain, err)
			}
		}
	}
}
