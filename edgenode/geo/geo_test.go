package geo_test

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/geo"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

// MMDB data types (maxmind.github.io/MaxMind-DB).
const (
	typeString = 2
	typeUint16 = 5
	typeUint32 = 6
	typeMap    = 7
	typeUint64 = 9
	typeArray  = 11
	typeBool   = 14
)

func control(kind, size int) []byte {
	if kind > 7 {
		return []byte{byte(size), byte(kind - 7)}
	}
	return []byte{byte(kind<<5 | size)}
}

// encode encodes v in MMDB format. A []any is a map of alternating keys and values. Strings must be shorter than 29
// bytes.
func encode(v any) []byte {
	switch v := v.(type) {
	case string:
		return append(control(typeString, len(v)), v...)
	case uint16:
		return binary.BigEndian.AppendUint16(control(typeUint16, 2), v)
	case uint32:
		return binary.BigEndian.AppendUint32(control(typeUint32, 4), v)
	case uint64:
		return binary.BigEndian.AppendUint64(control(typeUint64, 8), v)
	case bool:
		return control(typeBool, 1) // true
	case []string:
		return control(typeArray, 0)
	case []any:
		b := control(typeMap, len(v)/2)
		for _, e := range v {
			b = append(b, encode(e)...)
		}
		return b
	}
	panic("unsupported type")
}

// database writes a database that has record for the upper half of the IPv4 space and nothing for the lower half.
func database(t *testing.T, record []any) string {
	t.Helper()
	const nodes = 1
	// a record equal to the node count means no data; larger values point into the data section
	tree := []byte{0, 0, nodes, 0, 0, nodes + 16}
	b := append(append(tree, make([]byte, 16)...), encode(record)...)
	b = append(append(b, "\xab\xcd\xefMaxMind.com"...), encode([]any{
		"binary_format_major_version", uint16(2), "binary_format_minor_version", uint16(0), "build_epoch", uint64(1),
		"database_type", "Test",
		"description",
		[]any{},
		"ip_version", uint16(4), "languages",
		[]string{},
		"node_count", uint32(nodes), "record_size", uint16(24),
	})...)
	file := filepath.Join(t.TempDir(), "test.mmdb")
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestPlace_MergesDatabases(t *testing.T) {
	d, err := geo.Open([]string{
		database(t, []any{"country", []any{"iso_code", "DE"}}),
		database(t, []any{"autonomous_system_number", uint32(64500)}),
		database(t, []any{"is_hosting_provider", true}),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = d.Close() }()
	for a, want := range map[string]iplist.Place{
		"203.0.113.7": {Country: "DE", ASN: 64500, Datacenter: true},
		"10.0.0.1":    {},
		"2001:db8::1": {}, // these databases are IPv4-only
	} {
		if got := d.Place(netip.MustParseAddr(a)); got != want {
			t.Errorf("Place(%s) = %+v, want %+v", a, got, want)
		}
	}
}

func TestOpen_InvalidFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "x.mmdb")
	if err := os.WriteFile(file, []byte("no database"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := geo.Open([]string{file}); !errors.Is(err, fleet.ErrInvalid) {
		t.Error(err)
	}
}
