package state

import "github.com/edgefleet/edgefleet/fleet"

// Revocations holds pending and completed revocations until the certificates expire.
const Revocations Table = "revocations"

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
