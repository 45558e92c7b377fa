package issuance_test

import (
	"crypto/elliptic"
	"crypto/x509"
	"errors"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

func TestWhatMayReplaceACertificate(t *testing.T) {
	key := func() issued { return issued{key: ecKey(t, elliptic.P256())} }
	root := sign(t, "root", key().key, nil, nil)
	between := sign(t, "between", key().key, &root, nil)
	leaf := sign(t, "a.example.com", key().key, &between, nil)
	private := sign(t, "private", key().key, nil, nil)
	other := sign(t, "a.example.com", key().key, &private, nil)
	roots := x509.NewCertPool()
	roots.AddCert(root.cert)
	good := leaf.pem() + between.pem()
	for _, tc := range []struct {
		name       string
		old, chain string
		now        time.Time
		refused    bool
	}{
		{name: "one of the same trust", old: good, chain: good},
		{name: "not one without its intermediate", old: good, chain: leaf.pem(), refused: true},
		{name: "not one of an authority that is not trusted", old: good, chain: other.pem(), refused: true},
		{name: "any, where the old one is not trusted here either", old: other.pem(), chain: other.pem()},
		{name: "one that is trusted, where the old one is not", old: leaf.pem(), chain: good},
		{name: "any, when the old one ended", old: good, chain: other.pem(), now: uploadNow.Add(100 * 24 * time.Hour)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.now.IsZero() {
				tc.now = uploadNow
			}
			err := issuance.CheckReplacement([]byte(tc.old), []byte(tc.chain), roots, tc.now)
			var p *issuance.Problem
			if refused := errors.As(err, &p) && p.Reason() == fleet.ReasonCAUntrusted && p.OrderEnded; refused != tc.refused || !refused && err != nil {
				t.Errorf("refused %v: %v", refused, err)
			}
		})
	}
}
