package audit

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

// segmentFormat is the version of the segment file format: a header line, then one entry per line.
const segmentFormat = 1

// MaxSegmentBytes is the maximum total size of a segment's entries. A single entry that exceeds it gets its own
// segment.
const MaxSegmentBytes = 4 << 20

// MaxLine is the maximum size of a line in bytes. An entry's Before and After come from commands of up to 4 MiB each.
const MaxLine = 16 << 20

// header is the first line of a segment file. It can be derived from the segment's fleet.AuditSegment record.
type header struct {
	// Segment is the version of the file format.
	Segment int `json:"segment"`
	// Cluster is the ID of the cluster.
	Cluster fleet.ClusterID `json:"cluster"`
	// From is the sequence number of the first entry.
	From uint64 `json:"from"`
	// To is the sequence number of the last entry.
	To uint64 `json:"to"`
	// Prev is the hash of the entry that precedes the segment.
	Prev string `json:"prev"`
	// Hash is the hash of the last entry.
	Hash string `json:"hash"`
	// Count is the number of entries.
	Count uint64 `json:"count"`
	// Digest is the SHA-256 of the rest of the file.
	Digest fleet.Digest `json:"digest"`
}

// EncodeEntry returns e as a line of a segment file.
func EncodeEntry(e fleet.AuditEntry) ([]byte, error) {
	b, err := json.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode audit entry %d: %w", e.Seq, err)
	}
	return append(b, '\n'), nil
}

// Hashes returns the hashes of entries, the leaves of their Merkle tree.
func Hashes(entries []fleet.AuditEntry) []string {
	hs := make([]string, len(entries))
	for i, e := range entries {
		hs[i] = e.Hash
	}
	return hs
}

// BuildSegment returns the unsigned record and the file for a segment of consecutive entries. The output is
// deterministic.
func BuildSegment(cluster fleet.ClusterID, entries []fleet.AuditEntry) (fleet.AuditSegment, []byte, error) {
	return BuildSegmentPaced(cluster, entries, func() {})
}

// pauseInterval is the number of entries between pauses in BuildSegmentPaced, about half a millisecond of work.
const pauseInterval = 32

// BuildSegmentPaced is like BuildSegment but calls pause periodically. All members archive at the same time, so they
// must yield to request handling.
func BuildSegmentPaced(
	cluster fleet.ClusterID, entries []fleet.AuditEntry, pause func(),
) (fleet.AuditSegment, []byte, error) {
	var body bytes.Buffer
	for i, e := range entries {
		if i%pauseInterval == pauseInterval-1 {
			pause()
		}
		b, err := EncodeEntry(e)
		if err != nil {
			return fleet.AuditSegment{}, nil, err
		}
		body.Write(b)
	}
	first, last := entries[0], entries[len(entries)-1]
	s := fleet.AuditSegment{
		From: first.Seq, To: last.Seq, Prev: first.Prev, Hash: last.Hash, Bytes: int64(body.Len()),
		Digest: fleet.DigestOf(body.Bytes()),
		Checkpoint: fleet.AuditCheckpoint{
			Cluster: cluster, From: first.Seq, Seq: last.Seq, Hash: last.Hash, Root: Root(Hashes(entries)),
		},
	}
	headerLine, err := encodeHeader(s)
	return s, append(headerLine, body.Bytes()...), err
}

func encodeHeader(s fleet.AuditSegment) ([]byte, error) {
	b, err := json.Marshal(header{
		Segment: segmentFormat, Cluster: s.Checkpoint.Cluster, From: s.From, To: s.To, Prev: s.Prev, Hash: s.Hash,
		Count: s.To - s.From + 1, Digest: s.Digest,
	})
	if err != nil {
		return nil, fmt.Errorf("encode audit segment %d: %w", s.From, err)
	}
	return append(b, '\n'), nil
}

// CheckSegment returns ErrCorrupt unless file matches the record s byte for byte.
func CheckSegment(s fleet.AuditSegment, file []byte) error {
	headerLine, err := encodeHeader(s)
	if err != nil {
		return err
	}
	body, ok := bytes.CutPrefix(file, headerLine)
	if !ok || fleet.DigestOf(body) != s.Digest {
		return fleet.NewError(fleet.ErrCorrupt, "segment",
			"the file of audit entries %d to %d is corrupt: its digest is not %s", s.From, s.To, s.Digest)
	}
	return nil
}

// ReadSegment checks file against the record s and returns its entries.
func ReadSegment(s fleet.AuditSegment, file []byte) ([]fleet.AuditEntry, error) {
	if err := CheckSegment(s, file); err != nil {
		return nil, err
	}
	_, body, _ := bytes.Cut(file, []byte("\n"))
	var entries []fleet.AuditEntry
	for line := range bytes.Lines(body) {
		var e fleet.AuditEntry
		if err := fleet.DecodeStrict(line, &e); err != nil {
			return nil, fmt.Errorf("%w: audit segment from %d, entry %d: %w", fleet.ErrCorrupt, s.From, len(entries)+1, err)
		}
		entries = append(entries, e)
	}
	if uint64(len(entries)) != s.To-s.From+1 || entries[0].Seq != s.From || entries[0].Prev != s.Prev ||
		entries[len(entries)-1].Hash != s.Hash {
		return nil, fleet.NewError(fleet.ErrCorrupt, "segment",
			"the audit segment from %d to %d does not contain the expected entries", s.From, s.To)
	}
	return entries, nil
}

// VerifySegment is like ReadSegment but also verifies the hash chain and the checkpoint's Merkle root.
func VerifySegment(s fleet.AuditSegment, file []byte) ([]fleet.AuditEntry, error) {
	entries, err := ReadSegment(s, file)
	if err != nil {
		return nil, err
	}
	if err := fleet.VerifyAudit(entries); err != nil {
		return nil, err
	}
	if Root(Hashes(entries)) != s.Checkpoint.Root {
		return nil, fleet.NewError(fleet.ErrCorrupt, "segment", "audit entries %d to %d do not match the signed root",
			s.From, s.To)
	}
	return entries, nil
}
