// Package geo looks up the location of IP addresses in MMDB databases that the operator supplies.
//
// It does not download databases. Without them, IP list entries that name countries, autonomous systems or datacenters
// never match.
package geo

import (
	"net/netip"
	"os"

	"github.com/oschwald/maxminddb-golang/v2"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

// Databases is a set of open databases. It is safe for concurrent use.
type Databases struct{ readers []*maxminddb.Reader }

// Open opens country, city, ASN and anonymous IP databases, in any order.
func Open(files []string) (*Databases, error) {
	d := &Databases{}
	for _, file := range files {
		b, err := os.ReadFile(file) // not mmap, because overwriting a mapped file would crash the process
		var r *maxminddb.Reader
		if err == nil {
			r, err = maxminddb.OpenBytes(b)
		}
		if err != nil {
			_ = d.Close()
			return nil, fleet.Invalid("geo_files", "%s is not an MMDB database: %v", file, err)
		}
		d.readers = append(d.readers, r)
	}
	return d, nil
}

// record contains the fields used from MaxMind-compatible databases.
type record struct {
	Country struct {
		Code string `maxminddb:"iso_code"`
	} `maxminddb:"country"`
	ASN     uint32 `maxminddb:"autonomous_system_number"`
	Hosting bool   `maxminddb:"is_hosting_provider"`
}

// Place returns the merged results of all databases for a. Failed lookups are ignored.
func (d *Databases) Place(a netip.Addr) iplist.Place {
	var p iplist.Place
	for _, reader := range d.readers {
		var r record
		if reader.Lookup(a).Decode(&r) != nil {
			continue
		}
		if r.Country.Code != "" {
			p.Country = r.Country.Code
		}
		if r.ASN != 0 {
			p.ASN = r.ASN
		}
		p.Datacenter = p.Datacenter || r.Hosting
	}
	return p
}

// Close closes the databases.
func (d *Databases) Close() error {
	var first error
	for _, r := range d.readers {
		if err := r.Close(); first == nil {
			first = err
		}
	}
	return first
}
