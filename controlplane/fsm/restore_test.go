package fsm_test

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// Keys of the cluster that clusterInit creates.
var (
	recoveryKey = ed25519.NewKeyFromSeed(bytes.Repeat([]byte("r"), ed25519.SeedSize))
	manifestKey = publicOf(ed25519.NewKeyFromSeed(bytes.Repeat([]byte("h"), ed25519.SeedSize)))
)

func publicOf(k ed25519.PrivateKey) []byte {
	return k.Public().(ed25519.PublicKey) //nolint:forcetypeassert // always an Ed25519 key
}

func statement(number uint64, change ...func(*manifest.Incarnation)) fleet.SignedIncarnation {
	i := manifest.Incarnation{Cluster: "c1", Number: number, ManifestKeys: [][]byte{manifestKey}}
	for _, c := range change {
		c(&i)
	}
	s, err := manifest.SignIncarnation(i, recoveryKey)
	if err != nil {
		panic(err)
	}
	return s
}

// snapshotFile returns a snapshot file of s.
func snapshotFile(s *state.Store) []byte {
	v := s.Read()
	c, _ := v.Cluster()
	var b bytes.Buffer
	_, err := snapshot.Write(&b, snapshot.Envelope{
		Cluster: c.ID, Incarnation: c.Incarnation, Index: v.Index(), Time: noon, Member: "m1",
	},
		func(string) (fleet.Sealed, error) { return fleet.Sealed{Key: "kek"}, nil },
		func(w io.Writer) error { _, err := v.WriteTo(w); return err })
	if err != nil {
		panic(err)
	}
	return b.Bytes()
}

// oldFile returns a snapshot of the cluster with one tenant and one host.
var oldFile = sync.OnceValue(func() []byte {
	s := state.New()
	machine := fsm.New(s)
	for i, b := range []command.Body{clusterInit(), tenant("acme"), host("a.example.com", "acme", "l7")} {
		entry, err := command.Encode(header(noon), b)
		if err != nil {
			panic(err)
		}
		machine.Apply(&raft.Log{Index: uint64(i + 1), Data: entry})
	}
	return snapshotFile(s)
})

func shaOf(t testing.TB, file []byte) string {
	e, err := snapshot.Verify(bytes.NewReader(file))
	if err != nil {
		panic(err)
	}
	if t != nil {
		t.Helper()
	}
	return e.SHA256
}

func (d generator) recovery() command.Body {
	switch d.IntN(5) {
	case 0, 1:
		return command.SnapshotStage{
			Restore: pick(d, "r1", "r1", "r2", "Bad"), Seq: d.Uint64N(2),
			Data: pick(d, oldFile(), oldFile(), nil, []byte("rubbish")),
		}
	case 2:
		return command.ClusterRestore{
			Restore: pick(d, "r1", "r2"), Parts: 1, SHA256: shaOf(nil, oldFile()), Statement: statement(2 + d.Uint64N(200)),
		}
	case 3:
		b := command.IncarnationStart{
			Number: 2 + d.Uint64N(50), Cause: pick(d, fleet.IncarnationByOperator, fleet.IncarnationByRecovery, "bad"),
		}
		if d.IntN(2) == 0 {
			b.Statement = statement(b.Number)
		}
		return b
	}
	return command.DrillPut{
		Put: d.put(), Drill: fleet.Drill{
			ID: pick(d, "d1", "d2"), Kind: pick(d, fleet.DrillRestore, "bad"),
			State: pick(d, fleet.DrillRunning, fleet.DrillPassed),
		},
	}
}

func stage(id string, file []byte, parts int) []command.Body {
	size := (len(file) + parts - 1) / parts
	var out []command.Body
	for i := range parts {
		out = append(out, command.SnapshotStage{Restore: id, Seq: uint64(i), Data: file[i*size : min(len(file), (i+1)*size)]})
	}
	return out
}

func restoreOf(t testing.TB, file []byte, parts uint64) command.ClusterRestore {
	t.Helper()
	return command.ClusterRestore{Restore: "r1", Parts: parts, SHA256: shaOf(t, file), Statement: statement(2)}
}

func TestClusterRestore_DesiredStateOnly(t *testing.T) {
	w := populated(t)
	file := snapshotFile(w.state)
	before := w.state.Read()
	w.mustApply(t,
		rule("late-rule", "acme"), host("late.example.com", "acme", "l90"), tenant("late"),
		tenantToken("late-tok", "late"), operatorToken("op9"),
		joinToken("j90", fleet.JoinNode), enroll("j90", "late-node", "198.51.100.90"), joinToken("j91", fleet.JoinNode),
		command.MemberPut{Member: fleet.Member{ID: "late-member", API: "x"}},
	)
	victim := before.Nodes()[0].ID
	w.mustApply(t, command.NodeRevoke{ID: victim})
	for _, tok := range before.TokensAfter("", "", 100) {
		if tok.Role == fleet.RoleTenant {
			w.mustApply(t, command.TokenDelete{ID: tok.ID})
		}
	}
	tokens, chain := w.state.Read().TokensAfter("", "", 100), w.audit(t)
	w.mustApply(t, stage("r1", file, 3)...)
	r := w.apply(t, restoreOf(t, file, 3))
	if r.Err != nil {
		t.Fatal(r.Err)
	}
	v := w.state.Read()
	if diff := cmp.Diff(slices.Collect(before.Hosts()), slices.Collect(v.Hosts())); diff != "" {
		t.Errorf("hosts: %s", diff)
	}
	for _, tenant := range []fleet.TenantID{"acme", "beta"} {
		if diff := cmp.Diff(before.RulesOf(tenant), v.RulesOf(tenant), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("rules: %s", diff)
		}
	}
	if _, ok := v.Tenant("late"); ok {
		t.Error("tenant created after the snapshot survived")
	}
	if _, ok := v.Node("late-node"); !ok {
		t.Error("node enrolled after the snapshot was lost")
	}
	if n, _ := v.Node(victim); n.Identity.RevokedAt.IsZero() {
		t.Error("node revocation was rolled back")
	}
	if _, ok := v.Member("late-member"); !ok {
		t.Error("member that joined after the snapshot was lost")
	}
	if _, ok := v.Label("l90"); !ok {
		t.Error("label issued after the snapshot was lost")
	}
	if j, ok := v.JoinToken("j90"); !ok || j.UsedBy == "" {
		t.Error("used join token became valid again")
	}
	if diff := cmp.Diff(len(tokens)-1, len(v.TokensAfter("", "", 100))); diff != "" {
		t.Errorf("want only the later tenant's token deleted: %s", diff)
	}
	audit := w.audit(t) // also verifies the chain
	if len(audit) != len(chain)+1 || audit[len(audit)-1].Operation != "cluster_restore" {
		t.Errorf("got %d audit entries, want %d and the restore", len(audit), len(chain))
	}
	c, _ := v.Cluster()
	s := v.Statement()
	if c.Incarnation != 2 || s == nil || len(v.Manifests()) != 0 {
		t.Errorf("incarnation %d, statement %v, %d manifests", c.Incarnation, s, len(v.Manifests()))
	}
	if v.StagedParts("r1") != 0 {
		t.Error("staged parts were not deleted")
	}
	rec, ok := r.Object.(fleet.IncarnationRecord)
	if !ok || rec.Snapshot == nil || rec.Snapshot.Index != before.Index() || rec.From != 1 {
		t.Errorf("%+v", r.Object)
	}
	// Manifests restart at generation 1 in the new incarnation.
	w.mustApply(t, command.ManifestsAdvance{
		Manifests: []command.ManifestAdvance{
			{
				Group: "default", Kind: fleet.ManifestConfig, Version: fleet.Version{Incarnation: 2, Generation: 1},
				Root: fleet.DigestOf(nil),
			},
		},
	})
}

func TestClusterRestore_KeepsNewerCertificate(t *testing.T) {
	w := populated(t)
	file := snapshotFile(w.state)
	w.mustApply(t, commit("oa2", "a.example.com", "acme", 2))
	w.mustApply(t, stage("r1", file, 1)...)
	w.mustApply(t, restoreOf(t, file, 1))
	if c, ok := w.state.Read().Certificate("a.example.com"); !ok || c.Generation != 2 {
		t.Errorf("%+v", c)
	}
}

func TestClusterRestore_Validation(t *testing.T) {
	file := oldFile()
	corrupt := bytes.Clone(file)
	corrupt[len(corrupt)-20] ^= 1
	foreign := state.New()
	machine := fsm.New(foreign)
	entry, err := command.Encode(header(noon), with(clusterInit(), func(b *command.ClusterInit) { b.Cluster.ID = "c2" }))
	if err != nil {
		t.Fatal(err)
	}
	machine.Apply(&raft.Log{Index: 1, Data: entry})
	other := snapshotFile(foreign)
	good := restoreOf(t, file, 2)
	runCases(t, []testCase{
		{name: "restore", given: stage("r1", file, 2), when: good, object: "cluster/c1"},
		{name: "no parts", when: good, wantErr: fleet.ErrConflict, errContains: "0 of 2 parts"},
		{
			name: "missing part", given: stage("r1", file, 2)[:1], when: good, wantErr: fleet.ErrConflict,
			errContains: "1 of 2 parts",
		},
		{
			name: "superseded by another restore", given: append(stage("r1", file, 2), stage("r2", file, 2)[0]),
			when: good, wantErr: fleet.ErrConflict, errContains: "another restore began",
		},
		{
			name: "interleaved parts", given: append(stage("r1", file, 2), stage("r2", file, 2)[0]),
			when: stage("r1", file, 2)[1], wantErr: fleet.ErrConflict, errContains: "another restore began",
		},
		{
			name: "part out of order", given: stage("r1", file, 3)[:1], when: stage("r1", file, 3)[2],
			wantErr: fleet.ErrConflict, errContains: "does not follow",
		},
		{name: "part without restore ID", when: command.SnapshotStage{Data: []byte("x")}, wantErr: fleet.ErrInvalid},
		{
			name: "discard parts", given: stage("r1", file, 2), when: command.SnapshotStage{Restore: "r1"}, entries: -1,
			then: func(t *testing.T, v *state.View) {
				t.Helper()
				if v.StagedParts("r1") != 0 {
					t.Error("staged parts were not deleted")
				}
			},
		},
		{name: "corrupt snapshot", given: stage("r1", corrupt, 2), when: good, wantErr: fleet.ErrCorrupt},
		{
			name: "digest mismatch", given: stage("r1", file, 2),
			when: with(good, func(b *command.ClusterRestore) { b.SHA256 = "00" }), wantErr: fleet.ErrConflict,
			errContains: "expected 00",
		},
		{
			name: "snapshot of another cluster", given: stage("r1", other, 2), when: restoreOf(t, other, 2),
			wantErr: fleet.ErrConflict, errContains: "belongs to cluster c2",
		},
		{
			name: "invalid statement signature", given: stage("r1", file, 2),
			when:    with(good, func(b *command.ClusterRestore) { b.Statement.Signature = []byte("x") }),
			wantErr: fleet.ErrDenied,
		},
		{
			name: "statement for current incarnation",
			given: append(stage("r1", file, 2),
				command.IncarnationStart{Number: 2, Cause: fleet.IncarnationByOperator}), when: good,
			wantErr: fleet.ErrConflict, errContains: "already in 2",
		},
		{
			name: "statement with other manifest keys", given: stage("r1", file, 2),
			when: with(good, func(b *command.ClusterRestore) {
				b.Statement = statement(2, func(i *manifest.Incarnation) { i.ManifestKeys = [][]byte{publicOf(recoveryKey)} })
			}), wantErr: fleet.ErrConflict, errContains: "none of the cluster's manifest keys",
		},
	})
}

func TestIncarnationStart(t *testing.T) {
	lone := []fleet.Member{{ID: "m9", API: "127.0.0.9:1"}}
	runCases(t, []testCase{
		{
			name:   "with statement",
			when:   command.IncarnationStart{Number: 7, Cause: fleet.IncarnationByOperator, Statement: statement(7)},
			object: "cluster/c1", then: func(t *testing.T, v *state.View) {
				t.Helper()
				c, _ := v.Cluster()
				if rec, ok := v.Incarnation(7); !ok || c.Incarnation != 7 || rec.From != 1 || v.Statement() == nil ||
					len(v.Incarnations()) != 1 {
					t.Errorf("%+v %+v", c, rec)
				}
			},
		},
		{
			name: "without statement", when: command.IncarnationStart{
				Number: 7, Cause: fleet.IncarnationByRecovery, Members: lone, Token: operatorToken("fresh").Token,
			}, object: "cluster/c1", then: func(t *testing.T, v *state.View) {
				t.Helper()
				if ms := v.Members(); v.Statement() != nil || len(ms) != 1 || ms[0].ID != "m9" {
					t.Errorf("%+v", ms)
				}
				if _, ok := v.Token("fresh"); !ok {
					t.Error("new operator token is missing")
				}
				if _, ok := v.JoinToken("j1"); ok {
					t.Error("join token survived the recovery")
				}
			},
		},
		{
			name:  "number not increasing",
			given: []command.Body{command.IncarnationStart{Number: 7, Cause: fleet.IncarnationByOperator}},
			when:  command.IncarnationStart{Number: 7, Cause: fleet.IncarnationByOperator}, wantErr: fleet.ErrConflict,
			errContains: "not later than 7",
		},
		{
			name:    "statement for another number",
			when:    command.IncarnationStart{Number: 8, Cause: fleet.IncarnationByOperator, Statement: statement(7)},
			wantErr: fleet.ErrInvalid, errContains: "for incarnation 7",
		},
		{name: "missing cause", when: command.IncarnationStart{Number: 8}, wantErr: fleet.ErrInvalid},
		{
			name: "invalid token", when: command.IncarnationStart{
				Number: 8, Cause: fleet.IncarnationByRecovery,
				Token: fleet.TokenRecord{Token: fleet.Token{ID: "x", Role: fleet.RoleOperator}},
			}, wantErr: fleet.ErrInvalid,
		},
	})
}

func TestDrillPut(t *testing.T) {
	d := fleet.Drill{ID: "d1", Kind: fleet.DrillLeaderLoss, State: fleet.DrillRunning}
	started := command.DrillPut{Put: create, Drill: d}
	passed := with(d, func(d *fleet.Drill) { d.State, d.RTO = fleet.DrillPassed, 812 })
	runCases(t, []testCase{
		{name: "start", when: started, object: "drill/d1"},
		{name: "finish", given: []command.Body{started}, when: command.DrillPut{Drill: passed}, object: "drill/d1"},
		{
			name: "finish twice", given: []command.Body{started, command.DrillPut{Drill: passed}},
			when: command.DrillPut{Drill: passed}, wantErr: fleet.ErrConflict, errContains: "has ended",
		},
		{name: "finish unknown drill", when: command.DrillPut{Drill: passed}, wantErr: fleet.ErrNotFound},
		{
			name: "stale revision", given: []command.Body{started},
			when: command.DrillPut{Put: command.Put{IfRevision: 1}, Drill: d}, wantErr: fleet.ErrConflict,
			errContains: "reload it",
		},
		{
			name:    "unknown kind",
			when:    command.DrillPut{Put: create, Drill: with(d, func(d *fleet.Drill) { d.Kind = "fire" })},
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "detail too long", when: command.DrillPut{
				Put: create, Drill: with(d, func(d *fleet.Drill) { d.Detail = strings.Repeat("x", 2000) }),
			}, wantErr: fleet.ErrTooLarge,
		},
	})
	w := populated(t)
	for i := range 205 {
		w.now = noon.Add(time.Duration(i) * time.Second)
		w.mustApply(t, command.DrillPut{Put: create, Drill: with(d, func(d *fleet.Drill) { d.ID = fmt.Sprintf("d%d", i) })})
	}
	drills := w.state.Read().Drills()
	if len(drills) != 200 || drills[0].ID != "d5" || drills[199].ID != "d204" {
		t.Errorf("got %d drills starting at %s, want 200 starting at d5", len(drills), drills[0].ID)
	}
}

func TestSnapshotFile_StateHash(t *testing.T) {
	w := populated(t)
	e, content, err := snapshot.Open(bytes.NewReader(snapshotFile(w.state)))
	if err != nil {
		t.Fatal(err)
	}
	loaded, err := state.Load(content)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := loaded.Read().Hash()
	if err != nil || hash != e.StateHash || hash != w.hash(t) {
		t.Errorf("%s, %s, %s, %v", hash, e.StateHash, w.hash(t), err)
	}
	rows := 0
	for _, n := range e.Rows {
		rows += n
	}
	var b bytes.Buffer
	if _, err := w.state.Read().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(b.String()), "\n")
	var trailer struct {
		Rows int `json:"rows"`
	}
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &trailer); err != nil || trailer.Rows != rows {
		t.Errorf("envelope has %d rows, trailer has %d: %v", rows, trailer.Rows, err)
	}
}

func TestClusterRestore_KeepsWithdrawal(t *testing.T) {
	w := populated(t).mustApply(t, publishRules(0, "1.0.0=one", "1.1.0=two"), useRuleset("1.0.0"))
	file := snapshotFile(w.state)
	w.mustApply(t, command.ReleaseWithdraw{Version: "1.0.0"}, command.ReleaseWithdraw{Version: "1.1.0"})
	w.mustApply(t, stage("r1", file, 1)...)
	w.mustApply(t, restoreOf(t, file, 1))
	if g, _ := w.state.Read().Group(fleet.DefaultGroup); g.Ruleset == nil || g.Ruleset.Release != "" ||
		g.Ruleset.Canary != nil {
		t.Errorf("%+v", g.Ruleset)
	}
}

// A restored candidate would have no rollout to promote it or roll it back.
func TestClusterRestore_DropsCandidateRuleset(t *testing.T) {
	w := populated(t).mustApply(t, publishRules(0, "1.0.0=one"))
	w.mustApply(t, deployRuleset{Canary: &fleet.RulesetCanary{Release: "1.0.0", Nodes: []fleet.NodeID{"n1"}}})
	file := snapshotFile(w.state)
	w.mustApply(t, useRuleset("")).mustApply(t, stage("r1", file, 1)...).mustApply(t, restoreOf(t, file, 1))
	if g, _ := w.state.Read().Group(fleet.DefaultGroup); g.Rules().Canary != nil {
		t.Errorf("%+v", g.Rules().Canary)
	}
}

// Otherwise a new tenant with the same ID would inherit the users, roles and incidents of the removed tenant.
func TestClusterRestore_DeletesDataOfRemovedTenants(t *testing.T) {
	w := populated(t)
	file := snapshotFile(w.state)
	w.mustApply(t,
		tenant("late"), role("helper", "late", fleet.PermHostsRead), user("analyst@late", "helper"),
		role("helper", "acme", fleet.PermHostsRead), user("bob@acme", "helper"),
		incident("i1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"acme", "late"}}),
	)
	w.mustApply(t, stage("r1", file, 1)...).mustApply(t, restoreOf(t, file, 1))
	v := w.state.Read()
	for id, want := range map[fleet.TenantID]int{"late": 0, "acme": 1} {
		if got := len(v.UsersOf(id)); got != want {
			t.Errorf("tenant %s has %d users, want %d", id, got, want)
		}
		if got := len(v.RolesOf(id)); got != want {
			t.Errorf("tenant %s has %d roles, want %d", id, got, want)
		}
	}
	if i, _ := v.Incident("i1"); !slices.Equal(i.Tenants, []fleet.TenantID{"acme"}) {
		t.Errorf("incident affects %v, want only acme", i.Tenants)
	}
}
