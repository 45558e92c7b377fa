package fsm_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// upload returns a command that uploads a certificate for a.example.com.
func upload(tenantID fleet.TenantID, generation uint64, spki string) command.CertificateUpload {
	return command.CertificateUpload{Certificate: fleet.CertificateRecord{Key: encryptedSecret(), Certificate: fleet.Certificate{
		Host: "a.example.com", Tenant: tenantID, Generation: generation, Chain: "chain", SPKI: spki, Serial: "own",
		Source:    fleet.SourceUploaded,
		NotBefore: noon.Add(-time.Hour), NotAfter: noon.Add(20 * 24 * time.Hour),
	}}}
}

func renew(generation uint64) command.CertificateRenew {
	return command.CertificateRenew{Host: "a.example.com", Tenant: "acme", Generation: generation}
}

func revoke(generation uint64, now bool) command.CertificateRevoke {
	return command.CertificateRevoke{
		Host: "a.example.com", Tenant: "acme", Generation: generation, Reason: fleet.RevokeKeyCompromise, Immediate: now,
	}
}

func remove(generation uint64) command.CertificateRemove {
	return command.CertificateRemove{Host: "a.example.com", Tenant: "acme", Generation: generation}
}

// policy returns a command that sets the certificate policy of a.example.com.
func policy(p fleet.CertificatePolicy) command.HostPut {
	b := host("a.example.com", "acme", "")
	b.Create, b.Label, b.Spec.Certificate = false, "", p
	return b
}

// commitLongLived returns a command that commits a 90-day certificate.
func commitLongLived(o fleet.OrderID, generation uint64) command.CertificateCommit {
	c := commit(o, "a.example.com", "acme", generation)
	c.Certificate.Serial, c.Certificate.NotAfter, c.Certificate.Chain = string(o), noon.Add(90*24*time.Hour), "chain"
	return c
}

const revoked2 = "a.example.com/oa2"

func TestCertificate_Upload(t *testing.T) {
	uploaded := upload("acme", 2, "mine")
	const object = "certificate/a.example.com"
	wantCertificate := func(generation uint64, source string, orders int) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			c, _ := v.Certificate("a.example.com")
			if c.Generation != generation || c.Source != source || len(v.OrdersOf("a.example.com")) != orders {
				t.Errorf("got generation %d from %q with %d orders", c.Generation, c.Source, len(v.OrdersOf("a.example.com")))
			}
		}
	}
	rekey := command.GroupRekey{Group: "default", From: 1, Cause: fleet.EpochRekey, Certificates: true}
	runCases(t, []testCase{
		{
			name: "upload replaces certificate and cancels order", when: uploaded, object: object, tenant: "acme",
			then: wantCertificate(2, fleet.SourceUploaded, 0),
		},
		{
			name: "upload with wrong generation", when: upload("acme", 3, "mine"), wantErr: fleet.ErrChanged,
			errContains: "generation 1", then: wantCertificate(1, "", 1),
		},
		{
			name: "upload for another tenant's host", when: upload("beta", 2, "mine"), wantErr: fleet.ErrNotFound,
			errOmits: "acme",
		},
		{
			name: "upload for host without certificate", given: []command.Body{policy(fleet.CertificateNone)},
			when: uploaded, wantErr: fleet.ErrConflict, errContains: "--certificate uploaded",
		},
		{
			name:    "upload without key",
			when:    with(uploaded, func(b *command.CertificateUpload) { b.Certificate.Key = fleet.Sealed{} }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "upload with wrong source",
			when: with(uploaded, func(b *command.CertificateUpload) { b.Certificate.Source = "" }), wantErr: fleet.ErrInvalid,
		},
		{
			name: "upload of exposed key", given: []command.Body{uploaded, rekey}, when: upload("acme", 3, "mine"),
			wantErr: fleet.ErrInvalid, errContains: "may be compromised",
		},
		{
			name: "upload of new key after rekey", given: []command.Body{uploaded, rekey},
			when: upload("acme", 3, "fresh"), object: "certificate/a.example.com", tenant: "acme",
			then: wantCertificate(3, fleet.SourceUploaded, 0),
		},
		{
			name: "renew uploaded certificate", given: []command.Body{uploaded}, when: renew(2),
			wantErr: fleet.ErrConflict, errContains: "cert upload",
		},
		{
			name: "revoke uploaded certificate", given: []command.Body{uploaded}, when: revoke(2, true),
			wantErr: fleet.ErrConflict, errContains: "cert upload",
		},
		{
			name: "removed certificate is served until replaced", given: []command.Body{uploaded}, when: remove(2),
			object: object, tenant: "acme", then: func(t *testing.T, v *state.View) {
				t.Helper()
				if c, _ := v.Certificate("a.example.com"); c.IsUploaded() || !c.RenewAt().Equal(noon) || c.Generation != 2 {
					t.Errorf("%+v", c.Certificate)
				}
			},
		},
		{
			name: "remove twice", given: []command.Body{uploaded, remove(2)}, when: remove(2),
			wantErr: fleet.ErrConflict, errContains: "already removed",
		},
		{
			name:  "remove without ACME deletes immediately",
			given: []command.Body{policy(fleet.CertificateUploaded), uploaded}, when: remove(2), object: object,
			tenant: "acme", then: wantCertificate(0, "", 0),
		},
		{name: "remove ACME certificate", when: remove(1), wantErr: fleet.ErrConflict, errContains: "was not uploaded"},
		{name: "remove with stale generation", given: []command.Body{uploaded}, when: remove(1), wantErr: fleet.ErrChanged},
		{
			name: "disabling ACME cancels orders", when: policy(fleet.CertificateUploaded),
			object: "host/a.example.com", tenant: "acme", then: wantCertificate(1, "", 0),
		},
		{
			name: "invalid certificate policy", when: policy("elsewhere"), wantErr: fleet.ErrInvalid,
			errContains: "acme, uploaded or none",
		},
		{
			name:    "TLS settings without certificate",
			when:    with(policy(fleet.CertificateNone), func(b *command.HostPut) { b.Spec.TLS.HSTS.MaxAge = 31536000 }),
			wantErr: fleet.ErrInvalid, errContains: "hsts",
		},
	})
}

func TestCertificate_RenewAndRevoke(t *testing.T) {
	second := commitLongLived("oa2", 2)
	third := []command.Body{order("oa3", "a.example.com", "acme", 3), commitLongLived("oa3", 3)}
	rekey := command.GroupRekey{Group: "default", From: 1, Cause: fleet.EpochRekey, Certificates: true}
	wantRevocations := func(want fleet.RevocationState, n int) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			all := v.RevocationsOf("a.example.com")
			if len(all) != n {
				t.Fatalf("got %d revocations, want %d", len(all), n)
			}
			if n > 0 && (all[0].ID != revoked2 || all[0].State != want || all[0].Reason.Code() != 1 ||
				all[0].Generation != 2 || (want == fleet.RevocationWaiting) != (all[0].Chain != "")) {
				t.Errorf("%+v", all[0])
			}
		}
	}
	after := append([]command.Body{second, rekey}, third...)
	runCases(t, []testCase{
		{
			name: "renew is due immediately", given: []command.Body{second}, when: renew(2),
			object: "certificate/a.example.com", tenant: "acme", then: func(t *testing.T, v *state.View) {
				t.Helper()
				if c, _ := v.Certificate("a.example.com"); !c.RenewAt().Equal(noon) ||
					c.Renewal.Source != fleet.RenewalRequested {
					t.Errorf("%+v", c.Renewal)
				}
			},
		},
		{name: "renew during renewal", when: renew(1), wantErr: fleet.ErrConflict, errContains: "already being renewed"},
		{
			name: "renew for another tenant",
			when: with(renew(1), func(b *command.CertificateRenew) { b.Tenant = "beta" }), wantErr: fleet.ErrNotFound,
		},
		{
			name: "renew without ACME", given: []command.Body{policy(fleet.CertificateUploaded)}, when: renew(1),
			wantErr: fleet.ErrConflict, errContains: "--certificate acme",
		},
		{
			name: "renew request does not clear rekey", given: []command.Body{second, rekey}, when: renew(2),
			object: "certificate/a.example.com", tenant: "acme", then: func(t *testing.T, v *state.View) {
				t.Helper()
				if c, _ := v.Certificate("a.example.com"); !v.Epoch("default").NeedsRekey(c.Certificate) {
					t.Error("exposed key no longer needs a rekey")
				}
			},
		},
		{
			name: "revoke waits for replacement", given: []command.Body{second}, when: revoke(2, false),
			object: "certificate/a.example.com", tenant: "acme", then: wantRevocations("", 0),
		},
		{
			name: "replacement queues revocation", given: []command.Body{second, revoke(2, false), third[0]},
			when: third[1], object: "certificate/a.example.com", tenant: "acme",
			then: wantRevocations(fleet.RevocationWaiting, 1),
		},
		{
			name: "revoke immediately", given: []command.Body{second}, when: revoke(2, true),
			object: "certificate/a.example.com", tenant: "acme", then: wantRevocations(fleet.RevocationWaiting, 1),
		},
		{
			name: "replacing exposed key queues revocation", given: append([]command.Body{second, rekey}, third[0]),
			when: third[1], object: "certificate/a.example.com", tenant: "acme",
			then: wantRevocations(fleet.RevocationWaiting, 1),
		},
		{
			name: "ordinary renewal does not revoke", given: []command.Body{second, third[0]}, when: third[1],
			object: "certificate/a.example.com", tenant: "acme", then: wantRevocations("", 0),
		},
		{
			name: "invalid reason", given: []command.Body{second},
			when:    with(revoke(2, true), func(b *command.CertificateRevoke) { b.Reason = "bored" }),
			wantErr: fleet.ErrInvalid, errContains: "key_compromise",
		},
		{
			name: "failed attempt is not audited", given: after,
			when: command.RevocationPut{ID: revoked2, Attempts: 1, NextAttempt: noon, Problem: "away"}, entries: -1,
			then: wantRevocations(fleet.RevocationWaiting, 1),
		},
		{
			name: "successful attempt is audited", given: after,
			when: command.RevocationPut{ID: revoked2, Revoked: true}, object: "certificate/a.example.com",
			tenant: "acme", then: wantRevocations(fleet.RevocationDone, 1),
		},
		{
			name:  "attempt after success",
			given: append(after[:len(after):len(after)], command.RevocationPut{ID: revoked2, Revoked: true}),
			when:  command.RevocationPut{ID: revoked2, Attempts: 1}, wantErr: fleet.ErrConflict,
		},
		{
			name: "delete before expiry", given: after, when: command.RevocationPut{ID: revoked2, Delete: true},
			wantErr: fleet.ErrConflict, errContains: "has not expired",
		},
		{name: "unknown revocation", when: command.RevocationPut{ID: "b/1"}, wantErr: fleet.ErrNotFound},
		{
			name: "revocation survives host deletion", given: after,
			when: command.HostDelete{Name: "a.example.com", Tenant: "acme"}, object: "host/a.example.com",
			tenant: "acme", then: wantRevocations(fleet.RevocationWaiting, 1),
		},
	})
}

func TestRevocation_DeletedAfterExpiry(t *testing.T) {
	w := populated(t).mustApply(t, commitLongLived("oa2", 2), revoke(2, true))
	w.now = noon.Add(91 * 24 * time.Hour)
	w.mustApply(t, command.RevocationPut{ID: revoked2, Delete: true})
	if n := len(w.state.Read().Revocations()); n != 0 {
		t.Errorf("got %d revocations, want 0", n)
	}
}

// certificateAction returns a random upload, removal, renewal or revocation command.
func (d generator) certificateAction() command.Body {
	switch d.IntN(12) {
	case 0:
		b := policy(pick(d, fleet.CertificateACME, fleet.CertificateACME, fleet.CertificateUploaded, fleet.CertificateNone))
		return b
	case 1:
		return upload("acme", 1+d.Uint64N(3), pick(d, "mine", "other"))
	case 2:
		return remove(1 + d.Uint64N(3))
	case 3:
		return renew(1 + d.Uint64N(3))
	case 4, 5, 6, 7:
		return revoke(1+d.Uint64N(3), d.IntN(2) == 0)
	}
	return command.RevocationPut{
		ID: pick(d, "a.example.com/", "a.example.com/", "a.example.com/", "a.example.com/1"), Revoked: d.IntN(3) == 0,
		Attempts: d.IntN(3), Delete: d.IntN(4) == 0,
	}
}

func originCert(h fleet.HostName, t fleet.TenantID, origin string, generation uint64) fleet.OriginCertRecord {
	return fleet.OriginCertRecord{
		OriginCert: fleet.OriginCert{
			Host: h, Tenant: t, Origin: origin, Generation: generation, SPKI: "spki", Chain: "chain",
		}, Key: encryptedSecret(),
	}
}

func TestOriginCerts(t *testing.T) {
	const a, origin, object = "a.example.com", "https://203.0.113.10", "origin_certificate/a.example.com"
	put := func(generation uint64) command.OriginCertPut {
		return command.OriginCertPut{Certificate: originCert(a, "acme", origin, generation)}
	}
	changed := func(change func(*fleet.OriginCertRecord)) command.OriginCertPut {
		return with(put(1), func(b *command.OriginCertPut) { change(&b.Certificate) })
	}
	wantGenerations := func(generations ...uint64) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			got := v.OriginCertsOf(a)
			if len(got) != len(generations) || len(got) > 0 && got[0].Generation != generations[0] {
				t.Errorf("got %+v, want generations %v", got, generations)
			}
		}
	}
	full := []command.Body{
		updateHost(a, "acme", origin),
	}
	for i := range fleet.MaxTenantOriginCertBytes / fleet.MaxOriginChainBytes {
		if i%fleet.MaxOriginsPerHost == 0 {
			name := fleet.HostName("f" + strings.Repeat("x", i/fleet.MaxOriginsPerHost) + ".example.org")
			urls := make([]string, fleet.MaxOriginsPerHost)
			for j := range urls {
				urls[j] = "https://203.0.113.10:" + string(rune('1'+j/10)) + string(rune('0'+j%10))
			}
			full = append(full, with(host(name, "acme", "lf"+strings.Repeat("x", i/fleet.MaxOriginsPerHost)),
				func(b *command.HostPut) { b.Spec = spec(urls...) }))
		}
		c := originCert(full[len(full)-1-i%fleet.MaxOriginsPerHost].(command.HostPut).Name,
			"acme", "https://203.0.113.10:"+string(rune('1'+i%fleet.MaxOriginsPerHost/10))+
				string(rune('0'+i%fleet.MaxOriginsPerHost%10)), 1)
		c.Chain = strings.Repeat("c", fleet.MaxOriginChainBytes)
		full = append(full, command.OriginCertPut{Certificate: c})
	}
	runCases(t, []testCase{
		{name: "create", when: put(1), object: object, tenant: "acme", then: wantGenerations(1)},
		{
			name: "replace", given: []command.Body{put(1)}, when: put(2), object: object, tenant: "acme",
			then: wantGenerations(2),
		},
		{
			name: "stale generation", given: []command.Body{put(1)}, when: put(1), wantErr: fleet.ErrChanged,
			errContains: "generation 1",
		},
		{
			name:    "unknown origin",
			when:    changed(func(c *fleet.OriginCertRecord) { c.Origin = "https://203.0.113.99" }),
			wantErr: fleet.ErrNotFound, errContains: "has no origin",
		},
		{
			name: "origin without TLS", given: []command.Body{updateHost(a, "acme", "http://203.0.113.10")},
			when:    changed(func(c *fleet.OriginCertRecord) { c.Origin = "http://203.0.113.10" }),
			wantErr: fleet.ErrInvalid, errContains: "use https",
		},
		{
			name: "Consul origin", given: []command.Body{consulHost("consul://web")},
			when: changed(func(c *fleet.OriginCertRecord) { c.Origin = "consul://web" }), object: object,
			tenant: "acme", then: wantGenerations(1),
		},
		{
			name: "another tenant's host", when: changed(func(c *fleet.OriginCertRecord) { c.Tenant = "beta" }),
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "unknown host", when: changed(func(c *fleet.OriginCertRecord) { c.Host = "none.example.com" }),
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "chain too long",
			when: changed(func(c *fleet.OriginCertRecord) {
				c.Chain = strings.Repeat("c", fleet.MaxOriginChainBytes+1)
			}), wantErr: fleet.ErrTooLarge,
		},
		{
			name: "key too long",
			when: changed(func(c *fleet.OriginCertRecord) {
				c.Key.Ciphertext = make([]byte, fleet.MaxOriginKeyBytes+1)
			}), wantErr: fleet.ErrTooLarge,
		},
		{
			name: "missing key", when: changed(func(c *fleet.OriginCertRecord) { c.Key.Ciphertext = nil }),
			wantErr: fleet.ErrTooLarge,
		},
		{name: "tenant limit", given: full, when: put(1), wantErr: fleet.ErrTooLarge, errContains: "limit is"},
		{
			name: "delete", given: []command.Body{put(1)},
			when: command.OriginCertDelete{Host: a, Tenant: "acme", Origin: origin}, object: object, tenant: "acme",
			then: wantGenerations(),
		},
		{
			name: "delete by another tenant", given: []command.Body{put(1)},
			when: command.OriginCertDelete{Host: a, Tenant: "beta", Origin: origin}, wantErr: fleet.ErrNotFound,
		},
		{
			name: "delete missing certificate", when: command.OriginCertDelete{Host: a, Tenant: "acme", Origin: origin},
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "kept with its origin", given: []command.Body{put(1)},
			when: updateHost(a, "acme", origin, "https://203.0.113.11"), object: "host/" + a, tenant: "acme",
			then: wantGenerations(1),
		},
		{
			name: "deleted with its origin", given: []command.Body{put(1)},
			when: updateHost(a, "acme", "https://203.0.113.11"), object: "host/" + a, tenant: "acme", then: wantGenerations(),
		},
		{
			name: "deleted with its host", given: []command.Body{put(1)},
			when: command.HostDelete{Name: a, Tenant: "acme"}, object: "host/" + a, tenant: "acme", then: wantGenerations(),
		},
	})
}
