// Package iplist looks up client addresses in a tenant's IP lists, and encodes the lists for distribution.
//
// A tenant has individual entries, each with its own expiry, and feeds, which are large lists imported as a whole. Both
// are distributed as content-defined chunks, so changing one address transfers one chunk. Nodes build a [Table] from
// the chunks. A Table is immutable and needs no lock. The caller supplies the time for expiry.
//
// For an address on several lists, allow takes precedence over deny, and deny over gray, regardless of prefix length. A
// feed or trigger therefore never blocks an allowlisted address.
package iplist

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gaissmai/bart"

	"github.com/edgefleet/edgefleet/fleet"
)

// Place is the geolocation data of an address. Unknown fields are empty.
type Place struct {
	// Country is the two-letter ISO 3166 country code.
	Country string `json:"country,omitempty"`
	// ASN is the autonomous system number.
	ASN uint32 `json:"asn,omitempty"`
	// Datacenter is true if the address belongs to a hosting provider.
	Datacenter bool `json:"datacenter,omitempty"`
}

// targets returns the list targets that cover the place.
func (p Place) targets() []string {
	var list []string
	if p.Country != "" {
		list = append(list, fleet.TargetCountry+p.Country)
	}
	if p.ASN != 0 {
		list = append(list, fleet.TargetASN+strconv.FormatUint(uint64(p.ASN), 10))
	}
	if p.Datacenter {
		list = append(list, fleet.TargetDatacenter)
	}
	return list
}

// Covers reports whether target covers the address a, located at place.
func Covers(target string, a netip.Addr, place Place) bool {
	if strings.Contains(target, "country:") || strings.HasPrefix(target, fleet.TargetASN) ||
		target == fleet.TargetDatacenter {
		return slices.Contains(place.targets(), target)
	}
	p, err := fleet.ParseListPrefix(target)
	return err == nil && p.Contains(a.Unmap())
}

// expiries holds an address's expiry on each of fleet.IPLists, in Unix seconds. The value 0 means that the address is
// not listed. The constant forever means that the listing never expires.
type expiries [3]uint32

const forever = math.MaxUint32

func newExpiries(list fleet.IPList, until int64) expiries {
	var e expiries
	switch i := slices.Index(fleet.IPLists, list); {
	case until <= 0 || until >= forever:
		e[i] = forever
	default:
		e[i] = uint32(until)
	}
	return e
}

func (e expiries) merge(o expiries) expiries {
	for i := range e {
		e[i] = max(e[i], o[i])
	}
	return e
}

// layer finds the expiries of an address in one lookup. Each prefix includes the expiries of its enclosing prefixes.
type layer struct {
	v4 ranges
	v6 bart.Fast[uint32]
	// values holds the distinct expiries that v4 and v6 refer to by index. The first entry means not listed.
	values []expiries
}

type listedPrefix struct {
	prefix   netip.Prefix
	expiries expiries
	// value is the index of expiries in layer.values.
	value uint32
}

func newLayer(all []listedPrefix) *layer {
	if len(all) == 0 {
		return nil
	}
	// Enclosing prefixes sort first.
	slices.SortFunc(all, func(a, b listedPrefix) int { return a.prefix.Compare(b.prefix) })
	l := &layer{values: make([]expiries, 1)}
	index := map[expiries]uint32{}
	var enclosing []listedPrefix
	for _, p := range all {
		for len(enclosing) > 0 && !enclosing[len(enclosing)-1].prefix.Contains(p.prefix.Addr()) {
			enclosing = l.pop(enclosing)
		}
		if len(enclosing) > 0 {
			p.expiries = p.expiries.merge(enclosing[len(enclosing)-1].expiries)
		}
		value, known := index[p.expiries]
		if !known {
			value = uint32(len(l.values))
			index[p.expiries] = value
			l.values = append(l.values, p.expiries)
		}
		p.value = value
		enclosing = append(enclosing, p)
		if a := p.prefix.Addr(); a.Is4() {
			b := a.As4()
			l.v4.setFrom(binary.BigEndian.Uint32(b[:]), value)
		} else {
			l.v6.Insert(p.prefix, value)
		}
	}
	for len(enclosing) > 0 {
		enclosing = l.pop(enclosing)
	}
	l.v4.buildIndex()
	return l
}

// pop removes the last prefix from enclosing. The addresses after it revert to the value of its parent.
func (l *layer) pop(enclosing []listedPrefix) []listedPrefix {
	last := enclosing[len(enclosing)-1]
	enclosing = enclosing[:len(enclosing)-1]
	if !last.prefix.Addr().Is4() {
		return enclosing
	}
	value := uint32(0)
	if len(enclosing) > 0 {
		value = enclosing[len(enclosing)-1].value
	}
	if next, more := nextAddr(last.prefix); more {
		l.v4.setFrom(next, value)
	}
	return enclosing
}

func (l *layer) find(a netip.Addr) expiries {
	switch {
	case l == nil || !a.IsValid():
		return expiries{}
	case a.Is4():
		return l.values[l.v4.find(a)]
	}
	value, _ := l.v6.Lookup(a) // 0 if there is no match
	return l.values[value]
}

// Table holds the IP lists of one tenant. A nil Table is empty.
type Table struct {
	entries, feeds *layer
	// chunks identifies the data from which feeds was built.
	chunks []fleet.BundleFeed
	// places holds the country, ASN and datacenter entries.
	places map[string]expiries
}

// Load builds the table of a bundle, retrieving chunks with fetch. It reuses the feeds of previous if they are
// unchanged. previous may be nil.
func Load(b fleet.ListsBundle, previous *Table, fetch func(fleet.Digest) ([]byte, error)) (*Table, error) {
	t := &Table{places: map[string]expiries{}, chunks: b.Feeds}
	var err error
	if t.entries, err = t.loadEntries(b, fetch); err != nil {
		return nil, err
	}
	if previous != nil && slices.EqualFunc(b.Feeds, previous.chunks, sameFeed) {
		t.feeds = previous.feeds
		return t, nil
	}
	t.feeds, err = loadFeeds(b.Feeds, fetch)
	return t, err
}

func sameFeed(a, b fleet.BundleFeed) bool {
	return a.List == b.List && a.Until == b.Until && slices.Equal(a.Chunks, b.Chunks)
}

func (t *Table) loadEntries(b fleet.ListsBundle, fetch func(fleet.Digest) ([]byte, error)) (*layer, error) {
	var all []listedPrefix
	n := 0
	for _, d := range b.Entries {
		chunk, err := fetch(d)
		if err != nil {
			return nil, err
		}
		entries, err := decodeEntries(chunk)
		if err != nil {
			return nil, err
		}
		if n += len(entries); n > fleet.MaxListEntries {
			return nil, fleet.NewError(fleet.ErrTooLarge, "entries", "the lists have over %d entries", fleet.MaxListEntries)
		}
		for _, e := range entries {
			target, err := fleet.ParseListTarget(e.Target)
			if err != nil {
				return nil, err
			}
			if p, err := fleet.ParseListPrefix(target); err == nil {
				all = append(all, listedPrefix{prefix: p, expiries: newExpiries(e.List, e.Until)})
				continue
			}
			t.places[target] = t.places[target].merge(newExpiries(e.List, e.Until))
		}
	}
	return newLayer(all), nil
}

func loadFeeds(feeds []fleet.BundleFeed, fetch func(fleet.Digest) ([]byte, error)) (*layer, error) {
	if len(feeds) > fleet.MaxFeeds {
		return nil, fleet.NewError(fleet.ErrTooLarge, "feeds", "%d feeds; the limit is %d", len(feeds), fleet.MaxFeeds)
	}
	var all []listedPrefix
	var prefixes []netip.Prefix
	for _, f := range feeds {
		if err := f.List.Validate(); err != nil {
			return nil, err
		}
		expiries := newExpiries(f.List, f.Until)
		for _, d := range f.Chunks {
			chunk, err := fetch(d)
			if err != nil {
				return nil, err
			}
			if prefixes, err = AppendPrefixes(prefixes[:0], chunk); err != nil {
				return nil, err
			}
			if len(all)+len(prefixes) > fleet.MaxFeedPrefixes {
				return nil, fleet.NewError(fleet.ErrTooLarge, "feeds", "the feeds have over %d prefixes",
					fleet.MaxFeedPrefixes)
			}
			for _, p := range prefixes {
				all = append(all, listedPrefix{prefix: p, expiries: expiries})
			}
		}
	}
	return newLayer(all), nil
}

// List returns the list that a is on at now, or "". It calls geolocate only if the lists have place entries.
func (t *Table) List(a netip.Addr, geolocate func(netip.Addr) Place, now time.Time) fleet.IPList {
	if t == nil {
		return ""
	}
	a = a.Unmap()
	e := t.entries.find(a).merge(t.feeds.find(a))
	if len(t.places) > 0 && geolocate != nil {
		for _, target := range geolocate(a).targets() {
			e = e.merge(t.places[target])
		}
	}
	at := now.Unix()
	for i, list := range fleet.IPLists {
		if e[i] == forever || int64(e[i]) > at {
			return list
		}
	}
	return ""
}

// Places counts the entries that name countries, autonomous systems or datacenters.
func (t *Table) Places() int {
	if t == nil {
		return 0
	}
	return len(t.places)
}
