package state

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

const indexExpiry = "end"

func certificatesTable() *memdb.TableSchema {
	return table(Certificates, field("Host"), fieldIndex(indexTenant, "Tenant"), &memdb.IndexSchema{Name: indexExpiry, Unique: true, Indexer: expiryIndex{}})
}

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
func (v *View) CertificatesByExpiry(tenant fleet.TenantID, after time.Time, host fleet.HostName, until time.Time, limit int) []fleet.Certificate {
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
