package managed_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

func content() managed.Content {
	return managed.Content{
		Setup: "SecAction \"id:900000,phase:1,pass\"\n",
		Files: map[string]string{
			"REQUEST-941.conf": "# a comment\nSecRule ARGS \"@rx <script\" \\\n  \"id:941100,phase:2,msg:'Script'\"\nSecRule ARGS \"@rx a\" \"id:941110,chain\"\n  SecRule ARGS \"@rx b\"\n",
			"words.data":       "one\ntwo\n",
		},
		Detectors:  []managed.Detector{{ID: 945100, Operator: "@rx x", Message: "Found"}},
		Exclusions: []managed.Exclusion{{Rules: []int{941100, 941110}, Only: "<", Reason: "prose"}},
	}
}

func TestEncode_IsDeterministic(t *testing.T) {
	a, err := content().Encode()
	if err != nil {
		t.Fatal(err)
	}
	decoded, err := managed.Decode(a)
	if err != nil {
		t.Fatal(err)
	}
	b, err := decoded.Encode()
	if err != nil || !bytes.Equal(a, b) {
		t.Fatal(err, cmp.Diff(string(a), string(b)))
	}
}

func TestDecode_Errors(t *testing.T) {
	good, err := content().Encode()
	if err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct{ text, wantErr string }{
		"unsupported format": {strings.Replace(string(good), `"format": 1`, `"format": 2`, 1), "upgrade"},
		"unknown field":      {strings.Replace(string(good), `"setup"`, `"set-up"`, 1), "set-up"},
		"path as a name":     {strings.Replace(string(good), "words.data", "../words.data", 1), "invalid file name"},
		"no rules":           {strings.Replace(string(good), "941.conf", "941.txt", 1), "no rules"},
		"detector without id": {
			strings.Replace(string(good), `"id": 945100`, `"id": 0`, 1), `detector 1 ("Found") has no id`,
		},
		"not JSON": {"GIF89a", "decode"},
	} {
		if _, err := managed.Decode([]byte(test.text)); err == nil || !strings.Contains(err.Error(), test.wantErr) {
			t.Errorf("%s: unexpected error %v", name, err)
		}
	}
	if _, err := managed.Decode(make([]byte, managed.MaxBytes+1)); !errors.Is(err, fleet.ErrTooLarge) {
		t.Error(err)
	}
}

func TestDiff(t *testing.T) {
	a, b := content(), content()
	b.Files = map[string]string{
		"REQUEST-941.conf": strings.Replace(a.Files["REQUEST-941.conf"], "@rx b", "@rx c", 1) +
			"SecRule ARGS \"@rx n\" \"id:941120,msg:'New'\"\n",
		"words.data": "one\n",
	}
	b.Detectors = nil
	b.Exclusions = []managed.Exclusion{{Rules: []int{941100}, Only: "<", Reason: "prose"}}
	want := []managed.Change{
		{Kind: "detector", Name: "945100", Change: "removed", Note: "Found"},
		{Kind: "exclusion", Name: "941110", Change: "removed", Note: "prose"},
		{Kind: "list", Name: "words.data", Change: "changed"},
		{Kind: "rule", Name: "941110", Change: "changed"},
		{Kind: "rule", Name: "941120", Change: "added", Note: "New"},
	}
	if diff := cmp.Diff(want, managed.Diff(a, b)); diff != "" {
		t.Error(diff)
	}
	if same := managed.Diff(a, content()); len(same) > 0 {
		t.Error(same)
	}
}

func FuzzDecode(f *testing.F) {
	good, err := content().Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := managed.Decode(b)
		if err != nil {
			return
		}
		if _, err := c.Encode(); err != nil {
			t.Error(err)
		}
		managed.Diff(c, content())
	})
}
