// Package keyscan searches files, logs, captured messages and responses for leaked secrets. It is intended for tests
// and reads whole files into memory.
//
// It performs two searches:
//
//   - Known secrets (private keys, symmetric keys and tokens) are matched raw, in hex, in base64 (both alphabets and
//     all three alignments), as decimal bytes and as quoted text. Private keys are also matched in their DER, PEM and
//     JWK encodings.
//   - Anything else that parses as a private key is reported as [Unnamed].
//
// Both searches ignore whitespace and escaped line breaks, and recurse into base64 and gzip, the only compression that
// Edgefleet's files and streams use. The caller supplies the secrets and the allowlist.
package keyscan

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
)

// Secret is a value that must appear only where the allowlist permits its class.
type Secret struct {
	// Class is the kind of secret, and Name distinguishes secrets of one class. Both appear in findings.
	Class, Name string
	// Value is at least MinValue bytes.
	Value []byte
}

// Finding describes an occurrence of a secret. It never contains the secret itself.
type Finding struct {
	// Where is the name passed to Bytes or, for Dir, the file's path relative to the root.
	Where string
	// Class and Name identify the secret. An unknown private key has the class Unnamed.
	Class, Name string
	// Form describes the encoding in which the secret was found.
	Form string
}

func (f Finding) String() string {
	return fmt.Sprintf("%s: %s %s (%s)", f.Where, f.Class, f.Name, f.Form)
}

const (
	// Unnamed is the class of private keys that are not among the known secrets.
	Unnamed = "unnamed private key"
	// MinValue is the minimum size of a secret in bytes. Shorter values would match by chance.
	MinValue = 16
	// maxFile is the maximum file size. A larger file is an error rather than being skipped.
	maxFile = 1 << 30
	// maxUnpacked limits the decompressed size of a gzip stream, and maxDepth the nesting of encodings.
	maxUnpacked, maxDepth = 256 << 20, 3
	// maxZeros is an upper bound on the number of trailing zero bytes in a secret.
	maxZeros = 64
)

// needle is one form of one secret.
type needle struct {
	bytes       []byte
	class, name string
	form        string
}

const (
	prefixLen = 8
	hashBits  = 20
)

// Scanner searches for a fixed set of secrets. It is safe for concurrent use.
type Scanner struct {
	needles []needle
	// filter is a prefilter indexed by the hash of a needle's first eight bytes. starts maps those bytes to needles.
	filter []bool
	starts map[uint64][]int
	// known holds the scalars of the private keys among the secrets.
	known map[string]bool
}

// New returns a Scanner for secrets. It returns an error if a secret has no class or is shorter than MinValue.
func New(secrets []Secret) (*Scanner, error) {
	s := &Scanner{filter: make([]bool, 1<<hashBits), starts: map[uint64][]int{}, known: map[string]bool{}}
	seen := map[string]bool{}
	for _, secret := range secrets {
		if len(secret.Value) < MinValue || secret.Class == "" {
			return nil, fmt.Errorf("secret %s %s has %d bytes: need a class and at least %d bytes", secret.Class,
				secret.Name, len(secret.Value), MinValue)
		}
		for _, e := range encodings(secret.Value) {
			for _, form := range forms(e.bytes) {
				if seen[string(form.bytes)] {
					continue
				}
				seen[string(form.bytes)] = true
				name := form.name
				if e.name != "" {
					name = e.name + ", " + form.name
				}
				s.add(needle{form.bytes, secret.Class, secret.Name, name})
			}
		}
		if key := parseKey(secret.Value); key != nil {
			s.known[scalar(key)] = true
		}
	}
	return s, nil
}

func (s *Scanner) add(n needle) {
	start := binary.LittleEndian.Uint64(n.bytes)
	s.needles = append(s.needles, n)
	s.starts[start] = append(s.starts[start], len(s.needles)-1)
	s.filter[hash(start)] = true
}

func hash(start uint64) uint64 { return start * 0x9e3779b97f4a7c15 >> (64 - hashBits) }

// Dir scans every regular file under root and also returns the number of bytes read. Files deleted during the scan are
// skipped.
func (s *Scanner) Dir(root string) (found []Finding, read int64, err error) {
	err = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		b, err := readFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		name, err := filepath.Rel(root, path)
		read += int64(len(b))
		// Skip the zeros at the end of preallocated log files.
		b = b[:min(len(b), len(bytes.TrimRight(b, "\x00"))+maxZeros)]
		found = append(found, s.Bytes(filepath.ToSlash(name), b)...)
		return err
	})
	if err != nil {
		return found, read, fmt.Errorf("scan %s: %w", root, err)
	}
	return found, read, nil
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err == nil && len(b) > maxFile {
		err = fmt.Errorf("%s exceeds the maximum of %d bytes", path, maxFile)
	}
	return b, err
}

// Bytes scans b and labels the findings with where.
func (s *Scanner) Bytes(where string, b []byte) []Finding {
	set := map[Finding]bool{}
	s.scan(where, b, 0, set)
	out := make([]Finding, 0, len(set))
	for f := range set {
		out = append(out, f)
	}
	slices.SortFunc(out, func(a, b Finding) int { return cmp.Compare(a.String(), b.String()) })
	return out
}

func (s *Scanner) scan(where string, b []byte, depth int, found map[Finding]bool) {
	s.search(where, "", b, found)
	s.findKeys(where, b, found)
	if stripped := stripWhitespace(b); len(stripped) < len(b) {
		s.search(where, "across line breaks", stripped, found)
		s.findTextKeys(where, stripped, found)
	}
	if depth < maxDepth {
		s.scanNested(where, b, depth, found)
	}
}

// scanNested scans the base64 and gzip content embedded in b.
func (s *Scanner) scanNested(where string, b []byte, depth int, found map[Finding]bool) {
	recurse := func(suffix string, b []byte) {
		inner := map[Finding]bool{}
		s.scan(where, b, depth+1, inner)
		for f := range inner {
			f.Form += suffix
			found[f] = true
		}
	}
	stripped := stripWhitespace(b)
	for _, text := range [][]byte{b, stripped} {
		for decoded := range decodings(text) {
			recurse(", in base64", decoded)
		}
		if len(stripped) == len(b) {
			break
		}
	}
	for at := 0; ; at++ {
		i := bytes.Index(b[at:], []byte{0x1f, 0x8b, 8})
		if i < 0 {
			return
		}
		at += i
		packed, err := gzip.NewReader(bytes.NewReader(b[at:]))
		if err != nil {
			continue // the magic bytes occurred by chance
		}
		unpacked, _ := io.ReadAll(io.LimitReader(packed, maxUnpacked)) // scan as much of a truncated stream as possible
		if len(unpacked) > 0 {
			recurse(", in gzip", unpacked)
		}
	}
}

// search matches all needles at every offset of b.
func (s *Scanner) search(where, suffix string, b []byte, found map[Finding]bool) {
	for i := 0; i+prefixLen <= len(b); i++ {
		start := binary.LittleEndian.Uint64(b[i:])
		if !s.filter[hash(start)] {
			continue
		}
		for _, n := range s.starts[start] {
			if n := s.needles[n]; bytes.HasPrefix(b[i:], n.bytes) {
				f := Finding{where, n.class, n.name, n.form}
				if suffix != "" {
					if found[f] {
						continue
					}
					f.Form += ", " + suffix
				}
				found[f] = true
			}
		}
	}
}

// stripWhitespace removes whitespace and escaped line breaks from b, so that wrapped secrets become contiguous.
func stripWhitespace(b []byte) []byte {
	out := make([]byte, 0, len(b))
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '\n', c == '\r', c == ' ', c == '\t':
		case c == '\\' && i+1 < len(b) && (b[i+1] == 'n' || b[i+1] == 'r' || b[i+1] == 't'):
			i++
		default:
			out = append(out, c)
		}
	}
	return out
}

// Allowed is an allowlist entry: a location where secrets of certain classes are expected.
type Allowed struct {
	// Path is a path.Match pattern for Finding.Where.
	Path    string
	Classes []string
	// Reason explains why the secret must be there.
	Reason string
}

// Filter returns the findings that the allowlist does not cover, and the allowlist entries with only those classes that
// matched no finding. Unused entries are reported because they could hide a future leak.
func Filter(found []Finding, allowlist []Allowed) (leaks []Finding, unused []Allowed) {
	used := make([]map[string]bool, len(allowlist))
	for i := range used {
		used[i] = map[string]bool{}
	}
	for _, f := range found {
		allowed := false
		for i, a := range allowlist {
			if ok, err := path.Match(a.Path, f.Where); err == nil && ok && slices.Contains(a.Classes, f.Class) {
				used[i][f.Class], allowed = true, true
			}
		}
		if !allowed {
			leaks = append(leaks, f)
		}
	}
	for i, a := range allowlist {
		stale := slices.DeleteFunc(slices.Clone(a.Classes), func(c string) bool { return used[i][c] })
		if len(stale) > 0 {
			a.Classes = stale
			unused = append(unused, a)
		}
	}
	return leaks, unused
}
