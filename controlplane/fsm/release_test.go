package fsm_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (d generator) releases() command.Body {
	version := pick(d, "1.0.0", "1.1.0", "1.2.0")
	switch d.IntN(5) {
	case 4:
		return publishNodeRelease(pick(d, 0, d.Uint64N(100)), version)
	case 0:
		return command.ReleaseWithdraw{Version: version}
	}
	return publishRules(pick(d, 0, d.Uint64N(100)), version+"="+pick(d, "one", "two"), "2.0.0=three")
}

// publishRules returns a command that publishes managed rules on top of a revision. Each release is VERSION=CONTENT.
func publishRules(revision uint64, releases ...string) command.NodeReleasesPut {
	p := release.Published{ID: release.PublishedID}
	for _, r := range releases {
		version, content, _ := strings.Cut(r, "=")
		c := fleet.Content{Digest: fleet.DigestOf([]byte(content)), Size: int64(len(content))}
		p.Rules = append(p.Rules, fleet.PublishedRules{
			RulesRelease: fleet.RulesRelease{Version: version, Content: c}, PublishedAt: noon,
		})
	}
	return command.NodeReleasesPut{IfRevision: revision, Published: p}
}

// deployRuleset is a step for mustApply that sets the default group's managed rules, as a finished rollout would. It is
// not a real command.
type deployRuleset fleet.GroupRuleset

func (deployRuleset) Type() command.Type { return 0 }

func (d deployRuleset) writeTo(s *state.Store) {
	tx := s.Write()
	g, _ := tx.Group(fleet.DefaultGroup)
	g.Ruleset = (*fleet.GroupRuleset)(&d)
	tx.PutGroup(g)
	tx.Commit()
}

func useRuleset(version string) deployRuleset { return deployRuleset{Release: version} }

func TestReleases(t *testing.T) {
	one := publishRules(0, "1.0.0=one")
	withdraw := func(version string) command.ReleaseWithdraw {
		return command.ReleaseWithdraw{Version: version}
	}
	previous := deployRuleset{Release: "1.1.0", Previous: "1.0.0"}
	both := []command.Body{publishRules(0, "1.0.0=one", "1.1.0=two")}
	wantRuleset := func(want fleet.GroupRuleset) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			g, _ := v.Group(fleet.DefaultGroup)
			if g.Ruleset == nil {
				t.Fatal("group has no ruleset")
			}
			if diff := cmp.Diff(want, *g.Ruleset); diff != "" {
				t.Error(diff)
			}
		}
	}
	runCases(t, []testCase{
		{
			name:  "withdrawal applies to every version with the content",
			given: []command.Body{publishRules(0, "1.0.0=one", "1.0.1=one"), useRuleset("1.0.1")},
			when:  withdraw("1.0.0"), then: wantRuleset(fleet.GroupRuleset{}),
		},
		{
			name: "group update keeps ruleset", given: append(both, useRuleset("1.0.0")),
			when: command.GroupPut{Name: fleet.DefaultGroup, Spec: fleet.GroupSpec{Form: fleet.SecurityEdge}},
			then: wantRuleset(fleet.GroupRuleset{Release: "1.0.0"}),
		},
		{
			name: "withdrawal rolls back to previous release", given: append(both, previous), when: withdraw("1.1.0"),
			object: "release/ruleset/1.1.0", then: wantRuleset(fleet.GroupRuleset{Release: "1.0.0"}),
		},
		{
			name: "withdrawal rolls back to built-in rules", given: append(both, useRuleset("1.0.0")),
			when: withdraw("1.0.0"), then: wantRuleset(fleet.GroupRuleset{}),
		},
		{
			name: "withdraw twice", given: []command.Body{one, withdraw("1.0.0")}, when: withdraw("1.0.0"),
			wantErr: fleet.ErrConflict, errContains: "already",
		},
		{name: "withdraw unknown release", when: withdraw("1.0.0"), wantErr: fleet.ErrNotFound},
	})
}

func TestNodeReleasesPut_RollsBackUnlistedRules(t *testing.T) {
	for name, test := range map[string]struct {
		listed []string
		want   fleet.GroupRuleset
	}{
		"still listed": {
			[]string{"1.0.0=one", "1.1.0=two", "1.2.0=three"}, fleet.GroupRuleset{Release: "1.1.0", Previous: "1.0.0"},
		},
		"current removed": {[]string{"1.0.0=one"}, fleet.GroupRuleset{Release: "1.0.0"}},
		"content changed": {[]string{"1.0.0=one", "1.1.0=other"}, fleet.GroupRuleset{Release: "1.0.0"}},
		"both removed":    {nil, fleet.GroupRuleset{}},
	} {
		t.Run(name, func(t *testing.T) {
			w := populated(t).mustApply(t, publishRules(0, "1.0.0=one", "1.1.0=two"),
				deployRuleset{Release: "1.1.0", Previous: "1.0.0"})
			p, _ := w.state.Read().NodeReleases()
			w.mustApply(t, publishRules(p.Revision, test.listed...))
			g, _ := w.state.Read().Group(fleet.DefaultGroup)
			if diff := cmp.Diff(test.want, g.Rules()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// publishNodeRelease returns a command that publishes one release on top of a revision. It is unsigned because the
// state machine does not verify signatures.
func publishNodeRelease(revision uint64, version string) command.NodeReleasesPut {
	return command.NodeReleasesPut{IfRevision: revision, Published: release.Published{
		ID: release.PublishedID, Repository: release.Repository{
			Roots: [][]byte{[]byte("{}")}, Targets: []byte("{}"),
			Descriptors: map[string][]byte{version: []byte(`{"version":"` + version + `"}`)},
		},
		EndOfLife: map[string]time.Time{version: noon}, Available: []string{version},
	}}
}

func TestNodeReleasesPut(t *testing.T) {
	other := publishNodeRelease(0, "1.0.0")
	other.Published.ID = "other"
	runCases(t, []testCase{
		{
			name: "first publication", when: publishNodeRelease(0, "1.0.0"), object: "node_releases",
			then: func(t *testing.T, v *state.View) {
				p, _ := v.NodeReleases()
				n, d, ok := p.Release("1.0.0")
				if !ok || n.Version != "1.0.0" || !n.SupportedUntil.Equal(noon) ||
					d != fleet.DigestOf(p.Repository.Descriptors["1.0.0"]) {
					t.Errorf("%+v, %s, %v", n, d, ok)
				}
			},
		},
		{
			name: "second first publication", given: []command.Body{publishNodeRelease(0, "1.0.0")},
			when: publishNodeRelease(0, "1.1.0"), wantErr: fleet.ErrConflict, errContains: "already exists",
		},
		{
			name: "stale revision", given: []command.Body{publishNodeRelease(0, "1.0.0")},
			when: publishNodeRelease(1, "1.1.0"), wantErr: fleet.ErrChanged, errContains: "modified concurrently",
		},
		{name: "revision without publication", when: publishNodeRelease(1, "1.0.0"), wantErr: fleet.ErrNotFound},
		{name: "wrong ID", when: other, wantErr: fleet.ErrInvalid},
	})
	w := populated(t)
	w.mustApply(t, publishNodeRelease(0, "1.0.0"))
	p, _ := w.state.Read().NodeReleases()
	w.mustApply(t, publishNodeRelease(p.Revision, "1.1.0"))
	es := w.audit(t)
	if last := es[len(es)-1]; !strings.Contains(string(last.Before), `"releases":["1.0.0"]`) ||
		!strings.Contains(string(last.After), `"releases":["1.1.0"]`) || strings.Contains(string(last.After), "manifests") {
		t.Errorf("before %s, after %s", last.Before, last.After)
	}
}
