package waf_test

import (
	"errors"
	"maps"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

// unusual has many special characters, which match only at higher paranoia levels.
const unusual = "/?q=~!@%23$%25%5E%26*()_%2B=%7B%7D[]"

func TestInspect_PerHostSensitivity(t *testing.T) {
	e := newEngine(t)
	for name, test := range map[string]struct {
		uri       string
		set       fleet.Sensitivity
		malicious bool
	}{
		"special characters at the default level": {unusual, fleet.Sensitivity{}, false},
		"special characters at level 4":           {unusual, fleet.Sensitivity{ParanoiaLevel: 4}, true},
		"level 4 with a high threshold":           {unusual, fleet.Sensitivity{ParanoiaLevel: 4, Threshold: 1000}, false},
		"an attack":                               {sqli.uri, fleet.Sensitivity{}, true},
		"attack with a high threshold":            {sqli.uri, fleet.Sensitivity{Threshold: 1000}, false},
	} {
		t.Run(name, func(t *testing.T) {
			in := testRequest{uri: test.uri}.input(fleet.ModeBlock)
			in.Sensitivity = test.set
			d := e.Inspect(t.Context(), in)
			if d.Malicious != test.malicious || d.EngineError != nil {
				t.Fatalf("unexpected decision %+v", d)
			}
			want := sample.ManagedVerdict{
				Release: fleet.BuiltIn, Level: max(1, test.set.ParanoiaLevel), Threshold: 5, Score: d.Managed.Score,
			}
			if test.set.Threshold > 0 {
				want.Threshold = test.set.Threshold
			}
			if d.Managed != want || (d.Managed.Score >= want.Threshold) != test.malicious {
				t.Errorf("managed %+v, want %+v", d.Managed, want)
			}
		})
	}
}

func TestLoad_ReplacesBuiltInRules(t *testing.T) {
	e := newEngine(t)
	builtIn, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	next := builtIn
	next.Detectors = append([]managed.Detector{{
		ID: 945900, Targets: "ARGS", Operator: "@streq xyzzy", Transformations: "t:none", Tag: "attack-rce",
		Message: "Magic word", Reason: "a test",
	}}, builtIn.Detectors...)
	release, err := e.Load("1.2.3", next)
	if err != nil {
		t.Fatal(err)
	}
	in := testRequest{uri: "/?q=xyzzy"}.input(fleet.ModeBlock)
	if d := e.Inspect(t.Context(), in); d.Block {
		t.Fatalf("the built-in rules block the test word: %+v", d)
	}
	in.Managed = release
	d := e.Inspect(t.Context(), in)
	if !d.Block || d.Managed.Release != "1.2.3" || len(d.Events) != 1 || d.Events[0].Rules[0].ID != "945900" {
		t.Fatalf("unexpected decision %+v", d)
	}
}

// A long-running node loads many releases, so unused ones must be garbage collected.
func TestLoad_UnusedRulesAreFreed(t *testing.T) {
	e := newEngine(t)
	builtIn, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	freed := make(chan struct{})
	func() {
		m, err := e.Load("1.0.0", builtIn)
		if err != nil {
			t.Fatal(err)
		}
		runtime.AddCleanup(m, func(c chan struct{}) { close(c) }, freed)
	}()
	for range 10 {
		runtime.GC()
		select {
		case <-freed:
			return
		case <-time.After(100 * time.Millisecond):
		}
	}
	t.Error("the rules were not garbage collected")
}

func TestLoad_Errors(t *testing.T) {
	e := newEngine(t)
	builtIn, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	with := func(name, text string) managed.Content {
		c := builtIn
		c.Files = maps.Clone(builtIn.Files)
		c.Files[name] = text
		return c
	}
	duplicate := builtIn
	duplicate.Exclusions = append(duplicate.Exclusions[:len(duplicate.Exclusions):len(duplicate.Exclusions)],
		managed.Exclusion{Rules: []int{942100}, Reason: "again"})
	for name, test := range map[string]struct {
		content managed.Content
		wantErr string
	}{
		"rules match everything": {
			with("REQUEST-912.conf",
				`SecAction "id:912900,phase:2,pass,msg:'All',setvar:tx.inbound_anomaly_score_pl1=+5"`),
			"block legitimate requests",
		},
		"rules match nothing": {
			with("REQUEST-902.conf", `SecAction "id:902900,phase:2,pass,nolog,ctl:ruleRemoveById=930000-942999"`),
			"miss attacks",
		},
		"unknown directive": {with("REQUEST-998.conf", "SecNonsense on\n"), "secnonsense"},
		"invalid expression": {
			with("REQUEST-998.conf", `SecRule ARGS "@rx (" "id:998000,phase:2,pass"`), "missing closing )",
		},
		"include of a local file": {with("REQUEST-998.conf", "Include /etc/passwd\n"), "/etc/passwd"},
		"missing word list": {
			with("REQUEST-998.conf", `SecRule ARGS "@pmFromFile /etc/hostname" "id:998000,phase:2,pass"`), "hostname",
		},
		"two exclusions of one rule": {duplicate, "942100"},
		"rule without an ID": {
			with("REQUEST-998.conf", `SecRule ARGS "@streq xyzzy" "phase:2,pass,msg:'Magic word'"`),
			`add id:NUMBER to the actions of SecRule ARGS "@streq xyzzy"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := e.Load("9.9.9", test.content)
			if !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), test.wantErr) ||
				!strings.Contains(err.Error(), "9.9.9") {
				t.Errorf("got %v, want ErrInvalid with the version and %q", err, test.wantErr)
			}
		})
	}
}

func TestReplay_RejectsRegressions(t *testing.T) {
	builtIn, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name    string
		change  func(*managed.Content)
		wantErr string // empty if the release passes
	}{
		{name: "built-in rules", change: func(*managed.Content) {}},
		{name: "blocks all forms", wantErr: "benign requests", change: func(c *managed.Content) {
			c.Detectors = append([]managed.Detector{{
				ID: 9501900, Targets: "REQUEST_HEADERS:Content-Type", Operator: "@rx ^(application|multipart)",
				Transformations: "t:none", Tag: "attack-generic", Message: "Form", Reason: "none",
			}}, c.Detectors...)
		}},
		{name: "misses injections", wantErr: "attacks", change: func(c *managed.Content) {
			c.Exclusions = append([]managed.Exclusion{{Rules: []int{932160, 930120, 941110, 941160}, Reason: "none"}},
				c.Exclusions...)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			content := builtIn
			c.change(&content)
			m, err := newEngine(t).Load("9.9.9", content)
			if err != nil {
				t.Fatal(err)
			}
			err = newEngine(t).Replay(t.Context(), m)
			if c.wantErr == "" && err != nil ||
				c.wantErr != "" && (!errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), c.wantErr)) {
				t.Errorf("got %v, want error %q", err, c.wantErr)
			}
		})
	}
}

func TestReplay_RejectsSlowRelease(t *testing.T) {
	if err := waf.CompareDurations(3*time.Second, time.Second); err != nil {
		t.Error(err)
	}
	if err := waf.CompareDurations(5*time.Second, time.Second); !errors.Is(err, fleet.ErrInvalid) ||
		!strings.Contains(err.Error(), "5.0 times as long") {
		t.Error(err)
	}
}
