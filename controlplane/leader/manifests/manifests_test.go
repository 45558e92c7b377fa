package manifests_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

type slot struct {
	group fleet.GroupName
	kind  fleet.ManifestKind
}

// library is a fake with fixed roots. Its signatures are readable strings.
type library struct {
	wake chan struct{}

	mu    sync.Mutex
	roots map[slot]fleet.Digest
	// canaryRoots holds the canary roots that differ from the group's.
	canaryRoots map[slot]fleet.Digest
	// blobs holds the content, if a test needs any.
	blobs map[fleet.Digest][]byte
}

func (l *library) Blob(d fleet.Digest) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b, ok := l.blobs[d]; ok {
		return b, nil
	}
	return nil, fleet.ErrNotFound
}

func (l *library) Run(ctx context.Context, changed func(context.Context) error) error {
	for {
		if err := changed(ctx); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-l.wake:
		}
	}
}

func (l *library) Roots(g fleet.GroupName, k fleet.ManifestKind) (all, canary fleet.Digest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all = l.roots[slot{g, k}]
	return all, cmp.Or(l.canaryRoots[slot{g, k}], all)
}

func (l *library) GroupManifests(v *state.View, g fleet.GroupName) (out []fleet.SignedManifest, err error) {
	return l.NodeManifests(v, g, "")
}

func (l *library) NodeManifests(v *state.View, g fleet.GroupName, n fleet.NodeID) (out []fleet.SignedManifest, err error) {
	for _, k := range fleet.TenantKinds {
		if h, ok := v.Manifest(g, k); ok {
			version, root := h.For(n)
			b, err := json.Marshal(manifest.Manifest{Group: g, Kind: k, Version: version, Root: root})
			if err != nil {
				return nil, err
			}
			out = append(out, fleet.SignedManifest{
				KeyID: fmt.Sprintf("%s %d/%d", k, version.Incarnation, version.Generation), Manifest: b,
			})
		}
	}
	return out, nil
}

// fixture is a loop over a real state machine.
type fixture struct {
	t     *testing.T
	state *state.Store
	raft  *fsmtest.Log
	lib   *library
	fail  error // returned by publish

	mu        sync.Mutex
	proposed  []command.Body
	published []string
}

func newFixture(t *testing.T, groups ...fleet.GroupName) *fixture {
	t.Helper()
	s := state.New()
	w := &fixture{
		t: t, state: s, raft: fsmtest.NewLog(s), lib: &library{wake: make(chan struct{}), roots: map[slot]fleet.Digest{}},
	}
	tx := s.Write()
	tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Incarnation: 1}})
	for _, g := range groups {
		tx.PutGroup(fleet.Group{Name: g})
	}
	tx.Commit()
	return w
}

func (w *fixture) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	_, all := b.(command.ManifestsAdvance)
	if _, canaryOnly := b.(command.CanaryManifestsAdvance); !all && !canaryOnly || h.Name != "leader/manifests" {
		w.t.Errorf("proposed %T as %s", b, h.Name)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.proposed = append(w.proposed, b)
	return w.raft.Propose(ctx, h, b)
}

// publish records the messages sent to nodes.
func (w *fixture) publish(subject string, data []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fail != nil {
		return w.fail
	}
	var set fleet.ManifestSet
	if err := fleet.DecodeStrict(data, &set); err != nil {
		w.t.Error(err)
	}
	words := []string{subject}
	for _, h := range set.Manifests {
		words = append(words, h.KeyID)
	}
	for _, b := range set.Blobs {
		if len(b) > 0 && b[0] == 'x' { // test bundles start with x
			words = append(words, string(b))
		}
	}
	w.published = append(w.published, strings.Join(words, ", "))
	return nil
}

// run starts a loop and returns a function that stops it.
func (w *fixture) run(p leader.Proposer) (stop func() error) {
	l := &manifests.Loop{State: w.state, Library: w.lib, Proposer: p, Publish: w.publish, Now: time.Now}
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	synctest.Wait()
	return func() error {
		cancel()
		return <-done
	}
}

// change sets roots and wakes the loop.
func (w *fixture) change(roots map[slot]string) {
	w.lib.mu.Lock()
	for _, s := range slices.SortedFunc(maps.Keys(roots), func(a, b slot) int {
		return strings.Compare(string(a.kind), string(b.kind))
	}) {
		w.lib.roots[s] = fleet.DigestOf([]byte(roots[s]))
	}
	w.lib.mu.Unlock()
	w.wake()
}

func (w *fixture) wake() {
	w.lib.wake <- struct{}{}
	synctest.Wait()
}

// drain returns and clears the recorded proposals and messages.
func (w *fixture) drain() (commands int, published []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	commands, published = len(w.proposed), w.published
	w.proposed, w.published = nil, nil
	return commands, published
}

func (w *fixture) want(step string, commands int, published ...string) {
	w.t.Helper()
	got, lines := w.drain()
	if diff := gocmp.Diff(published, lines); diff != "" || got != commands {
		w.t.Errorf("%s: got %d commands, want %d; published: %s", step, got, commands, diff)
	}
}

func TestLoop_AdvancesOncePerChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a", "b")
		stop := w.run(w)
		w.want("no content", 0)
		w.change(map[slot]string{{"a", "config"}: "1", {"a", "certs"}: "1", {"a", "ruleset"}: "1", {"b", "config"}: "1"})
		w.want("first manifests share one command", 1, "mf.group.a, certs 1/1, ruleset 1/1, config 1/1",
			"mf.group.b, config 1/1")
		w.wake()
		w.want("no change", 0)
		w.change(map[slot]string{{"a", "config"}: "2"})
		w.want("single change", 1, "mf.group.a, certs 1/1, ruleset 1/1, config 1/2")
		w.change(map[slot]string{{"a", "config"}: "1"})
		w.want("older content gets a higher generation", 1, "mf.group.a, certs 1/1, ruleset 1/1, config 1/3")
		if h, _ := w.state.Read().Manifest("a", "config"); h.Root != fleet.DigestOf([]byte("1")) ||
			h.Version.Generation != 3 {
			t.Errorf("%+v", h)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_InlinesSmallChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a")
		stop := w.run(w)
		tree := func(acme, beta string) {
			built, err := bundle.Build(map[fleet.TenantID][]byte{"acme": []byte(acme), "beta": []byte(beta)})
			if err != nil {
				t.Fatal(err)
			}
			w.lib.mu.Lock()
			w.lib.blobs = built.Blobs
			w.lib.roots[slot{"a", "config"}] = built.Root
			w.lib.mu.Unlock()
			w.wake()
		}
		tree("x1", "x2")
		w.want("first tree is not inlined", 1, "mf.group.a, config 1/1")
		tree("x3", "x2")
		w.want("only changed blobs are inlined", 1, "mf.group.a, config 1/2, x3")
		tree("x"+strings.Repeat("4", 70_000), "x5")
		w.want("large change is not inlined", 1, "mf.group.a, config 1/3")
		tree("x6", "x5")
		w.want("small change after a large one", 1, "mf.group.a, config 1/4, x6")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_CanaryManifests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a")
		tx := w.state.Write()
		tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Group: "a"}})
		tx.PutNode(fleet.Node{ID: "n1", Spec: fleet.NodeSpec{Group: "a"}})
		tx.Commit()
		stop := w.run(w)
		setCanary := func(state fleet.TenantRolloutState, node fleet.NodeID, root string) {
			w.lib.mu.Lock()
			w.lib.canaryRoots = map[slot]fleet.Digest{{"a", "ruleset"}: fleet.DigestOf([]byte(root))}
			w.lib.mu.Unlock()
			tx := w.state.Write()
			tx.PutTenantRollout(fleet.TenantRollout{Tenant: "acme", State: state, Node: node})
			tx.Commit()
			w.wake()
		}
		w.change(map[slot]string{{"a", "config"}: "1", {"a", "ruleset"}: "1"})
		w.want("initial manifests", 1, "mf.group.a, ruleset 1/1, config 1/1")
		setCanary(fleet.RolloutCanary, "n1", "2")
		w.want("canary starts", 1, "mf.node.n1, ruleset 1/2, config 1/1")
		w.change(map[slot]string{{"a", "ruleset"}: "3"})
		w.want("group advances and canary stays ahead", 2, "mf.node.n1, ruleset 1/4, config 1/1",
			"mf.group.a, ruleset 1/3, config 1/1")
		setCanary(fleet.RolloutStopped, "n1", "3")
		w.want("stopped change rolls back with a newer generation", 1, "mf.group.a, ruleset 1/5, config 1/1")
		if h, _ := w.state.Read().Manifest("a", "ruleset"); h.Root != fleet.DigestOf([]byte("3")) || h.Canary != nil {
			t.Errorf("%+v", h)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_NewLeaderRepublishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a")
		stop := w.run(w)
		w.change(map[slot]string{{"a", "config"}: "1"})
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		w.drain()
		stop = w.run(w)
		w.want("new leader", 0, "mf.group.a, config 1/1")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_NewIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a")
		stop := w.run(w)
		w.change(map[slot]string{{"a", "config"}: "1"})
		w.change(map[slot]string{{"a", "config"}: "2"})
		w.drain()
		tx := w.state.Write() // simulate a restore
		tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Incarnation: 2}})
		tx.Commit()
		w.wake()
		w.want("same content in a new incarnation", 1, "mf.group.a, config 2/1")
		w.change(map[slot]string{{"a", "config"}: "3"})
		w.want("next change", 1, "mf.group.a, config 2/2")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_UninitializedCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := state.New()
		w := newFixture(t)
		w.state, w.raft = s, fsmtest.NewLog(s)
		stop := w.run(w)
		w.change(map[slot]string{{"a", "config"}: "1"})
		w.want("no cluster", 0)
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_RetriesPublish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a")
		w.fail = errors.New("bus unavailable")
		stop := w.run(w)
		w.change(map[slot]string{{"a", "config"}: "1"})
		w.want("committed but not published", 1)
		w.mu.Lock()
		w.fail = nil
		w.mu.Unlock()
		w.wake()
		w.want("published on the next wake", 0, "mf.group.a, config 1/1")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

type failingProposer struct{ err error }

func (r failingProposer) Propose(context.Context, command.Header, command.Body) (any, error) {
	return nil, r.err
}

func TestLoop_ProposalError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, "a")
		w.lib.roots[slot{"a", "config"}] = fleet.DigestOf(nil)
		err := w.run(failingProposer{fleet.ErrUnavailable})()
		if !errors.Is(err, fleet.ErrUnavailable) || !strings.Contains(err.Error(), "advance manifests") {
			t.Errorf("got %v", err)
		}
		w.want("failed proposal", 0)
	})
}
