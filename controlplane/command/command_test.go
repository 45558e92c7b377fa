package command_test

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

var update = flag.Bool("update", false, "rewrite the golden files (never after a release)")

var equal = []cmp.Option{
	cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{}), cmpopts.EquateEmpty(),
	cmp.Comparer(func(a, b time.Time) bool { return a.Equal(b) }),
}

func header() command.Header {
	return command.Header{
		Time:      time.Date(2026, 11, 5, 1, 2, 3, 456, time.UTC),
		Actor:     fleet.Actor{Name: "tok-1", Party: fleet.Client, Source: "192.0.2.7"},
		RequestID: "req-1",
		Reason:    "because \"<it>\" is needed",
	}
}

// entry returns a log entry with the given JSON payload.
func entry(t command.Type, payload string) []byte {
	return append(binary.AppendUvarint([]byte{1}, uint64(t)), payload...)
}

// emptyBody returns the zero body of a command type.
func emptyBody(t *testing.T, typ command.Type) command.Body {
	t.Helper()
	_, b, err := command.Decode(entry(typ, `{"header":{"time":"2026-01-01T00:00:00Z","name":"","party":""},"body":{}}`))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func golden(typ command.Type) string {
	return filepath.Join("testdata", fmt.Sprintf("%02d_%s.bin", typ, typ))
}

// TestEncode_Golden compares the encoding of every command, with all fields set, to its golden file.
func TestEncode_Golden(t *testing.T) {
	for _, typ := range command.Types() {
		t.Run(typ.String(), func(t *testing.T) {
			body := emptyBody(t, typ)
			fill(t, body)
			got, err := command.Encode(header(), body)
			if err != nil {
				t.Fatal(err)
			}
			if *update {
				if err := os.WriteFile(golden(typ), got, 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden(typ))
			if err != nil {
				t.Fatal(err, "(run the test with -update after adding a command)")
			}
			if !bytes.Equal(want, got) {
				t.Errorf("encoding changed, which breaks existing logs and mixed-version clusters; add a new command instead:\n%s",
					cmp.Diff(string(want), string(got)))
			}
			h, decoded, err := command.Decode(want)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(body, decoded, equal...); diff != "" {
				t.Error(diff)
			}
			if diff := cmp.Diff(header(), h, equal...); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestGoldenFiles_RoundTrip(t *testing.T) {
	files, err := filepath.Glob("testdata/*.bin")
	if err != nil || len(files) != len(command.Types()) {
		t.Fatalf("got %d golden files (%v), want one for each of %d commands", len(files), err, len(command.Types()))
	}
	for _, f := range files {
		want, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		h, b, err := command.Decode(want)
		if err != nil {
			t.Errorf("%s: %v", f, err)
			continue
		}
		if name := fmt.Sprintf("%02d_%s.", b.Type(), b.Type()); !strings.HasPrefix(filepath.Base(f), name) {
			t.Errorf("%s contains command %s", f, name)
		}
		if got, err := command.Encode(h, b); err != nil || !bytes.Equal(want, got) {
			t.Errorf("%s: %v\n%s", f, err, cmp.Diff(string(want), string(got)))
		}
	}
}

func TestTypes_NumbersAndNames(t *testing.T) {
	seen := map[string]bool{}
	for i, typ := range command.Types() {
		if int(typ) != i+1 {
			t.Errorf("command %s has number %d, want %d", typ, typ, i+1)
		}
		if b := emptyBody(t, typ); b.Type() != typ {
			t.Errorf("body of command %d has type %d", typ, b.Type())
		}
		if n := typ.String(); seen[n] || strings.HasPrefix(n, "command_") {
			t.Errorf("command %d has a duplicate or default name %q", typ, n)
		}
		seen[typ.String()] = true
	}
	if got := command.Type(999).String(); got != "command_999" {
		t.Errorf("name of unknown command = %q, want command_999", got)
	}
}

func TestDecode_Invalid(t *testing.T) {
	const head = `"header":{"time":"2026-01-01T00:00:00Z","name":"a","party":"vendor"}`
	good := entry(command.TypeMemberRetire, `{`+head+`,"body":{"id":"m1"}}`)
	if _, _, err := command.Decode(good); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		in      []byte
		wantErr string
	}{
		"nothing":                 {nil, "format"},
		"format byte only":        {[]byte{1}, "format"},
		"unknown format":          {append([]byte{command.Format + 1}, good[1:]...), "older than the cluster"},
		"command 0":               {entry(0, `{`+head+`,"body":{}}`), "unknown command 0"},
		"unknown command":         {entry(command.Type(len(command.Types())+1), `{`+head+`,"body":{}}`), "upgrade it"},
		"type overflows uint16":   {append(binary.AppendUvarint([]byte{1}, 1<<16+3), good[2:]...), "65539"},
		"unterminated varint":     {append([]byte{1}, bytes.Repeat([]byte{0xff}, 12)...), "unknown command"},
		"no payload":              {good[:2], "decode"},
		"truncated payload":       {good[:len(good)-3], "decode"},
		"trailing bytes":          {append(bytes.Clone(good), ' ', '0'), "after the value"},
		"second JSON value":       {append(bytes.Clone(good), '{', '}'), "after the value"},
		"unknown top-level field": {entry(command.TypeMemberRetire, `{`+head+`,"body":{"id":"m1"},"x":1}`), "unknown field"},
		"unknown header field": {
			entry(command.TypeMemberRetire, `{"header":{"time":"2026-01-01T00:00:00Z","x":1},"body":{}}`), "unknown field",
		},
		"unknown body field": {
			entry(command.TypeMemberRetire, `{`+head+`,"body":{"id":"m1","force":true}}`), "unknown field",
		},
		"body of another command":  {entry(command.TypeNodesReport, `{`+head+`,"body":{"id":"m1"}}`), "unknown field"},
		"wrong value type":         {entry(command.TypeMemberRetire, `{`+head+`,"body":{"id":7}}`), "decode member_retire"},
		"no body":                  {entry(command.TypeMemberRetire, `{`+head+`}`), "decode member_retire"},
		"invalid time":             {entry(command.TypeMemberRetire, `{"header":{"time":"yesterday"},"body":{}}`), "decode"},
		"payload is not an object": {entry(command.TypeMemberRetire, `[]`), "decode"},
	} {
		t.Run(name, func(t *testing.T) {
			_, b, err := command.Decode(tc.in)
			if !errors.Is(err, fleet.ErrCorrupt) || b != nil {
				t.Fatalf("got %v, %v, want nil and ErrCorrupt", b, err)
			}
			if !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("error %q does not contain %q", err, tc.wantErr)
			}
		})
	}
}

func TestEncode_TooLarge(t *testing.T) {
	fits := command.EntryPut{Key: "k", Value: make([]byte, command.MaxBytes*3/4-1024)}
	if b, err := command.Encode(header(), fits); err != nil || len(b) > command.MaxBytes {
		t.Fatal(len(b), err)
	}
	_, err := command.Encode(header(), command.EntryPut{Key: "k", Value: make([]byte, command.MaxBytes)})
	if !errors.Is(err, fleet.ErrTooLarge) || !strings.Contains(err.Error(), "entry_put") {
		t.Errorf("got %v", err)
	}
}

func TestEncode_MarshalError(t *testing.T) {
	h := header()
	h.Time = time.Date(10_000, 1, 1, 0, 0, 0, 0, time.UTC)
	if _, err := command.Encode(h, command.MemberRetire{ID: "m1"}); err == nil ||
		!strings.Contains(err.Error(), "encode member_retire") {
		t.Errorf("got %v", err)
	}
}

func TestEncode_InvalidUTF8(t *testing.T) {
	b, err := command.Encode(header(), command.EntryDelete{Key: "a\xff\x00b"})
	if err != nil {
		t.Fatal(err)
	}
	h, body, err := command.Decode(b)
	if err != nil {
		t.Fatal(err)
	}
	if got := body.(*command.EntryDelete).Key; got != "a\ufffd\x00b" {
		t.Errorf("key = %q, want invalid bytes replaced", got)
	}
	again, err := command.Encode(h, body)
	if err != nil {
		t.Fatal(err)
	}
	if _, same, err := command.Decode(again); err != nil || !cmp.Equal(body, same) {
		t.Errorf("%v: %v then %v", err, body, same)
	}
}

func FuzzDecode(f *testing.F) {
	files, _ := filepath.Glob("testdata/*.bin")
	for _, name := range files {
		if b, err := os.ReadFile(name); err == nil {
			f.Add(b)
		}
	}
	f.Add(entry(command.TypeMemberRetire, `{"header":{"time":"2026-01-01T00:00:00+02:00"},"body":null}`))
	f.Fuzz(func(t *testing.T, in []byte) {
		h, b, err := command.Decode(in)
		if err != nil {
			if !errors.Is(err, fleet.ErrCorrupt) {
				t.Fatalf("got %v, want ErrCorrupt", err)
			}
			return
		}
		first, err := command.Encode(h, b)
		if err != nil {
			if errors.Is(err, fleet.ErrTooLarge) || json.Valid(in) {
				return
			}
			t.Fatalf("re-encode: %v", err)
		}
		h2, b2, err := command.Decode(first)
		if err != nil {
			t.Fatalf("decode re-encoded entry: %v\n%s", err, first)
		}
		second, err := command.Encode(h2, b2)
		if err != nil || !bytes.Equal(first, second) {
			t.Fatalf("encoding is not stable: %v\n%s\n%s", err, first, second)
		}
	})
}

func TestEncode_IdempotencyKey(t *testing.T) {
	h := header()
	plain, err := command.Encode(h, command.MemberRetire{ID: "m1"})
	if err != nil || bytes.Contains(plain, []byte("idempotency")) {
		t.Fatalf("%v: %s", err, plain)
	}
	h.Idempotency = &command.IdempotencyKey{
		Caller: "token/tok-1", Key: "k", Request: "sum", Expires: time.Date(2026, 11, 6, 1, 2, 3, 0, time.UTC),
	}
	got, err := command.Encode(h, command.MemberRetire{ID: "m1"})
	if err != nil {
		t.Fatal(err)
	}
	const want = `"idempotency":{"caller":"token/tok-1","key":"k","request":"sum","expires":"2026-11-06T01:02:03Z"}}`
	if !bytes.Contains(got, []byte(want)) {
		t.Errorf("encoding changed: %s", got)
	}
	if decoded, _, err := command.Decode(got); err != nil || !cmp.Equal(h, decoded, equal...) {
		t.Errorf("%v: %+v", err, decoded)
	}
}

// fill recursively sets every field of b so that the golden files cover the whole encoding.
func fill(t *testing.T, b command.Body) {
	t.Helper()
	fillValue(t, reflect.ValueOf(b).Elem(), strings.ToLower(reflect.TypeOf(b).Elem().Name()))
}

func fillValue(t *testing.T, v reflect.Value, name string) {
	t.Helper()
	switch v.Interface().(type) {
	case time.Time:
		v.Set(reflect.ValueOf(time.Date(2026, 11, 5, 1, 2, 3, 0, time.UTC)))
		return
	case netip.Addr:
		v.Set(reflect.ValueOf(netip.MustParseAddr("192.0.2.1")))
		return
	case netip.Prefix:
		v.Set(reflect.ValueOf(netip.MustParsePrefix("10.0.0.0/8")))
		return
	}
	switch v.Kind() { //nolint:exhaustive // no command has fields of the other kinds
	case reflect.Struct:
		for i := range v.NumField() {
			fillValue(t, v.Field(i), strings.ToLower(v.Type().Field(i).Name))
		}
	case reflect.String:
		v.SetString(name)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int64:
		v.SetInt(int64(len(name)))
	case reflect.Uint8, reflect.Uint16, reflect.Uint64:
		v.SetUint(uint64(len(name)))
	case reflect.Float64:
		v.SetFloat(float64(len(name)))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fillValue(t, v.Index(0), name)
		fillValue(t, v.Index(1), name+"2")
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillValue(t, v.Elem(), name)
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fillValue(t, key, name)
		fillValue(t, value, name)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	default:
		t.Fatalf("cannot fill %s of kind %s", name, v.Kind())
	}
}
