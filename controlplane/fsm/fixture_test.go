package fsm_test

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

var noon = time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)

// fixture is a state machine with a simulated log index and clock.
type fixture struct {
	*fsm.FSM
	state *state.Store
	index uint64
	now   time.Time
}

func newFixture() *fixture {
	s := state.New()
	return &fixture{FSM: fsm.New(s), state: s, now: noon}
}

func header(now time.Time) command.Header {
	return command.Header{
		Time: now, Actor: fleet.Actor{Name: "tok", Party: fleet.Vendor, Source: "192.0.2.9"},
		RequestID: "req", Reason: "test",
	}
}

// apply encodes a command and applies it as the next log entry.
func (w *fixture) apply(t testing.TB, b command.Body) fsm.Result {
	t.Helper()
	entry, err := command.Encode(header(w.now), b)
	if err != nil {
		t.Fatal(err)
	}
	return w.applyEntry(t, entry)
}

func (w *fixture) applyEntry(t testing.TB, entry []byte) fsm.Result {
	t.Helper()
	w.index++
	r, ok := w.Apply(&raft.Log{Index: w.index, Term: 1, Data: entry}).(fsm.Result)
	if !ok {
		t.Fatal("Apply did not return a Result")
	}
	return r
}

// applyBatch applies entries as one batch.
func (w *fixture) applyBatch(t testing.TB, entries [][]byte) {
	t.Helper()
	var logs []*raft.Log
	for _, e := range entries {
		w.index++
		logs = append(logs, &raft.Log{Index: w.index, Term: 1, Data: e})
	}
	if got := w.ApplyBatch(logs); len(got) != len(logs) {
		t.Fatalf("got %d results for %d entries", len(got), len(logs))
	}
}

func (w *fixture) mustApply(t testing.TB, bs ...command.Body) *fixture {
	t.Helper()
	for _, b := range bs {
		if d, ok := b.(deployRuleset); ok {
			d.writeTo(w.state)
		} else if r := w.apply(t, b); r.Err != nil {
			t.Fatalf("%s: %v", b.Type(), r.Err)
		}
	}
	return w
}

func (w *fixture) audit(t testing.TB) []fleet.AuditEntry {
	t.Helper()
	es := w.state.Read().AuditAfter("", 0, 1<<20)
	if err := fleet.VerifyAudit(es); err != nil {
		t.Fatal(err)
	}
	return es
}

// rows returns the snapshot without the applied index and the trailer.
func (w *fixture) rows(t testing.TB) string {
	t.Helper()
	var b bytes.Buffer
	if _, err := w.state.Read().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(b.String(), "\n")
	out := lines[:0]
	for _, l := range lines {
		if !strings.HasPrefix(l, `{"table":"applied"`) && !strings.HasPrefix(l, `{"rows"`) &&
			!strings.HasPrefix(l, `{"sha256"`) {
			out = append(out, l)
		}
	}
	return strings.Join(out, "\n")
}

func (w *fixture) hash(t testing.TB) string {
	t.Helper()
	h, err := w.state.Read().Hash()
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// secretHash and secretBytes must not appear in any audit entry.
var (
	secretHash  = bytes.Repeat([]byte("H"), fleet.HashBytes)
	secretBytes = []byte("TOP-SECRET-KEY-MATERIAL")
)

func encryptedSecret() fleet.Sealed {
	return fleet.Sealed{Key: "kek", Nonce: secretBytes[:12], Ciphertext: secretBytes}
}

func containsSecret(t testing.TB, e fleet.AuditEntry) bool {
	t.Helper()
	b, err := json.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range [][]byte{secretHash, secretBytes, secretBytes[:12]} {
		enc := base64.StdEncoding.EncodeToString(s)
		if bytes.Contains(b, []byte(strings.TrimRight(enc, "=")[:12])) || bytes.Contains(b, s) {
			return true
		}
	}
	return bytes.Contains(b, []byte(`"hash":"SEh`)) || bytes.Contains(b, []byte("ciphertext"))
}

func clusterInit() command.ClusterInit {
	return command.ClusterInit{
		Cluster: fleet.ClusterRecord{
			Cluster: fleet.Cluster{
				ID: "c1", Zone: "edge.example.net", MemberCA: "pem", AuditKey: auditKey().Public().(ed25519.PublicKey),
				ManifestKeys: [][]byte{manifestKey}, RecoveryKey: publicOf(recoveryKey),
			},
			Secrets: map[fleet.SecretName]fleet.Sealed{
				fleet.SecretManifestKey: encryptedSecret(), fleet.SecretNodeCA: encryptedSecret(),
			},
		},
		Member: fleet.Member{ID: "m1", API: "127.0.0.1:1"},
		Token:  operatorToken("op1").Token,
	}
}

func operatorToken(id fleet.TokenID) command.TokenIssue {
	return command.TokenIssue{
		Token: fleet.TokenRecord{Token: fleet.Token{ID: id, Role: fleet.RoleOperator}, Hash: secretHash},
	}
}

func tenantToken(id fleet.TokenID, tenant fleet.TenantID) command.TokenIssue {
	return command.TokenIssue{
		Token: fleet.TokenRecord{Token: fleet.Token{ID: id, Role: fleet.RoleTenant, Tenant: tenant}, Hash: secretHash},
	}
}

func tenant(id fleet.TenantID) command.TenantPut {
	return command.TenantPut{
		Put: create, ID: id, Spec: fleet.TenantSpec{Name: string(id), Form: fleet.SecurityEdge, Group: fleet.DefaultGroup},
	}
}

var create = command.Put{Create: true}

func host(name fleet.HostName, tenantID fleet.TenantID, label string) command.HostPut {
	return command.HostPut{Put: create, Name: name, Tenant: tenantID, Label: label, Spec: spec("https://203.0.113.10")}
}

func spec(origins ...string) fleet.HostSpec {
	s := fleet.HostSpec{Mode: fleet.ModeBlock}
	for _, o := range origins {
		s.Origins = append(s.Origins, fleet.Origin{URL: o})
	}
	return s
}

// with returns a copy of b modified by change.
func with[T any](b T, change func(*T)) T {
	change(&b)
	return b
}

func rule(id fleet.RuleID, tenantID fleet.TenantID) command.RulePut {
	return command.RulePut{
		Put: create, ID: id, Tenant: tenantID,
		Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "x", AttackType: fleet.AttackCustom},
	}
}

func joinToken(id fleet.TokenID, kind fleet.JoinKind) command.JoinTokenPut {
	j := fleet.JoinToken{ID: id, Kind: kind, ExpiresAt: noon.Add(15 * time.Minute)}
	if kind == fleet.JoinNode {
		j.Group, j.Region = fleet.DefaultGroup, "eu"
	}
	return command.JoinTokenPut{Token: fleet.JoinTokenRecord{JoinToken: j, Hash: secretHash}}
}

func enroll(token fleet.TokenID, id fleet.NodeID, addr string) command.NodeEnroll {
	return command.NodeEnroll{
		Token: token,
		ID:    id, Spec: fleet.NodeSpec{
			Group: "of-the-node's-choice", Region: "moon", Cordoned: true, Addresses: []netip.Addr{netip.MustParseAddr(addr)},
		},
		Identity: fleet.NodeIdentity{SPKI: "spki", HPKE: []byte("public"), NotAfter: noon.Add(24 * time.Hour)},
	}
}

func order(id fleet.OrderID, h fleet.HostName, tenantID fleet.TenantID, generation uint64) command.OrderPut {
	return command.OrderPut{Put: create, Order: fleet.OrderRecord{
		Order: fleet.Order{
			ID: id, Host: h, Tenant: tenantID, Generation: generation, Challenge: fleet.ChallengeDNS01,
			State: fleet.OrderQueued,
		},
		Key: encryptedSecret(), CSR: []byte("csr"), SPKI: "spki-1",
	}}
}

func commit(o fleet.OrderID, h fleet.HostName, tenantID fleet.TenantID, generation uint64) command.CertificateCommit {
	return command.CertificateCommit{Order: o, Certificate: fleet.CertificateRecord{
		Certificate: fleet.Certificate{
			Host: h, Tenant: tenantID, Generation: generation, SPKI: "spki-1", Chain: "pem", NotAfter: noon.Add(time.Hour),
		},
		Key: encryptedSecret(),
	}}
}

func challenge(h fleet.HostName, via fleet.ChallengeType, token string) command.ChallengePut {
	return command.ChallengePut{
		Challenge: fleet.Challenge{Type: via, Host: h, Tenant: "other", Token: token, Response: "response"},
	}
}

func advanceManifest(kind fleet.ManifestKind, generation uint64) command.ManifestsAdvance {
	return command.ManifestsAdvance{Manifests: []command.ManifestAdvance{{
		Group: fleet.DefaultGroup, Kind: kind, Version: fleet.Version{Incarnation: 1, Generation: generation},
		Root: fleet.DigestOf([]byte{byte(generation)}),
	}}}
}

// populated returns a fixture with two tenants and their hosts, a node, tokens, a certificate and a manifest.
func populated(t testing.TB) *fixture {
	t.Helper()
	return newFixture().mustApply(t,
		clusterInit(),
		command.GroupPut{Put: create, Name: "second", Spec: fleet.GroupSpec{Form: fleet.Hybrid}},
		tenant("acme"), tenant("beta"),
		host("a.example.com", "acme", "la"), host("www.beta.example", "beta", "lb"),
		tenantToken("ta", "acme"), tenantToken("tb", "beta"),
		rule("ra", "acme"), rule("rb", "beta"),
		joinToken("j1", fleet.JoinNode), joinToken("j2", fleet.JoinNode), joinToken("jm", fleet.JoinMember),
		enroll("j1", "n1", "198.51.100.1"),
		order("oa", "a.example.com", "acme", 1), commit("oa", "a.example.com", "acme", 1),
		order("oa2", "a.example.com", "acme", 2),
		challenge("a.example.com", fleet.ChallengeHTTP01, "tok"),
		advanceManifest(fleet.ManifestConfig, 1),
		command.EntryPut{Key: "acme/account", Value: secretBytes},
	)
}

// testCase applies the commands in given to the populated fixture, then applies when and checks the outcome.
type testCase struct {
	name  string
	given []command.Body
	when  command.Body
	// wantErr is the expected kind of error, or nil if the command must be accepted.
	wantErr error
	// The error message must contain errContains and must not contain errOmits.
	errContains, errOmits string
	// entries is the expected number of audit entries. Zero means one, and -1 means none.
	entries int
	// object and tenant are the expected subject of the audit entry.
	object string
	tenant fleet.TenantID
	// operation is the expected audit operation if it differs from the command name.
	operation string
	// reason is the expected prefix of the audit reason if the state machine supplies it.
	reason string
	then   func(t *testing.T, v *state.View)
}

func runCases(t *testing.T, cases []testCase) {
	t.Helper()
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			w := populated(t).mustApply(t, tc.given...)
			rows, head := w.rows(t), w.state.Read().AuditHead().Seq
			r := w.apply(t, tc.when)
			w.audit(t)
			entries := w.state.Read().AuditAfter("", head, 1<<20)
			if tc.wantErr != nil {
				tc.checkRejected(t, r.Err)
				if w.rows(t) != rows {
					t.Error("rejected command changed the state")
				}
			} else {
				if r.Err != nil {
					t.Fatalf("unexpected error: %v", r.Err)
				}
				tc.checkAudit(t, entries)
			}
			if tc.then != nil {
				tc.then(t, w.state.Read())
			}
		})
	}
}

func (tc testCase) checkRejected(t *testing.T, err *fleet.Error) {
	t.Helper()
	if err == nil {
		t.Fatal("command was accepted, want an error")
	}
	if !errors.Is(err, tc.wantErr) {
		t.Errorf("kind %s, want %v: %v", err.Kind, tc.wantErr, err)
	}
	if !strings.Contains(err.Message, tc.errContains) {
		t.Errorf("error %q does not contain %q", err.Message, tc.errContains)
	}
	if tc.errOmits != "" && strings.Contains(err.Message, tc.errOmits) {
		t.Errorf("error %q leaks %q", err.Message, tc.errOmits)
	}
}

func (tc testCase) checkAudit(t *testing.T, entries []fleet.AuditEntry) {
	t.Helper()
	want := max(tc.entries, 1)
	if tc.entries < 0 {
		want = 0
	}
	if len(entries) != want {
		t.Fatalf("got %d audit entries, want %d", len(entries), want)
	}
	for _, e := range entries {
		if e.Operation != cmp.Or(tc.operation, tc.when.Type().String()) || e.Name != "tok" || e.Source != "192.0.2.9" ||
			e.RequestID != "req" || !strings.HasPrefix(e.Reason, cmp.Or(tc.reason, "test")) || !e.Time.Equal(noon) {
			t.Errorf("audit entry has the wrong operation, actor, reason or time: %+v", e)
		}
		if tc.object != "" && e.Object != tc.object || e.Tenant != tc.tenant {
			t.Errorf("audit entry is for %s of %q, want %s of %q", e.Object, e.Tenant, tc.object, tc.tenant)
		}
		if containsSecret(t, e) {
			t.Errorf("audit entry contains a secret: %s %s", e.Before, e.After)
		}
	}
}

func TestAudit_NoSecrets(t *testing.T) {
	w := populated(t)
	es := w.audit(t)
	if len(es) < 20 {
		t.Fatal(len(es))
	}
	for _, e := range es {
		if containsSecret(t, e) {
			t.Errorf("%s: %s %s", e.Operation, e.Before, e.After)
		}
	}
	// Check that the detector works.
	if !containsSecret(t, fleet.AuditEntry{After: []byte(`{"hash":"SEhISEhISEhISEhISEhISEhISEhISEhISEhISEhISEg="}`)}) {
		t.Error("containsSecret missed a token hash")
	}
	if !slices.ContainsFunc(es, func(e fleet.AuditEntry) bool { return len(e.After) > 0 && e.Before == nil }) {
		t.Error("no audit entry for a created object")
	}
}
