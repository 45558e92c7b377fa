// Package snapshot implements the file format of control plane backups: a JSON envelope followed by the compressed
// state.
//
// Files are written and read as streams. Package controlplane/state defines the rows of the content. Secrets in the
// content are encrypted, so a restore requires the cluster's key-encryption key (KEK).
package snapshot

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Format is the version of the file format: one line of JSON for the envelope, followed by the gzip-compressed content.
const Format = 1

const (
	// MaxBytes is the maximum size of a file that a member accepts for a restore.
	MaxBytes = 1 << 30
	// MaxContent is the maximum size of the decompressed content in bytes.
	MaxContent = 8 << 30
	// maxEnvelope is the maximum size of the envelope line in bytes.
	maxEnvelope = 64 << 10
)

// MediaType is the media type of a snapshot file.
const MediaType = "application/vnd.edgefleet.snapshot"

// Envelope is the metadata of a snapshot.
type Envelope struct {
	// Format is the version of the file format.
	Format int `json:"format"`
	// Cluster is the ID of the cluster that the snapshot was taken from.
	Cluster fleet.ClusterID `json:"cluster"`
	// Incarnation is the cluster's incarnation at that time.
	Incarnation uint64 `json:"incarnation"`
	// Index is the last Raft log index that the snapshot includes.
	Index uint64 `json:"index"`
	// Term is the Raft term at that index.
	Term uint64 `json:"term"`
	// Time is when the snapshot was taken. All writes acknowledged before then are included.
	Time time.Time `json:"time"`
	// Member is the member that took the snapshot.
	Member fleet.MemberID `json:"member"`
	// Software is the version that the member ran.
	Software string `json:"software"`
	// Bytes is the size of the uncompressed content.
	Bytes int64 `json:"bytes"`
	// Rows is the number of rows per table.
	Rows map[string]int `json:"rows"`
	// StateHash is the SHA-256 of the content, as shown by 'fleetctl cluster status --hash'.
	StateHash string `json:"state_hash"`
	// SHA256 is the checksum of the envelope, excluding this field and the seal. It covers the content through the
	// state hash.
	SHA256 string `json:"sha256"`
	// Seal is the checksum encrypted with the KEK. It proves that a member of the cluster wrote the file.
	Seal fleet.Sealed `json:"seal"`
}

// Digest computes the expected value of e.SHA256.
func (e Envelope) Digest() string {
	e.SHA256, e.Seal = "", fleet.Sealed{}
	b, err := json.Marshal(e)
	if err != nil {
		panic(fmt.Sprintf("snapshot: encode the envelope: %v", err)) // all fields are encodable
	}
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

// validate checks the format, checksum and limits of e.
func (e Envelope) validate() error {
	switch {
	case e.Format != Format:
		return fleet.NewError(fleet.ErrCorrupt, "snapshot",
			"the snapshot has format %d, but this version supports %d: use the version that wrote it, %.40q", e.Format,
			Format, e.Software)
	case e.SHA256 != e.Digest():
		return fleet.NewError(fleet.ErrCorrupt, "snapshot",
			"the snapshot's envelope is corrupt: its checksum does not match; use another snapshot")
	case e.Bytes < 0 || e.Bytes > MaxContent:
		return fleet.NewError(fleet.ErrTooLarge, "snapshot",
			"the snapshot declares %d bytes of content; the limit is %d", e.Bytes, int64(MaxContent))
	}
	return errors.Join(fleet.ValidateID("cluster", e.Cluster), fleet.ValidateID("member", e.Member))
}

// Write writes a snapshot with the metadata in e and returns the completed envelope. The envelope precedes the content
// and contains its hash, so Write calls content twice: once to hash and once to write. Both calls must produce the same
// bytes. seal encrypts the envelope's checksum.
func Write(
	w io.Writer, e Envelope, seal func(digest string) (fleet.Sealed, error), content func(io.Writer) error,
) (Envelope, error) {
	sum := newHashWriter(io.Discard)
	if err := content(sum); err != nil {
		return e, fmt.Errorf("write snapshot: %w", err)
	}
	e.Format, e.Bytes, e.Rows, e.StateHash = Format, sum.n, sum.rows, sum.digest()
	e.SHA256 = e.Digest()
	var err error
	if e.Seal, err = seal(e.SHA256); err != nil {
		return e, err
	}
	line, err := json.Marshal(e)
	if err != nil {
		return e, fmt.Errorf("write snapshot: %w", err)
	}
	if _, err := w.Write(append(line, '\n')); err != nil {
		return e, fmt.Errorf("write snapshot: %w", err)
	}
	compressed, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
	if err != nil {
		return e, fmt.Errorf("write snapshot: %w", err)
	}
	secondPass := newHashWriter(compressed)
	if err := errors.Join(content(secondPass), compressed.Close()); err != nil {
		return e, fmt.Errorf("write snapshot: %w", err)
	}
	if secondPass.digest() != e.StateHash {
		return e, fleet.NewError(fleet.ErrCorrupt, "snapshot", "the content changed while it was written")
	}
	return e, nil
}

// Open reads the envelope and returns a reader for the content. The content is verified only once the reader returns
// io.EOF. Integrity and size errors wrap fleet.ErrCorrupt and fleet.ErrTooLarge.
func Open(r io.Reader) (Envelope, io.Reader, error) {
	var e Envelope
	in := bufio.NewReaderSize(r, maxEnvelope)
	line, err := in.ReadSlice('\n')
	if err != nil {
		return e, nil, fleet.NewError(fleet.ErrCorrupt, "snapshot",
			"not a snapshot: the envelope is missing; create one with 'fleetctl cluster snapshot save'")
	}
	// Allow unknown fields so that a newer format is reported as such.
	if err := json.Unmarshal(line, &e); err != nil || e.Format == 0 {
		return e, nil, fleet.NewError(fleet.ErrCorrupt, "snapshot",
			"not a snapshot, or its envelope is corrupt: create one with 'fleetctl cluster snapshot save'")
	}
	if err := e.validate(); err != nil {
		return e, nil, err
	}
	compressed, err := gzip.NewReader(in)
	if err != nil {
		return e, nil, corruptError(err)
	}
	sum := newHashWriter(io.Discard)
	return e, &reader{envelope: e, r: compressed, sum: sum}, nil
}

// Verify reads a whole snapshot, verifies its checksums and returns its envelope. It does not check the seal.
func Verify(r io.Reader) (Envelope, error) {
	e, content, err := Open(r)
	if err != nil {
		return e, err
	}
	_, err = io.Copy(io.Discard, content)
	return e, err
}

func corruptError(err error) error {
	return fleet.NewError(fleet.ErrCorrupt, "snapshot",
		"the snapshot is corrupt or truncated (%v): use another snapshot", err)
}

// reader verifies the content against the envelope while it is read.
type reader struct {
	envelope Envelope
	r        io.Reader
	sum      *hashWriter
}

// Read implements io.Reader.
func (r *reader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	if _, sumErr := r.sum.Write(p[:n]); sumErr != nil {
		return 0, sumErr
	}
	if r.sum.n > r.envelope.Bytes {
		return 0, fleet.NewError(fleet.ErrCorrupt, "snapshot",
			"the snapshot contains more than the %d bytes that its envelope declares", r.envelope.Bytes)
	}
	switch {
	case errors.Is(err, io.EOF):
		if r.sum.digest() != r.envelope.StateHash {
			return 0, fleet.NewError(fleet.ErrCorrupt, "snapshot",
				"the snapshot's content does not match the hash in its envelope: use another snapshot")
		}
		return n, io.EOF
	case err != nil:
		return 0, corruptError(err)
	}
	return n, nil
}

// hashWriter hashes the data written to w and counts its bytes and rows.
type hashWriter struct {
	w    io.Writer
	hash hash.Hash
	n    int64
	rows map[string]int
	// start is the beginning of the current line, up to maxRowPrefix bytes.
	start []byte
}

func newHashWriter(w io.Writer) *hashWriter {
	return &hashWriter{w: w, hash: sha256.New(), rows: map[string]int{}}
}

func (s *hashWriter) digest() string { return hex.EncodeToString(s.hash.Sum(nil)) }

// maxRowPrefix is the maximum length of a row's {"table":"NAME" prefix.
const maxRowPrefix = 80

var tablePrefix = []byte(`{"table":"`)

// Write implements io.Writer.
func (s *hashWriter) Write(p []byte) (int, error) {
	s.hash.Write(p)
	s.n += int64(len(p))
	for rest := p; len(rest) > 0; {
		line, after, ended := bytes.Cut(rest, []byte{'\n'})
		if room := maxRowPrefix - len(s.start); room > 0 {
			s.start = append(s.start, line[:min(len(line), room)]...)
		}
		if ended {
			if name, ok := bytes.CutPrefix(s.start, tablePrefix); ok {
				if name, _, ok := bytes.Cut(name, []byte{'"'}); ok {
					s.rows[string(name)]++
				}
			}
			s.start = s.start[:0]
		}
		rest = after
	}
	return s.w.Write(p)
}
