package configfile_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/configfile"
)

type config struct {
	Name    string            `yaml:"name"`
	Timeout time.Duration     `yaml:"timeout"`
	Listen  []string          `yaml:"listen"`
	Labels  map[string]string `yaml:"labels"`
	WAF     struct {
		Paranoia int  `yaml:"paranoia"`
		Strict   bool `yaml:"strict"`
	} `yaml:"waf"`
}

func noCheck() error { return nil }

func TestLoad_AllTypes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c.yaml")
	content := "# a comment\nname: edge 1\ntimeout: 1m30s\nlisten:\n  - 127.0.0.1:1\n  - '[::1]:2'\nlabels: {a: b}\nwaf:\n  paranoia: 2\n  strict: true\n"
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	want := config{
		Name: "edge 1", Timeout: 90 * time.Second, Listen: []string{"127.0.0.1:1", "[::1]:2"},
		Labels: map[string]string{"a": "b"},
	}
	want.WAF.Paranoia, want.WAF.Strict = 2, true
	var got config
	if err := configfile.Load(path, &got, noCheck); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestParse_KeepsDefaults(t *testing.T) {
	for _, content := range []string{"", "# nothing\n", "---\n", "waf:\n  paranoia: 1\n"} {
		c := config{Name: "default"}
		if err := configfile.Parse("c.yaml", []byte(content), &c, noCheck); err != nil {
			t.Errorf("%q: %v", content, err)
		}
		if c.Name != "default" {
			t.Errorf("%q: name is %q", content, c.Name)
		}
	}
}

func TestParse_LocatesDecodeErrors(t *testing.T) {
	for name, tc := range map[string]struct{ content, field, wantPrefix string }{
		"unknown field":        {"name: a\nnick: b\n", "", `c.yaml:2: unknown field "nick"`},
		"nested unknown field": {"name: a\nwaf:\n  paranoia: 1\n  paranoid: 2\n", "", `c.yaml:4: unknown field "paranoid"`},
		"duplicate field":      {"name: a\nname: b\n", "", "c.yaml:2"},
		"text for a number":    {"name: a\nwaf:\n  paranoia: high\n", "paranoia", "c.yaml:3: paranoia: "},
		"list for text":        {"name: [a]\n", "name", "c.yaml:1: name: "},
		"invalid duration":     {"name: a\ntimeout: soon\n", "timeout", "c.yaml:2: timeout: "},
		"top-level list":       {"- a\n", "", "c.yaml"},
		"tab":                  {"waf:\n\tparanoia: 1\n", "", "c.yaml:2"},
		"unterminated quote":   {"name: \"a\n", "", "c.yaml:1"},
		"a second document":    {"name: a\n---\nname: b\n", "", "c.yaml"},
		"binary data":          {"name: \x00\x01\xff\n", "", "c.yaml"},
	} {
		t.Run(name, func(t *testing.T) {
			var c config
			err := configfile.Parse("c.yaml", []byte(tc.content), &c, noCheck)
			var e *fleet.Error
			if !errors.As(err, &e) || !errors.Is(err, fleet.ErrInvalid) {
				t.Fatalf("got %v with %+v, want ErrInvalid", err, c)
			}
			if !strings.HasPrefix(e.Message, tc.wantPrefix) || strings.ContainsAny(e.Message, "\n\x00") {
				t.Errorf("got %q, want a single line that starts with %q", e.Message, tc.wantPrefix)
			}
			if tc.field != "" && e.Field != tc.field {
				t.Errorf("field is %q, want %q", e.Field, tc.field)
			}
		})
	}
}

func TestParse_LocatesCheckErrors(t *testing.T) {
	content := []byte("name: a\n\nwaf:\n  # how strict\n  paranoia: 9\nlisten:\n  - a\n  - b\n")
	for field, wantPrefix := range map[string]string{
		"waf.paranoia": "c.yaml:5: waf.paranoia: 9 is too large",
		"name":         "c.yaml:1: name: 9 is too large",
		"listen[1]":    "c.yaml:8: listen[1]: 9 is too large",
		"waf.missing":  "c.yaml:1: waf.missing: 9 is too large",
		"":             "c.yaml:1: ",
		"$[*..":        "c.yaml:1: ",
	} {
		var c config
		err := configfile.Parse("c.yaml", content, &c, func() error { return fleet.Invalid(field, "9 is too large") })
		var e *fleet.Error
		if !errors.As(err, &e) || !strings.HasPrefix(e.Message, wantPrefix) || e.Field != field {
			t.Errorf("%q: %v", field, err)
		}
	}
	var c config
	err := configfile.Parse("c.yaml", content, &c, func() error { return fleet.Invalid("name", "first\nsecond") })
	if err == nil || strings.Contains(err.Error(), "\n") {
		t.Errorf("more than one line: %q", err)
	}
	other := errors.New("disk failure")
	if err := configfile.Parse("c.yaml", content, &c, func() error { return other }); !errors.Is(err, other) {
		t.Errorf("got %v, want the check's error", err)
	}
}

func TestLoad_UnreadableFile(t *testing.T) {
	var c config
	missing := filepath.Join(t.TempDir(), "none.yaml")
	if err := configfile.Load(missing, &c, noCheck); !errors.Is(err, fleet.ErrInvalid) ||
		!strings.Contains(err.Error(), missing) {
		t.Errorf("got %v, want ErrInvalid with the path", err)
	}
	if err := configfile.Load(t.TempDir(), &c, noCheck); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("a directory: %v", err)
	}
	big := filepath.Join(t.TempDir(), "big.yaml")
	if err := os.WriteFile(big, []byte("# "+strings.Repeat("x", 1<<20)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := configfile.Load(big, &c, noCheck); !errors.Is(err, fleet.ErrTooLarge) {
		t.Errorf("a large file: %v", err)
	}
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{
		"name: a\nwaf:\n  paranoia: 1\n", "a: &a [*a]", "name: !!binary x", "? {}\n: x", "name: |\n  a\n", "<<: {name: a}",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var c config
		err := configfile.Parse("c.yaml", b, &c, func() error { return fleet.Invalid("waf.paranoia", "no") })
		if err == nil {
			t.Fatal("Parse ignored the failed check")
		}
		if strings.ContainsAny(err.Error(), "\n\r") {
			t.Errorf("more than one line: %q", err)
		}
	})
}
