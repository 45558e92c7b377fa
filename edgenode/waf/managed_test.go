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

// unusual is found at higher levels only: many characters that are neither letters nor digits.
const unusual = "/?q=~!@%23$%25%5E%26*()_%2B=%7B%7D[]"

func TestEachHostHasALevelAndAThresholdOfItsOwn(t *testing.T) {
	e := newEngine(t)
	for name, test := range map[string]struct {
		uri       string
		set       fleet.Sensitivity
		malicious bool
	}{
		"unusual characters at the node's level": {unusual, fleet.Sensitivity{}, false},
		"unusual characters at the level of all": {unusual, fleet.Sensitivity{ParanoiaLevel: 4}, true},
		"at the level of all, with patience":     {unusual, fleet.Sensitivity{ParanoiaLevel: 4, Threshold: 1000}, false},
		"an attack":                              {sqli.uri, fleet.Sensitivity{}, true},
		"an attack, with patience":               {sqli.uri, fleet.Sensitivity{Threshold: 1000}, false},
	} {
		t.Run(name, func(t *testing.T) {
			in := sent{uri: test.uri}.input(fleet.ModeBlock)
			in.Sensitivity = test.set
			d := e.Inspect(t.Context(), in)
			if d.Malicious != test.malicious || d.EngineError != nil {
				t.Fatalf("%+v", d)
			}
			want := sample.ManagedVerdict{Release: fleet.BuiltIn, Level: max(1, test.set.ParanoiaLevel), Threshold: 5, Score: d.Managed.Score}
			if test.set.Threshold > 0 {
				want.Threshold = test.set.Threshold
			}
			if d.Managed != want || (d.Managed.Score >= want.Threshold) != test.malicious {
				t.Errorf("managed %+v, want %+v", d.Managed, want)
			}
		})
	}
}

func TestAReleaseReplacesTheRulesOfTheProgram(t *testing.T) {
	e := newEngine(t)
	linked, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	next := linked
	next.Detectors = append([]managed.Detector{{
		ID: 945900, Targets: "ARGS", Operator: "@streq xyzzy", Transformations: "t:none", Tag: "attack-rce", Message: "Magic word", Reason: "a test",
	}}, linked.Detectors...)
	release, err := e.Load("1.2.3", next)
	if err != nil {
		t.Fatal(err)
	}
	in := sent{uri: "/?q=xyzzy"}.input(fleet.ModeBlock)
	if d := e.Inspect(t.Context(), in); d.Block {
		t.Fatalf("the program's own rules know the word: %+v", d)
	}
	in.Managed = release
	d := e.Inspect(t.Context(), in)
	if !d.Block || d.Managed.Release != "1.2.3" || len(d.Events) != 1 || d.Events[0].Rules[0].ID != "945900" {
		t.Fatalf("%+v", d)
	}
}

// TestRulesThatAreNotUsedAnyMoreAreFreed swaps releases as a node does that lives for long.
func TestRulesThatAreNotUsedAnyMoreAreFreed(t *testing.T) {
	e := newEngine(t)
	linked, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	freed := make(chan struct{})
	func() {
		m, err := e.Load("1.0.0", linked)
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
	t.Error("something still holds the rules")
}

func TestRulesThatDoNotLoadSayWhy(t *testing.T) {
	e := newEngine(t)
	linked, err := waf.BuiltIn()
	if err != nil {
		t.Fatal(err)
	}
	with := func(name, text string) managed.Content {
		c := linked
		c.Files = maps.Clone(linked.Files)
		c.Files[name] = text
		return c
	}
	twice := linked
	twice.Exclusions = append(twice.Exclusions[:len(twice.Exclusions):len(twice.Exclusions)], managed.Exclusion{Rules: []int{942100}, Reason: "again"})
	for name, test := range map[string]struct {
		content managed.Content
		says    string
	}{
		"rules that find everything":          {with("REQUEST-912.conf", `SecAction "id:912900,phase:2,pass,msg:'All',setvar:tx.inbound_anomaly_score_pl1=+5"`), "block people"},
		"rules that find nothing":             {with("REQUEST-902.conf", `SecAction "id:902900,phase:2,pass,nolog,ctl:ruleRemoveById=930000-942999"`), "let attacks pass"},
		"a directive that there is not":       {with("REQUEST-998.conf", "SecNonsense on\n"), "secnonsense"},
		"an expression that does not compile": {with("REQUEST-998.conf", `SecRule ARGS "@rx (" "id:998000,phase:2,pass"`), "missing closing )"},
		"a file of the node":                  {with("REQUEST-998.conf", "Include /etc/passwd\n"), "/etc/passwd"},
		"a list that is missing":              {with("REQUEST-998.conf", `SecRule ARGS "@pmFromFile /etc/hostname" "id:998000,phase:2,pass"`), "hostname"},
		"two exclusions of one rule":          {twice, "942100"},
		"a rule that nobody can name":         {with("REQUEST-998.conf", `SecRule ARGS "@streq xyzzy" "phase:2,pass,msg:'Magic word'"`), `add id:NUMBER to the actions of SecRule ARGS "@streq xyzzy"`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := e.Load("9.9.9", test.content)
			if !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), test.says) || !strings.Contains(err.Error(), "9.9.9") {
				t.Errorf("%v", err)
			}
		})
	}
}
