package dns

import (
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

// Key is a TSIG key (RFC 8945). It formats as its name so that the secret is never logged.
type Key struct {
	// Name and Algorithm are in canonical form: lowercase and fully qualified.
	Name, Algorithm string
	secret          string
}

// String returns the key's name.
func (k Key) String() string { return k.Name }

// GoString returns the key's name.
func (k Key) GoString() string { return k.Name }

// secrets returns the key in the form that miekg/dns expects.
func (k Key) secrets() map[string]string { return map[string]string{k.Name: k.secret} }

// maxKeyFile is the maximum key file size and minSecret the minimum secret size, in bytes.
const (
	maxKeyFile = 4 << 10
	minSecret  = 16
)

// algorithms are the supported algorithms. MD5 and SHA-1 are excluded.
var algorithms = map[string]string{
	"hmac-sha224": dns.HmacSHA224, "hmac-sha256": dns.HmacSHA256, "hmac-sha384": dns.HmacSHA384,
	"hmac-sha512": dns.HmacSHA512,
}

// ReadKey reads a key file in tsig-keygen format. The file must not be accessible to other users.
func ReadKey(path string) (Key, error) {
	f, err := os.Open(path)
	if err != nil {
		return Key{}, fmt.Errorf("read TSIG key: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only file
	st, err := f.Stat()
	if err != nil {
		return Key{}, fmt.Errorf("read TSIG key: %w", err)
	}
	if st.Mode().Perm()&0o007 != 0 {
		return Key{}, fleet.Invalid("tsig_key_file", "%s is accessible to all users: run chmod o= %[1]s", path)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxKeyFile+1))
	if err != nil {
		return Key{}, fmt.Errorf("read TSIG key %s: %w", path, err)
	}
	k, err := ParseKey(b)
	if err != nil {
		return Key{}, fmt.Errorf("%s: %w", path, err)
	}
	return k, nil
}

// ParseKey parses a key in tsig-keygen format: key "name" { algorithm hmac-sha256; secret "base64"; };. Errors never
// include the input.
func ParseKey(b []byte) (Key, error) {
	bad := func(problem string) (Key, error) {
		return Key{}, fleet.Invalid("tsig_key_file", "%s: create a key with tsig-keygen -a hmac-sha256 NAME", problem)
	}
	if len(b) > maxKeyFile {
		return bad(fmt.Sprintf("the file exceeds %d bytes", maxKeyFile))
	}
	words := tokenize(string(b))
	if len(words) < 4 || words[0] != "key" || words[2] != "{" {
		return bad("the file does not begin with: key NAME {")
	}
	k := Key{Name: dns.CanonicalName(words[1])}
	if _, ok := dns.IsDomainName(k.Name); !ok || k.Name == "." {
		return bad("the key name is not a valid DNS name")
	}
	rest := words[3:]
	for len(rest) >= 3 && rest[2] == ";" && rest[0] != "}" {
		switch rest[0] {
		case "algorithm":
			k.Algorithm = algorithms[strings.ToLower(rest[1])]
		case "secret":
			k.secret = rest[1]
		default:
			return bad("the key has fields other than algorithm and secret")
		}
		rest = rest[3:]
	}
	if len(rest) == 0 || rest[0] != "}" || len(rest) > 2 || len(rest) == 2 && rest[1] != ";" {
		return bad("the file must contain exactly one complete key")
	}
	if k.Algorithm == "" {
		return bad("the algorithm must be hmac-sha224, hmac-sha256, hmac-sha384 or hmac-sha512")
	}
	if raw, err := base64.StdEncoding.DecodeString(k.secret); err != nil || len(raw) < minSecret {
		return bad(fmt.Sprintf("the secret must be at least %d bytes, encoded in base64", minSecret))
	}
	return k, nil
}

// tokenize splits a key file into words, braces and semicolons, dropping quotes and comments.
func tokenize(text string) []string {
	var words []string
	for line := range strings.Lines(text) {
		if i := strings.Index(line, "#"); i >= 0 {
			line = line[:i]
		}
		// only at the start of a line, because base64 contains slashes
		if i := strings.Index(line, "//"); i >= 0 && strings.TrimSpace(line[:i]) == "" {
			line = line[:i]
		}
		line = strings.NewReplacer("{", " { ", "}", " } ", ";", " ; ", `"`, " ").Replace(line)
		words = append(words, strings.Fields(line)...)
	}
	return words
}
