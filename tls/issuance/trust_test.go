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

func TestCheckReplacement(t *testing.T) {
	key := func() issued { return issued{key: ecKey(t, elliptic.P256())} }
	root := sign(t, "root", key().key, nil, nil)
	intermediate := sign(t, "between", key().key, &root, nil)
	leaf := sign(t, "a.example.com", key().key, &intermediate, nil)
	private := sign(t, "private", key().key, nil, nil)
	other := sign(t, "a.example.com", key().key, &private, nil)
	roots := x509.NewCertPool()
	roots.AddCert(root.cert)
	good := leaf.pem() + intermediate.pem()
	for _, tc := range []struct {
		name       string
		old, chain string
		now        time.Time
		rejected   bool
	}{
		{name: "both trusted", old: good, chain: good},
		{name: "missing intermediate", old: good, chain: leaf.pem(), rejected: true},
		{name: "untrusted CA", old: good, chain: other.pem(), rejected: true},
		{name: "both untrusted", old: other.pem(), chain: other.pem()},
		{name: "only new trusted", old: leaf.pem(), chain: good},
		{name: "old expired", old: good, chain: other.pem(), now: uploadNow.Add(100 * 24 * time.Hour)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.now.IsZero() {
				tc.now = uploadNow
			}
			err := issuance.CheckReplacement([]byte(tc.old), []byte(tc.chain), roots, tc.now)
			var p *issuance.Problem
			if rejected := errors.As(err, &p) && p.Reason() == fleet.ReasonCAUntrusted && p.OrderEnded; rejected != tc.rejected || !rejected && err != nil {
				t.Errorf("rejected = %v: %v", rejected, err)
			}
		})
	}
}
