package audit

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// exportFormat is the version of the export format. An export has one or more parts, each with these lines:
//
//	{"export":Part}                 once, first
//	{"entry":AuditEntry}            in order; with "proof" in a tenant export
//	{"checkpoint":AuditCheckpoint}  signed, after the entries that it covers
//	{"end":End}                     once, last: count, digest of the preceding lines, signature
//
// A full export proves that no entry was changed, removed, added or reordered. A tenant export contains only that
// tenant's entries. It proves that each is in the signed chain and that the control plane exported exactly these. Its
// completeness rests on the control plane's signature and can be confirmed with a full export.
const exportFormat = 1

type (
	// Part is the header of one part of an export.
	Part struct {
		// Format is the version of the export format.
		Format int `json:"format"`
		// Cluster is the ID of the exporting cluster.
		Cluster fleet.ClusterID `json:"cluster"`
		// Tenant is set if the export contains only that tenant's entries.
		Tenant fleet.TenantID `json:"tenant,omitempty"`
		// From is the sequence number of the first entry that the part covers.
		From uint64 `json:"from"`
		// To is the sequence number of the last entry that the part covers.
		To uint64 `json:"to"`
		// Until is the sequence number of the last entry of the whole export.
		Until uint64 `json:"until"`
		// Prev is the hash of the entry that precedes the part.
		Prev string `json:"prev"`
		// Key is the public audit key. Auditors compare it with a key obtained out of band.
		Key []byte `json:"key"`
		// Time is when the part was exported.
		Time time.Time `json:"time"`
	}
	// End is the signed trailer of one part.
	End struct {
		// Entries is the number of entries in the part.
		Entries int `json:"entries"`
		// Seq is the sequence number of the last entry that the part covers.
		Seq uint64 `json:"seq"`
		// Hash is the chain hash of that entry.
		Hash string `json:"hash"`
		// Digest is the SHA-256 of all preceding lines of the part.
		Digest fleet.Digest `json:"digest"`
		// Signature is the audit key's Ed25519 signature over all other fields.
		Signature []byte `json:"signature"`
	}
	line struct {
		// Export is set on the first line of a part.
		Export *Part `json:"export,omitempty"`
		// Entry is an encoded audit entry.
		Entry json.RawMessage `json:"entry,omitempty"`
		// Proof is the entry's Merkle inclusion proof in a tenant export.
		Proof []string `json:"proof,omitempty"`
		// Checkpoint is the signed checkpoint for the preceding entries.
		Checkpoint *fleet.AuditCheckpoint `json:"checkpoint,omitempty"`
		// End is set on the last line of a part.
		End *End `json:"end,omitempty"`
	}
)

// endContext is the domain separation prefix for trailer signatures.
const endContext = "edgefleet audit export 1\n"

func (e End) signedBytes() ([]byte, error) {
	e.Signature = nil
	b, err := json.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode export trailer: %w", err)
	}
	return append([]byte(endContext), b...), nil
}

// Writer builds one part of an export in memory.
type Writer struct {
	part Part
	b    bytes.Buffer
	end  End
}

// NewWriter starts a part that begins at entry p.From.
func NewWriter(p Part) *Writer {
	p.Format = exportFormat
	return &Writer{part: p, end: End{Seq: p.From - 1, Hash: p.Prev}}
}

// Len returns the number of bytes written so far.
func (w *Writer) Len() int { return w.b.Len() }

func (w *Writer) writeLine(l line) error {
	b, err := json.Marshal(l)
	if err != nil {
		return fmt.Errorf("encode export line: %w", err)
	}
	w.b.Write(append(b, '\n'))
	return nil
}

// Skip advances the part to the entry with sequence number to and the given hash, without writing anything. A tenant
// export uses it for ranges in which the tenant has no entries.
func (w *Writer) Skip(to uint64, hash string) { w.end.Seq, w.end.Hash = to, hash }

// WriteBlock writes the entries that c covers, followed by c. A tenant export omits other tenants' entries.
func (w *Writer) WriteBlock(entries []fleet.AuditEntry, c fleet.AuditCheckpoint) error {
	hashes, wrote := Hashes(entries), false
	for i, e := range entries {
		l := line{}
		if w.part.Tenant != "" {
			if e.Tenant != w.part.Tenant {
				continue
			}
			l.Proof = Prove(hashes, i)
		}
		raw, err := json.Marshal(e)
		if err != nil {
			return fmt.Errorf("encode audit entry %d: %w", e.Seq, err)
		}
		l.Entry = raw
		if err := w.writeLine(l); err != nil {
			return err
		}
		w.end.Entries++
		wrote = true
	}
	w.Skip(c.Seq, c.Hash)
	if !wrote {
		return nil
	}
	return w.writeLine(line{Checkpoint: &c})
}

// Close signs the part and returns its encoding.
func (w *Writer) Close(sign fleet.AuditSigner) ([]byte, error) {
	w.part.To = w.end.Seq
	headerLine, err := json.Marshal(line{Export: &w.part})
	if err != nil {
		return nil, fmt.Errorf("encode export: %w", err)
	}
	out := slices.Concat(headerLine, []byte("\n"), w.b.Bytes())
	w.end.Digest = fleet.DigestOf(out)
	msg, err := w.end.signedBytes()
	if err != nil {
		return nil, err
	}
	if w.end.Signature, err = sign(msg); err != nil {
		return nil, err
	}
	trailerLine, err := json.Marshal(line{End: &w.end})
	if err != nil {
		return nil, fmt.Errorf("encode export trailer: %w", err)
	}
	return append(append(out, trailerLine...), '\n'), nil
}

// verify returns ErrCorrupt unless key signed e.
func (e End) verify(key ed25519.PublicKey) error {
	msg, err := e.signedBytes()
	if err != nil {
		return err
	}
	if len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, msg, e.Signature) {
		return corrupt("the trailer of this part is not signed by the audit key: the export was changed or forged")
	}
	return nil
}

func corrupt(format string, args ...any) error {
	return fleet.NewError(fleet.ErrCorrupt, "audit", format, args...)
}
