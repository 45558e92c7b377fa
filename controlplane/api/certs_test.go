package api_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// newUploadCert returns a chain from a private CA, including the root, and the leaf's key.
func newUploadCert(t *testing.T, host string, lifetime time.Duration) (chain string, key *ecdsa.PrivateKey, keyPEM string) {
	t.Helper()
	signed := func(c, by *x509.Certificate, key, signer *ecdsa.PrivateKey) string {
		der, err := x509.CreateCertificate(rand.Reader, c, by, key.Public(), signer)
		must(t, err)
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	rootKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	root := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(9999 * time.Hour), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(lifetime), DNSNames: []string{host},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	chain = signed(leaf, root, key, rootKey) + signed(root, root, rootKey, rootKey)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	return chain, key, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

// keyForms returns the encodings in which a private key could leak.
func keyForms(t *testing.T, key *ecdsa.PrivateKey) [][]byte {
	t.Helper()
	pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	scalar, err := key.Bytes()
	must(t, err)
	return [][]byte{
		scalar, []byte(base64.StdEncoding.EncodeToString(scalar)),
		[]byte(base64.StdEncoding.EncodeToString(pkcs8)[20:80]), fmt.Appendf(nil, "%x", scalar), []byte("PRIVATE KEY"),
	}
}

const certPath = "/v1/tenants/acme/hosts/www.acme.example/certificate"

func TestCertUpload_EncryptsKeyAndRemoves(t *testing.T) {
	f := open(t, 2)
	f.order()
	chain, key, keyPEM := newUploadCert(t, "www.acme.example", 10*24*time.Hour)
	in := apiv1.CertificateUpload{Certificate: keyPEM + chain} // a combined file
	var c apiv1.CertificateView
	// Upload through a follower, then repeat with the same idempotency key.
	for range 2 {
		f.at(1, f.operator).with("Idempotency-Key", "k1").call("POST", certPath, in).want(200).into(&c)
	}
	if c.Generation != 1 || c.Source != "uploaded" || !c.RenewAt.IsZero() {
		t.Errorf("%+v", c)
	}
	f.op().call("GET", certPath, nil).want(200).into(&c)
	if c.KeyType != "ECDSA P-256" || !slices.Equal(c.Names, []string{"www.acme.example"}) || c.Order != nil ||
		strings.Count(c.Chain, "BEGIN CERTIFICATE") != 1 || !c.RenewAt.IsZero() {
		t.Errorf("%+v", c)
	}
	rec, _ := f.members[1].state.Read().Certificate("www.acme.example")
	plain, err := f.kek.Open(rec.Key, keyring.CertKeyAAD("acme", "www.acme.example", rec.SPKI, 1))
	if stored, parsed := x509.ParsePKCS8PrivateKey(plain); err != nil || parsed != nil || !key.Equal(stored) {
		t.Errorf("failed to decrypt the stored key: %v, %v", err, parsed)
	}
	f.assertNoSecrets(keyForms(t, key))

	// A rejected upload changes nothing and does not echo the key.
	before := len(f.audit())
	for want, bad := range map[string]apiv1.CertificateUpload{
		"does not belong": {
			Certificate: chain, Key: func() string { _, _, k := newUploadCert(t, "x.example.com", time.Hour); return k }(),
		},
		"no certificate": {Key: keyPEM},
		"no private key": {Certificate: chain},
		"not for www.acme.e": {
			Certificate: func() string { c, _, k := newUploadCert(t, "x.example.com", time.Hour); return c + k }(),
		},
	} {
		if got := f.op().call("POST", certPath, bad).want(422); !strings.Contains(string(got.body), want) ||
			strings.Contains(string(got.body), keyPEM[40:80]) {
			t.Errorf("%s, want %q", got.body, want)
		}
	}
	f.op().call("POST", certPath+"/renew", nil).want(409)
	f.op().with("Edgefleet-Reason", "why").call("POST", certPath+"/revoke", apiv1.CertificateRevoke{}).want(409)
	if len(f.audit()) != before {
		t.Error("a rejected request was audited")
	}

	f.op().call("POST", certPath+"/remove", nil).want(200).into(&c)
	if c.RemovedAt.IsZero() || !c.RenewAt.Equal(c.RemovedAt) || c.Generation != 1 {
		t.Errorf("%+v", c)
	}
	f.op().call("POST", certPath+"/remove", nil).want(409)
	audit := f.audit()
	if last := audit[len(audit)-1]; last.Operation != "certificate_remove" ||
		last.Object != "certificate/www.acme.example" || last.Tenant != "acme" {
		t.Errorf("%+v", last)
	}
}

// assertNoSecrets checks the Raft log, the state, the audit log and the members' logs for secrets.
func (f *fixture) assertNoSecrets(secrets [][]byte) {
	f.t.Helper()
	var all bytes.Buffer
	for _, e := range f.log.raft.Entries() {
		all.Write(e.Data)
	}
	for _, m := range f.members {
		_, err := m.state.Read().WriteTo(&all)
		must(f.t, err)
		all.WriteString(m.logs.String())
	}
	for _, s := range secrets {
		if bytes.Contains(all.Bytes(), s) {
			f.t.Errorf("a private key is stored or logged (as %q)", s[:min(len(s), 8)])
		}
	}
}

func TestCertList_OrdersByExpiry(t *testing.T) {
	f := open(t, 1)
	acme, beta := f.tenant("acme", fleet.SecurityEdge), f.tenant("beta", fleet.SecurityEdge)
	for i, of := range []fleet.TenantID{"acme", "acme", "beta", "acme"} {
		name := fmt.Sprintf("h%d.%s.example", i, of)
		f.propose(command.HostPut{
			Put: command.Put{Create: true}, Name: fleet.HostName(name), Tenant: of, Label: fmt.Sprintf("l%d", i),
			Spec: fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}},
		})
		chain, _, key := newUploadCert(t, name, time.Duration(40-10*i)*24*time.Hour)
		f.op().call("POST", "/v1/tenants/"+string(of)+"/hosts/"+name+"/certificate",
			apiv1.CertificateUpload{Certificate: chain, Key: key}).want(200)
	}
	names := func(as testClient, query string) (out []string) {
		for next := ""; ; {
			var p apiv1.Page[apiv1.CertificateView]
			as.call("GET", "/v1/certs?limit=2"+query+"&cursor="+next, nil).want(200).into(&p)
			for _, c := range p.Items {
				if c.Chain != "" {
					t.Error("list includes certificate chains")
				}
				out = append(out, string(c.Host)[:2])
			}
			if next = p.Next; next == "" {
				return out
			}
		}
	}
	for _, tc := range []struct {
		who, query string
		as         testClient
		want       []string
	}{
		{"an operator", "", f.op(), []string{"h3", "h2", "h1", "h0"}},
		{"operator filtering by tenant", "&tenant=acme", f.op(), []string{"h3", "h1", "h0"}},
		{"operator filtering by expiry", "&expiring=600h", f.op(), []string{"h3", "h2"}},
		{"a tenant", "", f.at(0, acme), []string{"h3", "h1", "h0"}},
		{"another", "", f.at(0, beta), []string{"h2"}},
	} {
		if got := names(tc.as, tc.query); !slices.Equal(got, tc.want) {
			t.Errorf("%s sees %v, want %v", tc.who, got, tc.want)
		}
	}
	f.at(0, beta).call("GET", "/v1/certs?tenant=acme", nil).want(404)
	f.op().call("GET", "/v1/certs?expiring=soon", nil).want(422)
	f.op().call("GET", "/v1/certs?cursor=x", nil).want(422)
}

func TestCert_RenewAndRevoke(t *testing.T) {
	f := open(t, 1)
	f.order()
	chain, _, _ := newUploadCert(t, "www.acme.example", 90*24*time.Hour)
	f.propose(command.CertificateCommit{Order: "o1", Certificate: fleet.CertificateRecord{Certificate: fleet.Certificate{
		Host: "www.acme.example", Tenant: "acme", Generation: 1, SPKI: "spki", Serial: "a1", Chain: chain,
		NotBefore: time.Now(), NotAfter: time.Now().Add(24 * time.Hour),
	}}})
	var c apiv1.CertificateView
	f.op().with("Edgefleet-Reason", "wrong chain").call("POST", certPath+"/renew", nil).want(200).into(&c)
	if c.Renewal.Source != fleet.RenewalRequested || c.RenewAt.After(time.Now()) || c.Source != "acme" {
		t.Errorf("%+v", c)
	}
	f.op().call("POST", certPath+"/revoke", apiv1.CertificateRevoke{}).want(422)
	f.op().with("Edgefleet-Reason", "leaked").call("POST", certPath+"/revoke",
		apiv1.CertificateRevoke{Immediate: true}).want(200).into(&c)
	if len(c.Revocations) != 1 || c.Revocations[0].Reason != fleet.RevokeKeyCompromise ||
		c.Revocations[0].State != fleet.RevocationWaiting || c.Revoke != fleet.RevokeKeyCompromise {
		t.Errorf("%+v", c)
	}
	audit := f.audit()
	if last := audit[len(audit)-1]; last.Operation != "certificate_revoke" || last.Reason != "leaked" {
		t.Errorf("%+v", last)
	}
	other := f.tenant("beta", fleet.SecurityEdge)
	for _, end := range []string{"", "/renew", "/remove", "/revoke"} {
		method := map[bool]string{true: "GET", false: "POST"}[end == ""]
		f.at(0, other).with("Edgefleet-Reason", "mine").call(method, certPath+end, map[string]any{}).want(404)
	}
}

func TestHost_CertificatePolicy(t *testing.T) {
	f := open(t, 1)
	f.order()
	const path = "/v1/tenants/acme/hosts/www.acme.example"
	for _, policy := range []string{"uploaded", "none", "acme"} {
		var h apiv1.HostView
		f.op().with("If-Match", "*").call("PATCH", path, map[string]string{"certificate": policy}).want(200).into(&h)
		if h.Spec.Certificate.String() != policy {
			t.Errorf("%q, want %s", h.Spec.Certificate, policy)
		}
	}
	f.op().with("If-Match", "*").call("PATCH", path, map[string]string{"certificate": "lost"}).want(422)
	if orders := f.members[0].state.Read().OrdersOf("www.acme.example"); len(orders) != 0 {
		t.Error("the pending order was not canceled")
	}
	var h apiv1.HostView
	f.op().call("POST", "/v1/tenants/acme/hosts", map[string]any{
		"name": "own.acme.test", "origins": []map[string]string{{"url": "https://203.0.113.1"}}, "certificate": "uploaded",
	}).want(201).into(&h)
	if h.Spec.Certificate != fleet.CertificateUploaded {
		t.Errorf("%+v", h.Spec)
	}
}

// afterIssuance returns a function that issues the host's next certificate and then returns caller.
func (f *fixture) afterIssuance(of fleet.TenantID, host fleet.HostName, caller testClient) func() testClient {
	return func() testClient {
		sealed, err := f.kek.Seal([]byte("key"), nil)
		must(f.t, err)
		before, _ := f.members[0].state.Read().Certificate(host)
		chain, _, _ := newUploadCert(f.t, string(host), 90*24*time.Hour)
		f.propose(command.OrderPut{Put: command.Put{Create: true}, Order: fleet.OrderRecord{
			Order: fleet.Order{
				ID: "ordered", Host: host, Tenant: of, Generation: before.Generation + 1, State: fleet.OrderQueued,
			}, Key: sealed, SPKI: "spki",
		}})
		f.propose(command.CertificateCommit{Order: "ordered", Certificate: fleet.CertificateRecord{Certificate: fleet.Certificate{
			Host: host, Tenant: of, Generation: before.Generation + 1, SPKI: "spki", Serial: "a1", Chain: chain,
			NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour),
		}}})
		return caller
	}
}
