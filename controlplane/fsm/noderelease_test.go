package fsm_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// publishNodeRelease returns a command that publishes one release on top of a revision. It is unsigned because the
// state machine does not verify signatures.
func publishNodeRelease(revision uint64, version string) command.NodeReleasesPut {
	return command.NodeReleasesPut{IfRevision: revision, Published: updates.Published{
		ID: updates.PublishedID, Repository: updates.Repository{Roots: [][]byte{[]byte("{}")}, Targets: []byte("{}"), Manifests: map[string][]byte{version: []byte(`{"version":"` + version + `"}`)}},
		Ends: map[string]time.Time{version: noon}, Available: []string{version},
	}}
}

func TestNodeReleasesPut(t *testing.T) {
	other := publishNodeRelease(0, "1.0.0")
	other.Published.ID = "other"
	runCases(t, []testCase{
		{name: "first publication", when: publishNodeRelease(0, "1.0.0"), object: "node_releases", then: func(t *testing.T, v *state.View) {
			p, _ := v.NodeReleases()
			n, d, ok := p.Release("1.0.0")
			if !ok || n.Version != "1.0.0" || !n.SupportedUntil.Equal(noon) || d != fleet.DigestOf(p.Repository.Manifests["1.0.0"]) {
				t.Errorf("%+v, %s, %v", n, d, ok)
			}
		}},
		{name: "second first publication", given: []command.Body{publishNodeRelease(0, "1.0.0")}, when: publishNodeRelease(0, "1.1.0"), wantErr: fleet.ErrConflict, errContains: "already exists"},
		{name: "stale revision", given: []command.Body{publishNodeRelease(0, "1.0.0")}, when: publishNodeRelease(1, "1.1.0"), wantErr: fleet.ErrChanged, errContains: "modified concurrently"},
		{name: "revision without publication", when: publishNodeRelease(1, "1.0.0"), wantErr: fleet.ErrNotFound},
		{name: "wrong ID", when: other, wantErr: fleet.ErrInvalid},
	})
	w := populated(t)
	w.mustApply(t, publishNodeRelease(0, "1.0.0"))
	p, _ := w.state.Read().NodeReleases()
	w.mustApply(t, publishNodeRelease(p.Revision, "1.1.0"))
	es := w.audit(t)
	if last := es[len(es)-1]; !strings.Contains(string(last.Before), `"releases":["1.0.0"]`) || !strings.Contains(string(last.After), `"releases":["1.1.0"]`) || strings.Contains(string(last.After), "manifests") {
		t.Errorf("before %s, after %s", last.Before, last.After)
	}
}
