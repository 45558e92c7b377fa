package state

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// snapshotFormat is the version of the snapshot format. A snapshot consists of JSON lines: a header, one line per
// object in table and ID order, and a trailer with the row count and the SHA-256 of all preceding lines. An empty table
// has no lines, so older members can read a snapshot until a newer command writes to a new table.
const snapshotFormat = 1

type line struct {
	Format int             `json:"format,omitempty"`
	Table  Table           `json:"table,omitempty"`
	Row    json.RawMessage `json:"row,omitempty"`
	Rows   int             `json:"rows,omitempty"`
	SHA256 string          `json:"sha256,omitempty"`
}

// WriteTo writes a snapshot of the view.
func (v *View) WriteTo(w io.Writer) (int64, error) {
	out := &snapshotWriter{w: bufio.NewWriterSize(w, 1<<16), sum: sha256.New()}
	out.rows = json.NewEncoder(&out.buf)
	if err := out.writeLine(line{Format: snapshotFormat}); err != nil {
		return out.n, err
	}
	count := 0
	for _, d := range descriptors {
		it, err := v.txn.Get(string(d.name), indexID)
		if err != nil {
			return out.n, fmt.Errorf("write snapshot: table %s: %w", d.name, err)
		}
		for raw := it.Next(); raw != nil; raw = it.Next() {
			if err := out.writeRow(d.name, raw); err != nil {
				return out.n, err
			}
			count++
		}
	}
	if err := out.writeLine(line{Rows: count, SHA256: hex.EncodeToString(out.sum.Sum(nil))}); err != nil {
		return out.n, err
	}
	return out.n, out.w.Flush()
}

// Hash returns the SHA-256 of the view's snapshot. At the same index, it is equal on all members.
func (v *View) Hash() (string, error) {
	sum := sha256.New()
	_, err := v.WriteTo(sum)
	return hex.EncodeToString(sum.Sum(nil)), err
}

type snapshotWriter struct {
	w   *bufio.Writer
	sum hash.Hash
	n   int64
	// buf holds the current row. The rows encoder writes to it.
	buf  bytes.Buffer
	rows *json.Encoder
}

func (d *snapshotWriter) writeLine(l line) error {
	b, err := json.Marshal(l)
	if err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return d.write(append(b, '\n'))
}

// Fragments of the JSON encoding of a row line.
const (
	rowPrefix    = `{"table":"`
	rowSeparator = `","row":`
	rowSuffix    = "}\n"
)

// writeRow writes the same bytes as writeLine would for a row, but encodes the row only once.
func (d *snapshotWriter) writeRow(t Table, row any) error {
	d.buf.Reset()
	d.buf.WriteString(rowPrefix)
	d.buf.WriteString(string(t))
	d.buf.WriteString(rowSeparator)
	if err := d.rows.Encode(row); err != nil {
		return fmt.Errorf("write snapshot: table %s: %w", t, err)
	}
	d.buf.Truncate(d.buf.Len() - 1) // drop the encoder's newline
	d.buf.WriteString(rowSuffix)
	return d.write(d.buf.Bytes())
}

func (d *snapshotWriter) write(b []byte) error {
	d.sum.Write(b)
	n, err := d.w.Write(b)
	d.n += int64(n)
	if err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}

// Restore atomically replaces the state with a snapshot and wakes all watchers. It returns fleet.ErrCorrupt if the
// snapshot is corrupt.
func (s *Store) Restore(r io.Reader) error {
	fresh := New().current.Load()
	tx := &Tx{View: *fresh.view(true)}
	if err := readSnapshot(tx, bufio.NewReaderSize(r, 1<<16)); err != nil {
		tx.Abort()
		return err
	}
	tx.Commit()
	fresh.changes.base.Store(fresh.view(false).Index())
	before := s.current.Load()
	before.commitMu.Lock()
	defer before.commitMu.Unlock()
	s.current.Store(fresh)
	close(before.replaced)
	s.subscribers.notify(nil, true)
	return nil
}

func readSnapshot(tx *Tx, r *bufio.Reader) error {
	sum, count, d := sha256.New(), 0, newDecoder()
	var buf []byte
	for n := 1; ; n++ {
		raw, err := readLine(r, &buf)
		if errors.Is(err, io.EOF) {
			return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot ends after %d lines without a trailer", n-1)
		}
		if err != nil {
			return fmt.Errorf("read snapshot: %w", err)
		}
		l, err := parseLine(raw)
		if err != nil {
			return fmt.Errorf("%w: snapshot line %d: %w", fleet.ErrCorrupt, n, err)
		}
		switch {
		case n == 1 && l.Format != snapshotFormat:
			return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot has format %d; this version reads %d",
				l.Format, snapshotFormat)
		case l.SHA256 != "":
			if got := hex.EncodeToString(sum.Sum(nil)); got != l.SHA256 || count != l.Rows {
				return fleet.NewError(fleet.ErrCorrupt, "snapshot",
					"snapshot has %d rows with checksum %s, but its trailer has %d and %s", count, got, l.Rows, l.SHA256)
			}
			if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
				return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot has data after the trailer in line %d", n)
			}
			return nil
		case l.Table != "":
			i := slices.IndexFunc(descriptors, func(d descriptor) bool { return d.name == l.Table })
			if i < 0 {
				return fleet.NewError(fleet.ErrCorrupt, "snapshot",
					"snapshot line %d has the unknown table %q; this member is older than the cluster: upgrade it", n,
					l.Table)
			}
			if err := loadRow(tx, descriptors[i], d, l.Row); err != nil {
				return fmt.Errorf("%w: snapshot line %d: %w", fleet.ErrCorrupt, n, err)
			}
			count++
		}
		sum.Write(raw)
	}
}

// loadRow decodes a row and inserts it. Unlike put, it does not panic: a row without an ID is a corrupt snapshot.
func loadRow(tx *Tx, table descriptor, d *decoder, raw []byte) error {
	row := table.newRow()
	if err := d.decode(raw, row); err != nil {
		return err
	}
	return tx.txn.Insert(string(table.name), row)
}

// readLine returns the next line, including the newline. The result is valid until the next call. Lines that exceed the
// reader's buffer are accumulated in buf.
func readLine(r *bufio.Reader, buf *[]byte) ([]byte, error) {
	b, err := r.ReadSlice('\n')
	if !errors.Is(err, bufio.ErrBufferFull) {
		return b, err
	}
	*buf = append((*buf)[:0], b...)
	for errors.Is(err, bufio.ErrBufferFull) {
		b, err = r.ReadSlice('\n')
		*buf = append(*buf, b...)
	}
	return *buf, err
}

// parseLine parses a snapshot line. As a fast path, it splits a row line in canonical form without decoding it. The row
// is validated later, when it is decoded.
func parseLine(raw []byte) (l line, err error) {
	if rest, ok := bytes.CutPrefix(raw, []byte(rowPrefix)); ok {
		if rest, ok = bytes.CutSuffix(rest, []byte(rowSuffix)); ok {
			if table, row, ok := bytes.Cut(rest, []byte(rowSeparator)); ok {
				return line{Table: Table(table), Row: row}, nil
			}
		}
	}
	return l, fleet.DecodeStrict(raw, &l)
}

// decoder is like fleet.DecodeStrict but reuses one buffer for a sequence of values.
type decoder struct {
	json *json.Decoder
	rest []byte
	end  int64
}

func newDecoder() *decoder {
	d := &decoder{}
	d.json = json.NewDecoder(d)
	d.json.DisallowUnknownFields()
	return d
}

// Read implements io.Reader for the JSON decoder. It returns the current value followed by io.EOF.
func (d *decoder) Read(p []byte) (int, error) {
	if len(d.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, d.rest)
	d.rest = d.rest[n:]
	return n, nil
}

// decode decodes b, a single JSON value without surrounding whitespace. The decoder is unusable after an error.
func (d *decoder) decode(b []byte, v any) error {
	d.rest = b
	d.end += int64(len(b))
	if err := d.json.Decode(v); err != nil {
		return fleet.Invalid("json", "decode json: %v", err)
	}
	if at := d.json.InputOffset(); at != d.end {
		return fleet.Invalid("json", "decode json: unexpected bytes after the value")
	}
	return nil
}
