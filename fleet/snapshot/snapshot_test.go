package snapshot_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

const content = `{"format":1}
{"table":"nodes","row":{"id":"n1"}}
{"table":"nodes","row":{"id":"n2"}}
{"table":"tenants","row":{"id":"acme"}}
{"rows":3,"sha256":"x"}
`

func seal(digest string) (fleet.Sealed, error) {
	return fleet.Sealed{Key: "kek", Ciphertext: []byte(digest)}, nil
}

func writeSnapshot(t *testing.T) ([]byte, snapshot.Envelope) {
	t.Helper()
	var b bytes.Buffer
	e, err := snapshot.Write(&b, snapshot.Envelope{
		Cluster: "c1", Incarnation: 3, Index: 77, Term: 4, Time: time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC),
		Member: "m1", Software: "test",
	}, seal, func(w io.Writer) error {
		for line := range strings.Lines(content) { // write in fragments, like the state encoder
			for part := range strings.SplitSeq(line, ":") {
				sep := ":"
				if strings.HasSuffix(part, "\n") {
					sep = ""
				}
				if _, err := io.WriteString(w, part+sep); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), e
}

func TestSnapshot_RoundTrip(t *testing.T) {
	file, wrote := writeSnapshot(t)
	e, r, err := snapshot.Open(bytes.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(r)
	if err != nil || string(got) != content {
		t.Errorf("got %q, %v, want the written content", got, err)
	}
	if diff := cmp.Diff(wrote, e); diff != "" {
		t.Error(diff)
	}
	sum := sha256.Sum256([]byte(content))
	if e.StateHash != hex.EncodeToString(sum[:]) || e.Bytes != int64(len(content)) {
		t.Errorf("%+v", e)
	}
	if diff := cmp.Diff(map[string]int{"nodes": 2, "tenants": 1}, e.Rows); diff != "" {
		t.Error(diff)
	}
	if string(e.Seal.Ciphertext) != e.SHA256 || e.SHA256 != e.Digest() {
		t.Error("the seal does not contain the envelope's digest")
	}
}

func TestOpen_DetectsCorruption(t *testing.T) {
	file, wrote := writeSnapshot(t)
	for i := range file {
		changed := bytes.Clone(file)
		changed[i] ^= 0x20
		e, r, err := snapshot.Open(bytes.NewReader(changed))
		var got []byte
		if err == nil {
			got, err = io.ReadAll(r)
		}
		if err == nil {
			// Only a member can check the seal, and gzip padding and header bits do not affect the content.
			e.Seal = wrote.Seal
			if !cmp.Equal(e, wrote) || string(got) != content {
				t.Errorf("change at byte %d of %d was not detected", i, len(file))
			}
			continue
		}
		if !errors.Is(err, fleet.ErrCorrupt) && !errors.Is(err, fleet.ErrInvalid) && !errors.Is(err, fleet.ErrTooLarge) {
			t.Errorf("byte %d: unexpected error %v", i, err)
		}
	}
	for i := range file {
		if _, err := snapshot.Verify(bytes.NewReader(file[:i])); !errors.Is(err, fleet.ErrCorrupt) {
			t.Fatalf("truncated to %d of %d bytes: got %v, want ErrCorrupt", i, len(file), err)
		}
	}
}

func TestVerify_RejectsOversizedContent(t *testing.T) {
	var b bytes.Buffer
	calls := 0
	_, err := snapshot.Write(&b, snapshot.Envelope{Cluster: "c1", Member: "m1"}, seal, func(w io.Writer) error {
		calls++
		_, err := io.WriteString(w, strings.Repeat(content, calls))
		return err
	})
	if !errors.Is(err, fleet.ErrCorrupt) {
		t.Fatalf("Write with changing content: got %v, want ErrCorrupt", err)
	}
	if _, err := snapshot.Verify(&b); err == nil ||
		!strings.Contains(err.Error(), fmt.Sprintf("more than the %d bytes", len(content))) {
		t.Errorf("Verify: got %v, want a size error", err)
	}
}

func TestVerify_RejectsOtherFiles(t *testing.T) {
	for _, in := range []string{"", "hello\n", "{}\n", `{"format":9}` + "\n", strings.Repeat("x", 1<<20)} {
		_, err := snapshot.Verify(strings.NewReader(in))
		if !errors.Is(err, fleet.ErrCorrupt) {
			t.Errorf("%.20q: got %v, want ErrCorrupt", in, err)
		}
	}
}

func FuzzOpen(f *testing.F) {
	var b bytes.Buffer
	if _, err := snapshot.Write(&b, snapshot.Envelope{Cluster: "c1", Member: "m1"}, seal, func(w io.Writer) error {
		_, err := io.WriteString(w, content)
		return err
	}); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add([]byte("{\"format\":1}\n"))
	f.Fuzz(func(t *testing.T, in []byte) {
		e, err := snapshot.Verify(bytes.NewReader(in))
		if err == nil && e.SHA256 != e.Digest() {
			t.Error("accepted an envelope with a wrong checksum")
		}
	})
}
