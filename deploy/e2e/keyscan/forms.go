package keyscan

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"strconv"
	"strings"
)

// form is one serialization of a value.
type form struct {
	name  string
	bytes []byte
}

// Key returns the secrets of a private key: its secret scalar, its DER encodings and, for RSA, both primes.
func Key(class, name string, key crypto.PrivateKey) ([]Secret, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", class, name, err)
	}
	out := []Secret{{class, name, der}, {class, name, []byte(scalar(key))}}
	switch k := key.(type) {
	case *ecdsa.PrivateKey:
		if der, err = x509.MarshalECPrivateKey(k); err != nil {
			return nil, fmt.Errorf("%s %s: %w", class, name, err)
		}
		out = append(out, Secret{class, name, der})
	case *rsa.PrivateKey:
		out = append(out, Secret{class, name, x509.MarshalPKCS1PrivateKey(k)}, Secret{class, name, k.Primes[0].Bytes()},
			Secret{class, name, k.Primes[1].Bytes()})
	}
	return out, nil
}

// DER is like Key for a key in PKCS #8, SEC 1 or PKCS #1 format.
func DER(class, name string, der []byte) ([]Secret, error) {
	key := parseKey(der)
	if key == nil {
		return nil, fmt.Errorf("%s %s: %d bytes are not a private key", class, name, len(der))
	}
	return Key(class, name, key)
}

// PEM is like Key for every private key in text. It returns an error if there is none.
func PEM(class, name string, text []byte) (out []Secret, err error) {
	for {
		var b *pem.Block
		if b, text = pem.Decode(text); b == nil {
			break
		}
		if key := parseKey(b.Bytes); key != nil {
			secrets, err := Key(class, name, key)
			if err != nil {
				return nil, err
			}
			out = append(out, secrets...)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%s %s: no private key in PEM", class, name)
	}
	return out, nil
}

// parseKey parses a DER private key. It returns nil if b is not a private key.
func parseKey(b []byte) crypto.PrivateKey {
	if k, err := x509.ParsePKCS8PrivateKey(b); err == nil {
		return k
	}
	if k, err := x509.ParseECPrivateKey(b); err == nil {
		return k
	}
	if k, err := x509.ParsePKCS1PrivateKey(b); err == nil {
		return k
	}
	return nil
}

// scalar returns the secret scalar, seed or exponent of a private key.
func scalar(key crypto.PrivateKey) string {
	switch k := key.(type) {
	case *ecdsa.PrivateKey:
		b, err := k.Bytes()
		if err != nil {
			return ""
		}
		return string(b)
	case ed25519.PrivateKey:
		return string(k.Seed())
	case *rsa.PrivateKey:
		return string(k.D.Bytes())
	case interface{ Bytes() []byte }: // ECDH
		return string(k.Bytes())
	}
	return ""
}

// encodings returns value and, if it is a DER key, its PEM encodings.
func encodings(value []byte) []form {
	out := []form{{"", value}}
	if parseKey(value) != nil {
		for _, label := range []string{"PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"} {
			out = append(out, form{label + " in PEM", pem.EncodeToMemory(&pem.Block{Type: label, Bytes: value})})
		}
	}
	return out
}

// forms returns the binary and textual serializations of value.
func forms(value []byte) []form {
	lower := hex.EncodeToString(value)
	out := []form{{"raw", value}, {"hex", []byte(lower)}, {"hex", []byte(strings.ToUpper(lower))}}
	colons := strings.ReplaceAll(fmt.Sprintf("% x", value), " ", ":")
	out = append(out, form{"hex with colons", []byte(colons)}, form{"hex with colons", []byte(strings.ToUpper(colons))})
	decimal := strings.Trim(fmt.Sprintf("%d", value), "[]")
	out = append(out, form{"decimal bytes", []byte(decimal)},
		form{"decimal bytes", []byte(strings.ReplaceAll(decimal, " ", ","))},
		form{"decimal bytes", []byte(strings.ReplaceAll(decimal, " ", ", "))})
	if quoted := strconv.Quote(string(value)); len(quoted) > len(value)+2 {
		out = append(out, form{"quoted", []byte(quoted[1 : len(quoted)-1])})
	}
	for pad := range 3 {
		out = append(out, form{"base64", aligned(base64.StdEncoding, value, pad)},
			form{"base64url", aligned(base64.URLEncoding, value, pad)})
	}
	return out
}

// aligned returns the base64 encoding of value at offset pad, without the characters that depend on adjacent bytes.
func aligned(e *base64.Encoding, value []byte, pad int) []byte {
	text := e.EncodeToString(append(bytes.Repeat([]byte{0}, pad), value...))
	skip := []int{0, 2, 3}[pad]
	end := len(text)
	if rest := (pad + len(value)) % 3; rest != 0 {
		end -= 4 - rest // drop the padding and the character shared with the next byte
	}
	return []byte(text[skip:end])
}
