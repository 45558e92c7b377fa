package fsm_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (d dice) releases() command.Body {
	version := pick(d, "1.0.0", "1.1.0", "1.2.0")
	switch d.IntN(5) {
	case 4:
		return listed(pick(d, 0, d.Uint64N(100)), version)
	case 0:
		return command.ReleaseWithdraw{Kind: fleet.ReleaseRuleset, Version: version}
	case 1:
		return use(version)
	}
	return published(version, version+pick(d, "", "other"))
}

// published is a release with a content.
func published(version, content string) command.ReleasePut {
	f, err := release.New(fleet.ReleaseRuleset, version, []byte(content))
	if err != nil {
		panic(err) // a mistake of the test
	}
	return command.ReleasePut{Signed: f.Signed}
}

// use makes the default group run a release.
func use(runs string) command.GroupRulesetPut {
	return command.GroupRulesetPut{Group: fleet.DefaultGroup, Ruleset: fleet.GroupRuleset{Release: runs}}
}

func TestReleasesArePublishedUsedAndWithdrawn(t *testing.T) {
	one, two := published("1.0.0", "one"), published("1.1.0", "two")
	withdraw := func(version string) command.ReleaseWithdraw {
		return command.ReleaseWithdraw{Kind: fleet.ReleaseRuleset, Version: version}
	}
	previous := use("1.1.0")
	previous.Ruleset.Previous = "1.0.0"
	both := []command.Body{one, two}
	runs := func(want fleet.GroupRuleset) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			g, _ := v.Group(fleet.DefaultGroup)
			if g.Ruleset == nil {
				t.Fatal("the group has no rule set")
			}
			if diff := cmp.Diff(want, *g.Ruleset); diff != "" {
				t.Error(diff)
			}
		}
	}
	node, err := release.New(fleet.ReleaseNode, "1.0.0", []byte("program"))
	if err != nil {
		t.Fatal(err)
	}
	stale := use("1.0.0")
	stale.IfRevision = 1 << 40
	run(t, []testCase{
		{name: "a release is published", when: one, object: "release/ruleset/1.0.0"},
		{name: "once more, after the members lost its content", given: []command.Body{one}, when: one, object: "release/ruleset/1.0.0"},
		{name: "a version has one content", given: []command.Body{one}, when: published("1.0.0", "other"), refused: fleet.ErrConflict, says: "another content"},
		{name: "a program is no rule set", when: command.ReleasePut{Signed: node.Signed}, refused: fleet.ErrInvalid, says: "not published here"},
		{name: "what was withdrawn does not come back under another version", given: []command.Body{one, withdraw("1.0.0")}, when: published("1.0.1", "one"), refused: fleet.ErrConflict, says: "withdrawn as release 1.0.0: test"},
		{name: "a group runs what there is", when: use("1.0.0"), refused: fleet.ErrNotFound, says: "ruleset list"},
		{name: "a group runs nothing withdrawn", given: []command.Body{one, withdraw("1.0.0")}, when: use("1.0.0"), refused: fleet.ErrConflict, says: "was withdrawn: test"},
		{name: "a group that changed meanwhile", given: both, when: stale, refused: fleet.ErrChanged},
		{name: "a changed group keeps its rule set", given: append(both, use("1.0.0")), when: command.GroupPut{Name: fleet.DefaultGroup, Spec: fleet.GroupSpec{Form: fleet.SecurityEdge}}, then: runs(fleet.GroupRuleset{Release: "1.0.0"})},
		{name: "a withdrawn release takes the group back", given: append(both, previous), when: withdraw("1.1.0"), object: "release/ruleset/1.1.0", then: runs(fleet.GroupRuleset{Release: "1.0.0"})},
		{name: "the only one takes it back to the program's rules", given: append(both, use("1.0.0")), when: withdraw("1.0.0"), then: runs(fleet.GroupRuleset{})},
		{name: "a release is withdrawn once", given: []command.Body{one, withdraw("1.0.0")}, when: withdraw("1.0.0"), refused: fleet.ErrConflict, says: "already"},
		{name: "a release that there is not", when: withdraw("1.0.0"), refused: fleet.ErrNotFound},
	})
}
