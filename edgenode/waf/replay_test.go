package waf_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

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
				ID: 9501900, Targets: "REQUEST_HEADERS:Content-Type", Operator: "@rx ^(application|multipart)", Transformations: "t:none", Tag: "attack-generic", Message: "Form", Reason: "none",
			}}, c.Detectors...)
		}},
		{name: "misses injections", wantErr: "attacks", change: func(c *managed.Content) {
			c.Exclusions = append([]managed.Exclusion{{Rules: []int{932160, 930120, 941110, 941160}, Reason: "none"}}, c.Exclusions...)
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
			if c.wantErr == "" && err != nil || c.wantErr != "" && (!errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), c.wantErr)) {
				t.Errorf("got %v, want error %q", err, c.wantErr)
			}
		})
	}
}

func TestReplay_RejectsSlowRelease(t *testing.T) {
	if err := waf.CompareDurations(3*time.Second, time.Second); err != nil {
		t.Error(err)
	}
	if err := waf.CompareDurations(5*time.Second, time.Second); !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), "5.0 times as long") {
		t.Error(err)
	}
}
