package keyscan

import (
	"bytes"
	"crypto"
	"encoding/base64"
	"encoding/binary"
	"iter"
	"regexp"
	"slices"
)

var (
	pemHeader = []byte("PRIVATE KEY-----")
	// jwkStart is the start of the "d" member of a JWK.
	jwkStart = []byte(`"d`)
	// derPrefixes are the base64 prefixes of DER private keys for P-256, P-384, Ed25519, P-521 and RSA.
	derPrefixes = []string{"MIG", "MHc", "MC4", "MIH", "MII"}
	// jwk matches the "d" member, with or without escaped quotes.
	jwk = regexp.MustCompile(`^"d\\?"\s*:\s*\\?"([A-Za-z0-9_-]{43,700})=*\\?"`)
	// jwkType matches the "kty" member.
	jwkType = regexp.MustCompile(`\\?"kty\\?"\s*:\s*\\?"(?:EC|RSA|OKP)\\?"`)
)

// maxRun is the maximum length of a base64-encoded private key.
const maxRun = 8192

// maxJWKDistance is the maximum distance in bytes between the "d" and "kty" members.
const maxJWKDistance = 2048

// findKeys reports everything in b that parses as a private key.
func (s *Scanner) findKeys(where string, b []byte, found map[Finding]bool) {
	s.findTextKeys(where, b, found)
	for i := 0; i+7 < len(b); i++ {
		if b[i] != 0x30 {
			continue
		}
		if size, ok := keySequenceSize(b[i:]); ok {
			s.report(where, parseKey(b[i:i+size]), "DER", found)
		}
	}
}

// keySequenceSize returns the size of an ASN.1 sequence that starts like a private key: a version followed by an
// algorithm (PKCS #8), a scalar (SEC 1) or a modulus (PKCS #1).
func keySequenceSize(b []byte) (size int, ok bool) {
	head, n := 2, int(b[1])
	switch b[1] {
	case 0x81:
		head, n = 3, int(b[2])
	case 0x82:
		head, n = 4, int(binary.BigEndian.Uint16(b[2:]))
	default:
		if n > 0x7f {
			return 0, false
		}
	}
	if n < 32 || head+n > len(b) || b[head] != 2 || b[head+1] != 1 || b[head+2] > 1 {
		return 0, false
	}
	next := b[head+3]
	return head + n, next == 0x30 || next == 0x04 || next == 0x02
}

// findTextKeys reports private keys in PEM, base64 or JWK form.
func (s *Scanner) findTextKeys(where string, b []byte, found map[Finding]bool) {
	for rest := b; ; {
		i := bytes.Index(rest, pemHeader)
		if i < 0 {
			break
		}
		rest = rest[i+len(pemHeader):]
		end := bytes.Index(rest, []byte("-----"))
		if end < 0 || end > 1<<16 {
			continue
		}
		if der, err := base64.StdEncoding.DecodeString(string(stripWhitespace(rest[:end]))); err == nil && len(der) >= 32 {
			s.report(where, parseKey(der), "PEM", found)
		}
	}
	for at := 0; at+3 < len(b); at++ {
		i := bytes.IndexByte(b[at:], 'M')
		if i < 0 {
			break
		}
		if at += i; at+3 < len(b) && slices.Contains(derPrefixes, string(b[at:at+3])) {
			s.report(where, parseBase64Key(base64Prefix(b[at:])), "DER in base64", found)
		}
	}
	for at := 0; ; at++ {
		i := bytes.Index(b[at:], jwkStart)
		if i < 0 {
			break
		}
		at += i
		m := jwk.FindSubmatch(b[at:min(len(b), at+1024)])
		if m == nil || !jwkType.Match(b[max(0, at-maxJWKDistance):min(len(b), at+maxJWKDistance)]) {
			continue
		}
		if d, err := base64.RawURLEncoding.DecodeString(string(m[1])); err == nil && !s.known[string(d)] {
			found[Finding{where, Unnamed, "", "JWK"}] = true
		}
	}
}

// base64Prefix returns the leading base64 characters of b.
func base64Prefix(b []byte) []byte {
	b = b[:min(len(b), maxRun)]
	if end := slices.IndexFunc(b, func(c byte) bool { return !inAlphabet[c] }); end >= 0 {
		b = b[:end]
	}
	return b
}

// minRun is the base64 length of the shortest secret.
const minRun = MinValue * 4 / 3

// decodings yields each run of base64 characters in b, decoded from its first character.
func decodings(b []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := 0; at < len(b); at++ {
			end := at
			for end < len(b) && inAlphabet[b[end]] {
				end++
			}
			if end-at >= minRun {
				if decoded := decode(b[at:end]); len(decoded) > 0 && !yield(decoded) {
					return
				}
			}
			at = end
		}
	}
}

// inAlphabet marks the characters of both base64 alphabets.
var inAlphabet = func() (in [256]bool) {
	for _, c := range "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/-_" {
		in[c] = true
	}
	return in
}()

// decode decodes as much of a base64 run as possible.
func decode(run []byte) []byte {
	run = bytes.ReplaceAll(bytes.ReplaceAll(run, []byte("-"), []byte("+")), []byte("_"), []byte("/"))
	if len(run)%4 == 1 {
		run = run[:len(run)-1]
	}
	der, err := base64.RawStdEncoding.DecodeString(string(run))
	if err != nil {
		return nil
	}
	return der
}

// parseBase64Key returns the private key at the start of a base64 run, or nil.
func parseBase64Key(run []byte) crypto.PrivateKey {
	der := decode(run)
	if len(der) < 8 {
		return nil
	}
	size, ok := keySequenceSize(der)
	if !ok {
		return nil
	}
	return parseKey(der[:size])
}

// report records a key unless it is a known secret. Known secrets are reported by search.
func (s *Scanner) report(where string, key crypto.PrivateKey, form string, found map[Finding]bool) {
	if key != nil && !s.known[scalar(key)] {
		found[Finding{where, Unnamed, "", form}] = true
	}
}
