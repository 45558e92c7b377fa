package state

import (
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Secrets is a set of rows that contain a secret encrypted under a key-encryption key (KEK). It excludes the cluster
// secrets, which are re-encrypted by the command that rotates the KEK.
type Secrets struct {
	Certificates []fleet.CertificateRecord
	Orders       []fleet.OrderRecord
	Entries      []fleet.Entry
	Origins      []fleet.OriginCertRecord
	Integrations []fleet.IntegrationRecord
	// ByKEK counts the rows by KEK name.
	ByKEK map[string]int
}

// Count returns the number of rows.
func (s Secrets) Count() int {
	return len(s.Certificates) + len(s.Orders) + len(s.Entries) + len(s.Origins) + len(s.Integrations)
}

// Keys returns the sorted names of the KEKs in use.
func (s Secrets) Keys() []string { return slices.Sorted(maps.Keys(s.ByKEK)) }

// NotEncryptedWith returns the rows whose secret is encrypted under a KEK other than kek.
func (v *View) NotEncryptedWith(kek string) Secrets {
	s := Secrets{ByKEK: map[string]int{}}
	other := func(key string) bool {
		if key == kek {
			return false
		}
		s.ByKEK[key]++
		return true
	}
	for c := range rows[fleet.CertificateRecord](v.txn.Get(string(Certificates), indexID)) {
		if other(c.Key.Key) {
			s.Certificates = append(s.Certificates, c)
		}
	}
	for o := range rows[fleet.OrderRecord](v.txn.Get(string(Orders), indexID)) {
		if other(o.Key.Key) {
			s.Orders = append(s.Orders, o)
		}
	}
	for e := range rows[fleet.Entry](v.txn.Get(string(Entries), indexID)) {
		var encrypted fleet.Sealed
		// Skip a value that cannot be decoded. The code that reads the entry reports the error.
		if fleet.DecodeStrict(e.Value, &encrypted) == nil && other(encrypted.Key) {
			s.Entries = append(s.Entries, e)
		}
	}
	for o := range rows[fleet.OriginCertRecord](v.txn.Get(string(OriginCerts), indexID)) {
		if other(o.Key.Key) {
			s.Origins = append(s.Origins, o)
		}
	}
	for _, i := range v.AllIntegrations() {
		if other(i.Secret.Key) {
			s.Integrations = append(s.Integrations, i)
		}
	}
	return s
}

// Epoch returns the current key epoch of a group. The first epoch is implicit and never stored.
func (v *View) Epoch(g fleet.GroupName) fleet.GroupEpoch {
	if e, ok := get[fleet.GroupEpoch](v, Epochs, indexID, string(g)); ok {
		return e
	}
	group, _ := v.Group(g)
	return fleet.GroupEpoch{Group: g, Number: 1, Since: group.CreatedAt, Cause: fleet.EpochFirst}
}

// EpochKey returns the epoch value from which a group's keys are derived.
func (v *View) EpochKey(g fleet.GroupName) uint64 {
	c, _ := v.Cluster()
	return v.Epoch(g).Key(c.Incarnation)
}

// PutEpoch stores the key epoch of a group.
func (t *Tx) PutEpoch(e fleet.GroupEpoch) { put(t, Epochs, e) }
