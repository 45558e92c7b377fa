package state

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const indexExpiry = "end"

// expiryIndex orders certificates by expiry and then by host.
type expiryIndex struct{}

func expiryKey(expiry time.Time, host string) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(max(0, expiry.Unix()))), host...)
}

// FromObject implements memdb.SingleIndexer.
func (expiryIndex) FromObject(raw any) (bool, []byte, error) {
	c, ok := raw.(*fleet.CertificateRecord)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a certificate", raw)
	}
	return true, expiryKey(c.NotAfter, string(c.Host)), nil
}

// FromArgs implements memdb.Indexer.
func (expiryIndex) FromArgs(args ...any) ([]byte, error) {
	if len(args) == 2 {
		expiry, ok := args[0].(time.Time)
		host, hasHost := args[1].(string)
		if ok && hasHost {
			return expiryKey(expiry, host), nil
		}
	}
	return nil, fmt.Errorf("want a time and a name, got %v", args)
}

// CertificatesByExpiry lists up to limit certificates in order of expiry. The page starts after the cursor (after,
// host), which has a resolution of one second. Certificates that expire at or after until are excluded unless until is
// zero. The empty tenant selects all tenants.
func (v *View) CertificatesByExpiry(
	tenant fleet.TenantID, after time.Time, host fleet.HostName, until time.Time, limit int,
) []fleet.Certificate {
	var out []fleet.Certificate
	for c := range rows[fleet.CertificateRecord](v.txn.LowerBound(string(Certificates), indexExpiry, after, string(host))) {
		if c.Host == host && c.NotAfter.Unix() == after.Unix() || tenant != "" && c.Tenant != tenant {
			continue
		}
		if len(out) == limit || !until.IsZero() && !c.NotAfter.Before(until) {
			break
		}
		out = append(out, c.Certificate)
	}
	return out
}

// CA returns the status of the CA with the given directory URL. An unknown CA has the zero status.
func (v *View) CA(directory string) fleet.CAState {
	a, _ := get[fleet.CAState](v, CAs, indexID, directory)
	a.Directory = directory
	return a
}

// CAs lists the CAs that have been contacted.
func (v *View) CAs() []fleet.CAState { return list[fleet.CAState](v, CAs, indexID) }

// PutCA stores the status of a CA.
func (t *Tx) PutCA(a fleet.CAState) { put(t, CAs, a) }

// Revocation returns a revocation.
func (v *View) Revocation(id string) (fleet.RevocationRecord, bool) {
	return get[fleet.RevocationRecord](v, Revocations, indexID, id)
}

// Revocations lists the revocations.
func (v *View) Revocations() []fleet.RevocationRecord {
	return list[fleet.RevocationRecord](v, Revocations, indexID)
}

// RevocationsOf lists a host's revocations.
func (v *View) RevocationsOf(h fleet.HostName) []fleet.RevocationRecord {
	return list[fleet.RevocationRecord](v, Revocations, indexHost, string(h))
}

// PutRevocation stores a revocation.
func (t *Tx) PutRevocation(r fleet.RevocationRecord) { put(t, Revocations, r) }

// DeleteRevocation removes a revocation.
func (t *Tx) DeleteRevocation(id string) { del(t, Revocations, indexID, id) }

// DeleteCertificate deletes a host's certificate and its key.
func (t *Tx) DeleteCertificate(h fleet.HostName) {
	t.touch(h)
	del(t, Certificates, indexID, string(h))
}

// OriginCert returns the client certificate for an origin of a host.
func (v *View) OriginCert(h fleet.HostName, origin string) (fleet.OriginCertRecord, bool) {
	return get[fleet.OriginCertRecord](v, OriginCerts, indexID, string(h), origin)
}

// OriginCertsOf lists the client certificates for the origins of a host.
func (v *View) OriginCertsOf(h fleet.HostName) []fleet.OriginCertRecord {
	return list[fleet.OriginCertRecord](v, OriginCerts, indexHost, string(h))
}

// OriginCertsOfTenant lists the origin client certificates of a tenant.
func (v *View) OriginCertsOfTenant(t fleet.TenantID) []fleet.OriginCertRecord {
	return list[fleet.OriginCertRecord](v, OriginCerts, indexTenant, string(t))
}

// PutOriginCert stores an origin client certificate.
func (t *Tx) PutOriginCert(c fleet.OriginCertRecord) { put(t, OriginCerts, c) }

// DeleteOriginCert deletes an origin client certificate.
func (t *Tx) DeleteOriginCert(h fleet.HostName, origin string) {
	del(t, OriginCerts, indexID, string(h), origin)
}

// StorageLock returns a lock, even if its lease has expired.
func (v *View) StorageLock(name string) (fleet.StorageLock, bool) {
	return get[fleet.StorageLock](v, StorageLocks, indexID, name)
}

// StorageLocks lists the locks.
func (v *View) StorageLocks() []fleet.StorageLock {
	return list[fleet.StorageLock](v, StorageLocks, indexID)
}

// PutStorageLock stores a lock.
func (t *Tx) PutStorageLock(l fleet.StorageLock) { put(t, StorageLocks, l) }

// DeleteStorageLock removes a lock.
func (t *Tx) DeleteStorageLock(name string) { del(t, StorageLocks, indexID, name) }
