package state

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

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
			return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot has format %d; this version reads %d", l.Format, snapshotFormat)
		case l.SHA256 != "":
			if got := hex.EncodeToString(sum.Sum(nil)); got != l.SHA256 || count != l.Rows {
				return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot has %d rows with checksum %s, but its trailer has %d and %s", count, got, l.Rows, l.SHA256)
			}
			if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
				return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot has data after the trailer in line %d", n)
			}
			return nil
		case l.Table != "":
			i := slices.IndexFunc(codecs, func(c codec) bool { return c.table == l.Table })
			if i < 0 || tablesSince[l.Table] > command.Format {
				return fleet.NewError(fleet.ErrCorrupt, "snapshot", "snapshot line %d has the unknown table %q; this member is older than the cluster: upgrade it", n, l.Table)
			}
			if err := codecs[i].decode(tx, d, l.Row); err != nil {
				return fmt.Errorf("%w: snapshot line %d: %w", fleet.ErrCorrupt, n, err)
			}
			count++
		}
		sum.Write(raw)
	}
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
