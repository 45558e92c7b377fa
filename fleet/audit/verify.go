package audit

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/edgefleet/edgefleet/fleet"
)

// Report summarizes a verified export.
type Report struct {
	// Cluster is the ID of the exporting cluster.
	Cluster fleet.ClusterID `json:"cluster"`
	// Tenant is set if the export contains only that tenant's entries.
	Tenant fleet.TenantID `json:"tenant,omitempty"`
	// From is the first sequence number that the export covers.
	From uint64 `json:"from"`
	// To is the last sequence number that the export covers.
	To uint64 `json:"to"`
	// Entries is the number of verified entries.
	Entries int `json:"entries"`
	// Parts is the number of verified parts.
	Parts int `json:"parts"`
	// Hash is the chain hash of the last covered entry. Logs with the same hash are identical up to that entry.
	Hash string `json:"hash"`
	// Key is the hex-encoded audit key that signed the export.
	Key string `json:"key"`
	// Pinned reports whether the key was checked against a key supplied by the caller.
	Pinned bool `json:"pinned"`
}

// Verifier verifies an export line by line. It buffers the entries of at most one checkpoint.
type Verifier struct {
	pinned, key ed25519.PublicKey
	report      Report
	part        *Part
	last        *Part
	// seq and hash are the current position in the chain.
	seq  uint64
	hash string
	// pending contains the entries since the last checkpoint.
	pending []pendingEntry
	covered uint64
	count   int
	sum     hash.Hash
}

type pendingEntry struct {
	seq   uint64
	hash  string
	proof []string
}

// NewVerifier returns a Verifier that requires the given audit key. If key is nil, it uses the key in the export, which
// proves consistency but not authenticity.
func NewVerifier(key ed25519.PublicKey) *Verifier {
	return &Verifier{pinned: key, report: Report{Pinned: key != nil}}
}

// Verify verifies a complete export. The error includes the line number of the first problem.
func Verify(r io.Reader, key ed25519.PublicKey) (Report, error) {
	v := NewVerifier(key)
	in := bufio.NewReaderSize(r, 1<<16)
	for n := 1; ; n++ {
		b, err := readLine(in)
		if err == io.EOF { //nolint:errorlint // readLine returns io.EOF unwrapped, and only at a line boundary
			return v.Finish()
		}
		if err == nil {
			err = v.Line(b)
		}
		if err != nil {
			return v.report, fmt.Errorf("line %d: %w", n, err)
		}
	}
}

// readLine reads one line, including its newline. It returns io.EOF at the end of the input.
func readLine(in *bufio.Reader) ([]byte, error) {
	var out []byte
	for {
		b, err := in.ReadSlice('\n')
		out = append(out, b...)
		switch {
		case len(out) > MaxLine:
			return nil, corrupt("the line has more than %d bytes", MaxLine)
		case err == nil:
			return out, nil
		case errors.Is(err, bufio.ErrBufferFull):
		case errors.Is(err, io.EOF) && len(out) == 0:
			return nil, io.EOF
		case errors.Is(err, io.EOF):
			return nil, corrupt("the export is truncated within a line")
		default:
			return nil, fmt.Errorf("read export: %w", err)
		}
	}
}

// Line verifies the next line, which must include its newline.
func (v *Verifier) Line(b []byte) error {
	var l line
	if err := fleet.DecodeStrict(b, &l); err != nil {
		return corrupt("invalid export line: %v", err)
	}
	// Require the canonical encoding, because other JSON parsers may interpret an equivalent encoding differently.
	if canonical, err := json.Marshal(l); err != nil || !bytes.Equal(append(canonical, '\n'), b) {
		return corrupt("the line was changed after it was written")
	}
	if v.part == nil {
		if l.Export == nil || l.Entry != nil || l.Checkpoint != nil || l.End != nil || l.Proof != nil {
			return corrupt("each part of an export must begin with a line {\"export\":…}")
		}
		v.sum = sha256.New()
		v.sum.Write(b)
		return v.beginPart(*l.Export)
	}
	switch {
	case l.End != nil && l.Entry == nil && l.Export == nil && l.Checkpoint == nil && l.Proof == nil:
		return v.endPart(*l.End)
	case l.Entry != nil && l.Checkpoint == nil && l.Export == nil && l.End == nil:
		v.sum.Write(b)
		return v.addEntry(l.Entry, l.Proof)
	case l.Checkpoint != nil && l.Entry == nil && l.Export == nil && l.End == nil && l.Proof == nil:
		v.sum.Write(b)
		return v.verifyCheckpoint(*l.Checkpoint)
	}
	return corrupt("unexpected line within a part: want an entry, a checkpoint or the trailer")
}

func (v *Verifier) beginPart(p Part) error {
	switch {
	case p.Format != exportFormat:
		return corrupt("the export has format %d; this version supports %d", p.Format, exportFormat)
	case len(p.Key) != ed25519.PublicKeySize:
		return corrupt("the export has no valid audit key")
	case v.pinned != nil && !v.pinned.Equal(ed25519.PublicKey(p.Key)):
		return corrupt("the export is signed by audit key %s instead of %s: it was forged or comes from another cluster",
			shortKey(p.Key), shortKey(v.pinned))
	case p.From == 0 || p.To+1 < p.From || p.Until < p.To || (p.From == 1) != (p.Prev == fleet.AuditGenesis):
		return corrupt("the part has an invalid position in the chain")
	}
	if q := v.last; q != nil {
		switch {
		case q.To == q.Until:
			return corrupt("the export continues after its final part")
		case p.Cluster != q.Cluster || p.Tenant != q.Tenant || p.Until != q.Until || !bytes.Equal(p.Key, q.Key):
			return corrupt("the part belongs to a different export than the previous part")
		case p.From != v.seq+1 || p.Prev != v.hash:
			return corrupt(
				"the part begins with entry %d, but the previous part ended with %d: a part is missing, or parts were reordered",
				p.From, v.seq)
		}
	} else {
		v.key = ed25519.PublicKey(p.Key)
		v.report.Cluster, v.report.Tenant, v.report.From, v.report.Key = p.Cluster, p.Tenant, p.From,
			hex.EncodeToString(p.Key)
	}
	v.part, v.seq, v.hash, v.covered, v.count = &p, p.From-1, p.Prev, p.From-1, 0
	return nil
}

func shortKey(key []byte) string { return hex.EncodeToString(key[:min(len(key), 8)]) }

func (v *Verifier) addEntry(raw json.RawMessage, proof []string) error {
	var e fleet.AuditEntry
	if err := fleet.DecodeStrict(raw, &e); err != nil {
		return corrupt("not an audit entry: %v", err)
	}
	if canonical, err := json.Marshal(e); err != nil || !bytes.Equal(canonical, raw) {
		return corrupt("audit entry %d was changed after it was written", e.Seq)
	}
	want, err := e.Chain(e.Prev)
	if err != nil {
		return err
	}
	tenantOnly := v.part.Tenant != ""
	switch {
	case e.Seq <= v.seq || e.Seq > v.part.To || !tenantOnly && e.Seq != v.seq+1:
		return corrupt("audit entry %d follows entry %d: entries were removed, added or reordered", e.Seq, v.seq)
	case e.Seq == v.seq+1 && e.Prev != v.hash:
		return corrupt("audit entry %d does not follow entry %d: entries were removed, added or reordered", e.Seq, v.seq)
	case want.Hash != e.Hash:
		return corrupt("audit entry %d was changed after it was written", e.Seq)
	case tenantOnly && e.Tenant != v.part.Tenant, !tenantOnly && proof != nil:
		return corrupt("audit entry %d does not belong in this export", e.Seq)
	case len(v.pending) == fleet.MaxAuditSegment:
		return corrupt("more than %d entries without a checkpoint", fleet.MaxAuditSegment)
	}
	v.pending = append(v.pending, pendingEntry{e.Seq, e.Hash, proof})
	v.seq, v.hash = e.Seq, e.Hash
	v.count++
	return nil
}

func (v *Verifier) verifyCheckpoint(c fleet.AuditCheckpoint) error {
	n := c.Seq - c.From + 1
	switch {
	case c.Cluster != v.part.Cluster:
		return corrupt("the checkpoint at entry %d is from cluster %s, but the export is from %s", c.Seq,
			c.Cluster, v.part.Cluster)
	case c.From <= v.covered || c.Seq < c.From || c.Seq > v.part.To || n > fleet.MaxAuditSegment || len(v.pending) == 0:
		return corrupt("the checkpoint at entry %d is in the wrong place", c.Seq)
	}
	if err := c.Verify(v.key); err != nil {
		return err
	}
	if err := v.verifyPending(c, int(n)); err != nil {
		return err
	}
	v.pending, v.covered, v.seq, v.hash = v.pending[:0], c.Seq, c.Seq, c.Hash
	return nil
}

// verifyPending verifies the pending entries against c, which covers n entries.
func (v *Verifier) verifyPending(c fleet.AuditCheckpoint, n int) error {
	if v.part.Tenant == "" {
		hashes := make([]string, len(v.pending))
		for i, p := range v.pending {
			hashes[i] = p.hash
		}
		if len(hashes) != n || v.pending[0].seq != c.From || c.Seq != v.seq || c.Hash != v.hash || c.Root != Root(hashes) {
			return corrupt("the entries before the checkpoint at entry %d do not match the signed entries", c.Seq)
		}
		return nil
	}
	for _, p := range v.pending {
		if p.seq < c.From || p.seq > c.Seq {
			return corrupt("audit entry %d is not covered by the checkpoint at entry %d", p.seq, c.Seq)
		}
		if err := CheckProof(p.hash, int(p.seq-c.From), n, p.proof, c.Root); err != nil {
			return corrupt("audit entry %d does not match the signed entry: %v", p.seq, err)
		}
	}
	return nil
}

func (v *Verifier) endPart(e End) error {
	full := v.part.Tenant == ""
	switch {
	case len(v.pending) > 0:
		return corrupt("no checkpoint covers the entries up to %d", v.seq)
	case e.Seq != v.part.To || e.Entries != v.count || full && (e.Seq != v.seq || e.Hash != v.hash):
		return corrupt(
			"the part has %d entries up to %d, but its trailer specifies %d up to %d: entries were removed or added",
			v.count, v.seq, e.Entries, e.Seq)
	case e.Digest != fleet.Digest("sha256:"+hex.EncodeToString(v.sum.Sum(nil))):
		return corrupt("the part was changed after it was written: its digest does not match its trailer")
	}
	if err := e.verify(v.key); err != nil {
		return err
	}
	v.report.Entries += v.count
	v.report.Parts++
	v.report.To, v.report.Hash = e.Seq, e.Hash
	v.last, v.part, v.seq, v.hash = v.part, nil, e.Seq, e.Hash
	return nil
}

// Next returns the sequence numbers needed to resume an interrupted export: the first entry of the next part and the
// last entry of the export. Both are 0 unless the verifier has just completed a part.
func (v *Verifier) Next() (next, until uint64) {
	if v.part != nil || v.last == nil {
		return 0, 0
	}
	return v.last.To + 1, v.last.Until
}

// Finish returns the report, or ErrCorrupt if the export is incomplete.
func (v *Verifier) Finish() (Report, error) {
	switch {
	case v.part != nil:
		return v.report, corrupt("the export is truncated after entry %d: the trailer is missing", v.seq)
	case v.last == nil:
		return v.report, corrupt("the export is empty")
	case v.last.To != v.last.Until:
		return v.report, corrupt("the export is truncated after entry %d of %d: parts are missing", v.last.To, v.last.Until)
	}
	return v.report, nil
}
