package dns_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestParseKey(t *testing.T) {
	for _, tc := range []struct{ name, text, wantErr string }{
		{"tsig-keygen output", keyText("transfer"), ""},
		{
			"single line with comments",
			"# a key\n// of ours\nkey Transfer. { secret " + secret + "; algorithm HMAC-SHA256; }", "",
		},
		{"empty", "", "does not begin with"},
		{"not a key", "options { directory \"/\"; };", "does not begin with"},
		{"two keys", keyText("transfer") + keyText("b"), "exactly one complete key"},
		{"unknown field", "key k { algorithm hmac-sha256; secret " + secret + "; mode 1; };", "fields other than algorithm"},
		{"MD5", "key k { algorithm hmac-md5; secret " + secret + "; };", "the algorithm must be"},
		{"without an algorithm", "key k { secret " + secret + "; };", "the algorithm must be"},
		{"short secret", "key k { algorithm hmac-sha256; secret c2hvcnQ=; };", "at least 16 bytes"},
		{"invalid secret", "key k { algorithm hmac-sha256; secret !!!!; };", "base64"},
		{"truncated", "key k { algorithm hmac-sha256; secret " + secret, "exactly one complete key"},
		{"oversized", keyText("transfer") + strings.Repeat("#\n", 4000), "exceeds 4096 bytes"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			k, err := dns.ParseKey([]byte(tc.text))
			if tc.wantErr == "" {
				if err != nil || k.Name != "transfer." || k.Algorithm != mdns.HmacSHA256 {
					t.Errorf("%v %v", k, err)
				}
				return
			}
			if !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), tc.wantErr) ||
				strings.Contains(err.Error(), secret) {
				t.Errorf("ParseKey() = %v, want an error containing %q", err, tc.wantErr)
			}
		})
	}
}

func TestReadKey_RejectsWorldReadable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "k")
	if err := os.WriteFile(path, []byte(keyText("transfer")), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := dns.ReadKey(path); !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), "chmod o= "+path) {
		t.Error(err)
	}
	if _, err := dns.ReadKey(path + ".none"); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}

// FuzzParseKey checks that neither errors nor formatted keys can reveal a secret.
func FuzzParseKey(f *testing.F) {
	f.Add([]byte(keyText("transfer")))
	f.Add([]byte("key a{algorithm hmac-sha512;secret " + secret + ";}"))
	f.Add([]byte("key { ; } \"\" # //"))
	f.Fuzz(func(t *testing.T, b []byte) {
		k, err := dns.ParseKey(b)
		if err != nil {
			if k.Name != "" || len(err.Error()) > 300 {
				t.Fatalf("%q %v", k.Name, err)
			}
			return
		}
		if _, ok := mdns.IsDomainName(k.Name); !ok || k.Algorithm == "" {
			t.Fatalf("%q %q", k.Name, k.Algorithm)
		}
		if text := fmt.Sprintf("%v%+v%#v%s", k, k, k, k); strings.ReplaceAll(text, k.Name, "") != "" {
			t.Fatalf("formatted key contains more than its name: %q", text)
		}
	})
}

// BenchmarkAnswers measures unpacking a query, answering it and packing the response.
func BenchmarkAnswers(b *testing.B) {
	src := content()
	for _, q := range []struct {
		name, qname string
		typ         uint16
	}{
		{"address", "abc.edge.example.", mdns.TypeA},
		{"many edges", "many.edge.example.", mdns.TypeA},
		{"absent", "nope.edge.example.", mdns.TypeA},
	} {
		req := question(q.qname, q.typ)
		req.SetEdns0(1232, false)
		wire, err := req.Pack()
		if err != nil {
			b.Fatal(err)
		}
		b.Run(q.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				m := new(mdns.Msg)
				if err := m.Unpack(wire); err != nil {
					b.Fatal(err)
				}
				if _, err := dns.Respond(src, m, true).Pack(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
