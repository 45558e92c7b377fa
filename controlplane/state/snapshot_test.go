package state_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestSnapshot_RoundTrip(t *testing.T) {
	s := populatedStore(t)
	b := snapshot(t, s)
	for table := range tables(s.Read()) {
		if !bytes.Contains(b, []byte(`{"table":"`+string(table)+`",`)) {
			t.Errorf("snapshot has no row of table %s", table)
		}
	}
	other := state.New()
	if err := other.Restore(bytes.NewReader(b)); err != nil {
		t.Fatal(err)
	}
	want, got := tables(s.Read()), tables(other.Read())
	for table := range want {
		if diff := cmp.Diff(want[table], got[table], equal); diff != "" {
			t.Errorf("%s: %s", table, diff)
		}
	}
	if !bytes.Equal(b, snapshot(t, other)) || hash(t, s) != hash(t, other) {
		t.Error("snapshot of the restored state differs")
	}
	if err := fleet.VerifyAudit(other.Read().AuditAfter("", 0, 1000)); err != nil {
		t.Error(err)
	}
}

func TestSnapshot_Empty(t *testing.T) {
	s := populatedStore(t)
	if err := s.Restore(bytes.NewReader(snapshot(t, state.New()))); err != nil {
		t.Fatal(err)
	}
	if hash(t, s) != hash(t, state.New()) {
		t.Error("state is not empty after restoring an empty snapshot")
	}
}

func TestRestore_Corrupt(t *testing.T) {
	good := snapshot(t, populatedStore(t))
	lines := bytes.SplitAfter(good, []byte("\n"))
	without := func(i int) []byte { return bytes.Join(append(append([][]byte{}, lines[:i]...), lines[i+1:]...), nil) }
	with := func(i int, l string) []byte {
		return bytes.Join(append(append(append([][]byte{}, lines[:i]...), []byte(l+"\n")), lines[i:]...), nil)
	}
	for name, in := range map[string][]byte{
		"nothing":            nil,
		"half":               good[:len(good)/2],
		"last byte missing":  good[:len(good)-1],
		"trailer missing":    bytes.Join(lines[:len(lines)-2], nil),
		"no header":          without(0),
		"row missing":        without(5),
		"duplicate row":      with(5, string(bytes.TrimSpace(lines[5]))),
		"newer format":       bytes.Replace(good, []byte(`{"format":1}`), []byte(`{"format":2}`), 1),
		"unknown table":      with(3, `{"table":"rollouts","row":{"id":"x"}}`),
		"unknown field":      with(3, `{"table":"tenants","row":{"id":"x","color":"red"}}`),
		"unknown line":       with(3, `{"comment":"x"}`),
		"row without ID":     with(3, `{"table":"tenants","row":{}}`),
		"null row":           with(3, `{"table":"manifests","row":null}`),
		"table without row":  with(3, `{"table":"tokens"}`),
		"row of wrong type":  with(3, `{"table":"tenants","row":[]}`),
		"empty object":       with(3, `{}`),
		"data after trailer": append(bytes.Clone(good), "{}\n"...),
		"not JSON":           []byte("PK\x03\x04\n"),
	} {
		t.Run(name, func(t *testing.T) {
			s := populatedStore(t)
			before := hash(t, s)
			if err := s.Restore(bytes.NewReader(in)); !errors.Is(err, fleet.ErrCorrupt) {
				t.Errorf("got %v, want ErrCorrupt", err)
			}
			if hash(t, s) != before {
				t.Error("failed restore changed the state")
			}
		})
	}
}

func TestRestore_BitFlips(t *testing.T) {
	good := snapshot(t, smallStore())
	s := state.New()
	if err := s.Restore(bytes.NewReader(good)); err != nil {
		t.Fatal(err)
	}
	want := hash(t, s)
	for i := range good {
		for bit := range 8 {
			bad := bytes.Clone(good)
			bad[i] ^= 1 << bit
			err := s.Restore(bytes.NewReader(bad))
			// JSON keys are case-insensitive, so changing the case of a trailer key is harmless. Every other flip must
			// be rejected.
			if err != nil && !errors.Is(err, fleet.ErrCorrupt) || err == nil && !bytes.EqualFold(bad, good) {
				t.Fatalf("byte %d (%q), bit %d: %v", i, good[i], bit, err)
			}
		}
		if hash(t, s) != want {
			t.Fatalf("byte %d (%q): failed restore changed the state", i, good[i])
		}
	}
	for n := range good {
		if err := s.Restore(bytes.NewReader(good[:n])); !errors.Is(err, fleet.ErrCorrupt) {
			t.Fatalf("truncated to %d bytes: got %v, want ErrCorrupt", n, err)
		}
	}
}

func smallStore() *state.Store {
	s := state.New()
	tx := s.Write()
	tx.SetIndex(3)
	tx.PutTenant(fleet.Tenant{ID: "acme", Meta: meta(1)})
	tx.PutHost(fleet.Host{Name: "a.example.com", Tenant: "acme", Meta: meta(2)})
	tx.PutManifest(fleet.GroupManifest{Group: "default", Kind: fleet.ManifestConfig, Meta: meta(3)})
	tx.Commit()
	return s
}

func TestSnapshot_IOError(t *testing.T) {
	disk := errors.New("disk failure")
	err := state.New().Restore(failingIO{disk})
	if !errors.Is(err, disk) || errors.Is(err, fleet.ErrCorrupt) {
		t.Errorf("got %v", err)
	}
	if _, err := populatedStore(t).Read().WriteTo(failingIO{disk}); !errors.Is(err, disk) {
		t.Errorf("got %v", err)
	}
}

type failingIO struct{ err error }

func (b failingIO) Read([]byte) (int, error)  { return 0, b.err }
func (b failingIO) Write([]byte) (int, error) { return 0, b.err }
