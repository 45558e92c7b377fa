package rules_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// This test covers every combination of mode and IP list.
func TestDecide_ModesAndLists(t *testing.T) {
	const passed, reported, blocked = "passed", "reported", "blocked"
	for _, test := range []struct {
		mode   fleet.Mode
		source rules.Source
		// The outcomes are for a clean request, an attack, a virtual patch, and an incomplete inspection that fails
		// closed.
		inspects                          bool
		clean, malicious, patched, failed string
	}{
		{fleet.ModeOff, rules.SourceNone, false, passed, passed, passed, passed},
		{fleet.ModeOff, rules.SourceAllow, false, passed, passed, passed, passed},
		{fleet.ModeOff, rules.SourceDeny, false, passed, passed, passed, passed},
		{fleet.ModeOff, rules.SourceGray, false, passed, passed, passed, passed},
		{fleet.ModeMonitoring, rules.SourceNone, true, reported, reported, blocked, reported},
		{fleet.ModeMonitoring, rules.SourceAllow, false, passed, passed, passed, passed},
		{fleet.ModeMonitoring, rules.SourceDeny, false, blocked, blocked, blocked, blocked},
		{fleet.ModeMonitoring, rules.SourceGray, true, reported, reported, blocked, reported},
		{fleet.ModeSafeBlocking, rules.SourceNone, true, reported, reported, blocked, reported},
		{fleet.ModeSafeBlocking, rules.SourceAllow, false, passed, passed, passed, passed},
		{fleet.ModeSafeBlocking, rules.SourceDeny, false, blocked, blocked, blocked, blocked},
		{fleet.ModeSafeBlocking, rules.SourceGray, true, reported, blocked, blocked, blocked},
		{fleet.ModeBlock, rules.SourceNone, true, reported, blocked, blocked, blocked},
		{fleet.ModeBlock, rules.SourceAllow, false, passed, passed, passed, passed},
		{fleet.ModeBlock, rules.SourceDeny, false, blocked, blocked, blocked, blocked},
		{fleet.ModeBlock, rules.SourceGray, true, reported, blocked, blocked, blocked},
	} {
		t.Run(fmt.Sprintf("%s from %q", test.mode, test.source), func(t *testing.T) {
			if got := rules.Inspects(test.mode, test.source); got != test.inspects {
				t.Errorf("Inspects = %t, want %t", got, test.inspects)
			}
			for name, c := range map[string]struct {
				facts rules.Facts
				want  string
			}{
				"clean":     {rules.Facts{}, test.clean},
				"malicious": {rules.Facts{Malicious: true}, test.malicious},
				"patched":   {rules.Facts{Malicious: true, Patched: true}, test.patched},
				"failed": {rules.Facts{
					Failed: []fleet.FailCause{fleet.FailTimeout}, Policy: fleet.FailPolicy{Timeout: fleet.FailClose},
				}, test.failed},
			} {
				c.facts.Mode, c.facts.Source = test.mode, test.source
				v := rules.Decide(c.facts)
				got := passed
				if v.Report {
					got = reported
				}
				if v.Block {
					got = blocked
				}
				if got != c.want || (v.Block) != (v.Reason != "") || v.Block && !v.Report {
					t.Errorf("%s: %s (%+v), want %s", name, got, v, c.want)
				}
			}
		})
	}
	if n := len(fleet.Modes) * len(rules.Sources); n != 16 {
		t.Errorf("there are %d combinations of mode and list, but the table has 16", n)
	}
}

func TestDecide_FailPolicyPerCause(t *testing.T) {
	for _, cause := range fleet.FailCauses {
		closed, err := fleet.FailPolicy{Timeout: fleet.FailOpen}.With(cause, fleet.FailClose)
		if err != nil {
			t.Fatal(err)
		}
		for _, failed := range fleet.FailCauses {
			v := rules.Decide(rules.Facts{Mode: fleet.ModeBlock, Failed: []fleet.FailCause{failed}, Policy: closed})
			if v.Block != (failed == cause) || v.Block && (v.Reason != rules.BlockedFailure || v.Cause != cause) {
				t.Errorf("fail closed on %s, failure %s: unexpected verdict %+v", cause, failed, v)
			}
		}
	}
	// A detected attack is blocked even if inspection was incomplete.
	v := rules.Decide(rules.Facts{Mode: fleet.ModeBlock, Malicious: true, Failed: fleet.FailCauses})
	if diff := cmp.Diff(rules.Verdict{Report: true, Block: true, Reason: rules.BlockedAttack}, v); diff != "" {
		t.Error(diff)
	}
}

func TestResolve_Precedence(t *testing.T) {
	for name, test := range map[string]struct {
		layers rules.Layers
		want   rules.Setting
	}{
		"defaults":                  {rules.Layers{}, rules.Setting{Mode: "monitoring", Layer: "default"}},
		"host inherits the default": {rules.Layers{Host: "inherit"}, rules.Setting{Mode: "monitoring", Layer: "default"}},
		"host inherits": {
			rules.Layers{Tenant: "block", TenantRule: "t", Host: "inherit"},
			rules.Setting{Mode: "block", Layer: "tenant", Rule: "t"},
		},
		"host overrides tenant": {
			rules.Layers{Tenant: "block", Host: "off"}, rules.Setting{Mode: "off", Layer: "host"},
		},
		"location overrides host": {
			rules.Layers{Host: "off", Location: "block", LocationRule: "l"},
			rules.Setting{Mode: "block", Layer: "location", Rule: "l"},
		},
		"kill switch overrides all": {
			rules.Layers{Location: "block", Kill: "monitoring"}, rules.Setting{Mode: "monitoring", Layer: "kill_switch"},
		},
		"kill switch is never stricter": {
			rules.Layers{Host: "off", Kill: "monitoring"}, rules.Setting{Mode: "off", Layer: "host"},
		},
		"kill switch without effect": {
			rules.Layers{Host: "monitoring", Kill: "monitoring"}, rules.Setting{Mode: "monitoring", Layer: "host"},
		},
	} {
		if diff := cmp.Diff(test.want, rules.Resolve(test.layers)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}
