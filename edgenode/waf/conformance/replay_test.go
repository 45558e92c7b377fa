package conformance_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	written "github.com/edgefleet/edgefleet/fleet/sample"
)

var update = flag.Bool("update", false, "regenerate the replay corpus of package waf")

// The replay corpus of package waf must be the current sample of these corpora.
func TestReplayCorpus_IsUpToDate(t *testing.T) {
	const file = "../replay.jsonl"
	var want bytes.Buffer
	for _, r := range append(everyNth(readBenign(t, "testdata/benign"), 4),
		everyNth(readAttacks(t, "testdata/attacks"), 13)...) {
		s, err := written.Raw(r.raw())
		if err != nil {
			t.Fatalf("%s: %v", r.name, err)
		}
		b, err := json.Marshal(waf.ReplayRequest{Attack: r.attack, Request: s})
		if err != nil {
			t.Fatal(err)
		}
		want.Write(append(b, '\n'))
	}
	if *update {
		if err := os.WriteFile(file, want.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, want.Bytes()) {
		t.Errorf("%s is out of date (%v): run go test ./edgenode/waf/conformance -run %s -update", file, err, t.Name())
	}
}
