// Package sni implements the node's certificate table, which maps the server name (SNI) of a TLS handshake to a
// certificate.
//
// The table is an index behind an atomic pointer. Lookups take no locks, do not allocate and never wait for a
// concurrent replacement. The package does not load, verify or decrypt certificates and never contacts the control
// plane. A name that is not in the table is not served, and looking it up has no side effects.
//
// Each name takes 48 bytes in addition to the name and the certificate, and twice that while the table is being
// replaced.
package sni

import (
	"crypto/tls"
	"strings"
	"sync/atomic"

	"github.com/edgefleet/edgefleet/fleet"
)

// Entry is a name and the certificate to serve for it.
type Entry struct {
	// Name is an exact hostname or a wildcard. *.example.com matches names with exactly one more label than
	// example.com. An exact name takes precedence over a wildcard.
	Name fleet.HostName
	// Certificate is shared by all handshakes and must not be modified after Replace.
	Certificate *tls.Certificate
}

// Table maps hostnames to certificates. The zero value is an empty table. Lookups may run concurrently with updates.
type Table struct {
	index atomic.Pointer[index]
}

// Replace replaces the contents of the table. Handshakes in progress are unaffected. If a name is repeated, the last
// entry wins. Entries without a certificate are skipped.
func (t *Table) Replace(entries []Entry) {
	t.index.Store(newIndex(entries))
}

// Renew replaces the certificates of existing names in time proportional to len(entries). If a name is not in the table
// or an entry has no certificate, Renew changes nothing and returns false. The caller must then use Replace. Calls to
// Replace and Renew must be serialized.
func (t *Table) Renew(entries []Entry) bool {
	i := t.index.Load()
	if i == nil {
		return len(entries) == 0
	}
	slots := make([]*slot, len(entries))
	for n, e := range entries {
		if slots[n] = i.findSlot(i.key(e.Name)); slots[n] == nil || e.Certificate == nil {
			return false
		}
	}
	for n, e := range entries {
		slots[n].certificate.Store(e.Certificate)
	}
	return true
}

// Len returns the number of names in the table.
func (t *Table) Len() int {
	i := t.index.Load()
	if i == nil {
		return 0
	}
	return i.names
}

// Lookup returns the certificate for name. It ignores case and a trailing dot.
func (t *Table) Lookup(name string) (*tls.Certificate, bool) {
	i := t.index.Load()
	if i == nil {
		return nil, false
	}
	name = canonical(name)
	label, parent, found := strings.Cut(name, ".")
	if !found || label == "" || label == "*" {
		c := i.find(i.exactHash(name), name)
		return c, c != nil
	}
	// Load the wildcard's home slot before searching for the exact name, so the two cache misses overlap.
	wild := i.wildcardHash(parent)
	first := i.slots[i.home(wild)].hash
	if c := i.find(i.exactHash(name), name); c != nil {
		return c, true
	}
	if first > wild {
		return nil, false
	}
	c := i.find(wild, parent)
	return c, c != nil
}

// GetCertificate implements tls.Config.GetCertificate. For an unknown or empty name it returns nil, nil. crypto/tls
// then falls back to Config.Certificates, which must be empty, and sends the unrecognized_name alert (RFC 6066 section
// 3). Returning an error would send internal_error, which invites the client to retry. To count rejected names, wrap
// this method and count nil certificates.
func (t *Table) GetCertificate(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c, _ := t.Lookup(h.ServerName)
	return c, nil
}

// canonical converts name to the form of fleet.HostName and does not allocate if it is already in that form. Non-ASCII
// letters are left unchanged, because some of them lowercase to ASCII.
func canonical(name string) string {
	name = strings.TrimSuffix(name, ".")
	for i := range len(name) {
		if 'A' <= name[i] && name[i] <= 'Z' {
			return strings.Map(func(r rune) rune {
				if 'A' <= r && r <= 'Z' {
					return r + ('a' - 'A')
				}
				return r
			}, name)
		}
	}
	return name
}
