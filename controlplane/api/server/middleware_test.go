package server

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestUnmarshal_RejectsDuplicateKeys(t *testing.T) {
	for in, ok := range map[string]bool{
		`{"a":1,"b":{"a":2},"c":[{"a":3},{"a":4}]}`: true,
		`["a","a",{"x":"a"},"a"]`:                   true,
		`"a"`:                                       true,
		`{"a":"b","b":"a"}`:                         true,
		`{"a":1,"a":1}`:                             false,
		`{"a":1,"A":1}`:                             false,
		`{"a":1,"\u0061":1}`:                        false,
		`{"x":{"a":[],"b":{},"a":[]}}`:              false,
		`[{"a":{"b":1},"a":2}]`:                     false,
		`{"a":1`:                                    false,
		`{"a":1}x`:                                  false,
		``:                                          false,
		strings.Repeat("[", 33):                     false,
		strings.Repeat("[", 32) + strings.Repeat("]", 32): true,
	} {
		var v any
		if err := unmarshal([]byte(in), &v); (err == nil) != ok {
			t.Errorf("%s: %v", in, err)
		}
	}
}

// FuzzUnmarshal checks that accepted JSON has no duplicate keys, so that all decoders agree on it.
func FuzzUnmarshal(f *testing.F) {
	for _, seed := range []string{
		`{"a":1,"A":2}`, `[{"a":[{}]}]`, `{"a":{"a":"a"},"b":"a"}`, `{"a":1}{}`, `"\ud800"`, "{\"\xff\":1,\"\xfe\":2}",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		var v any
		if unmarshal(in, &v) != nil {
			return
		}
		var want any
		if err := json.Unmarshal(in, &want); err != nil || !cmp.Equal(v, want) {
			t.Errorf("%q: %v, %v", in, v, want)
		}
		out, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Count(out, []byte(`":`)) < bytes.Count(compact(t, in), []byte(`":`)) {
			t.Errorf("%q lost a key: %s", in, out)
		}
	})
}

func compact(t *testing.T, in []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := json.Compact(&b, in); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}
