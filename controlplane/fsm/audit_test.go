package fsm_test

import (
	"crypto/ed25519"
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/audit"
)

func auditKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)) }

func signAudit(b []byte) ([]byte, error) { return ed25519.Sign(auditKey(), b), nil }

// segment returns a signed segment of the next n entries of w.
func segment(t testing.TB, w *fixture, n int) fleet.AuditSegment {
	t.Helper()
	v := w.state.Read()
	entries := v.AuditAfter("", v.AuditArchived(), n)
	s, _, err := audit.BuildSegment("c1", entries)
	if err != nil {
		t.Fatal(err)
	}
	s.Checkpoint.Time = noon
	if s.Checkpoint, err = s.Checkpoint.Sign(signAudit); err != nil {
		t.Fatal(err)
	}
	return s
}

// checkpoint returns a signed checkpoint of the unarchived entries, excluding the last n.
func checkpoint(t testing.TB, w *fixture, n int) fleet.AuditCheckpoint {
	t.Helper()
	v := w.state.Read()
	entries := v.AuditAfter("", v.AuditArchived(), 1<<20)
	s, _, err := audit.BuildSegment("c1", entries[:len(entries)-n])
	if err != nil {
		t.Fatal(err)
	}
	s.Checkpoint.Time = noon
	c, err := s.Checkpoint.Sign(signAudit)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// housekeeping returns a maintenance command that the leader could propose in w, and its log entry.
func housekeeping(t *testing.T, w *fixture, round int) ([]byte, command.Body) {
	t.Helper()
	v := w.state.Read()
	var b command.Body
	if v.AuditHead().Seq == v.AuditArchived() {
		round = 3 // nothing to sign or archive
	}
	switch round % 5 {
	case 4:
		b = canaryManifest(v)
	case 0:
		b = command.AuditCheckpoint{Checkpoint: checkpoint(t, w, 0)}
	case 1:
		b = command.AuditArchive{Segment: segment(t, w, 5)}
	case 2:
		b = command.AuditDrop{From: v.AuditFirst()}
	default:
		var reap command.JoinTokensReap
		for _, j := range v.JoinTokens() {
			if j.UsedBy != "" {
				reap.IDs = append(reap.IDs, j.ID)
			}
		}
		b = reap
	}
	h := header(noon.Add(time.Hour))
	e, err := command.Encode(h, b)
	if err != nil {
		t.Fatal(err)
	}
	return e, b
}

// canaryManifest returns a command that advances a canary manifest for the first active node, if there is one.
func canaryManifest(v *state.View) (b command.CanaryManifestsAdvance) {
	for _, h := range v.Manifests() {
		for _, n := range v.Nodes() {
			if n.Identity.RevokedAt.IsZero() {
				return command.CanaryManifestsAdvance{
					Manifests: []command.CanaryManifestAdvance{
						{Group: h.Group, Kind: h.Kind, Node: n.ID, Version: h.Next(), Root: h.Root},
					},
				}
			}
		}
	}
	return b
}

func TestAuditSegments(t *testing.T) {
	w := populated(t)
	first := segment(t, w, 7)
	change := func(f func(*fleet.AuditSegment)) command.AuditArchive {
		s := first
		f(&s)
		return command.AuditArchive{Segment: s}
	}
	resigned := func(f func(*fleet.AuditSegment)) command.AuditArchive {
		b := change(f)
		c, err := b.Segment.Checkpoint.Sign(signAudit)
		if err != nil {
			t.Fatal(err)
		}
		b.Segment.Checkpoint = c
		return b
	}
	v := w.state.Read()
	at := func(seq uint64) fleet.AuditEntry {
		e, ok := v.AuditEntry(seq)
		if !ok {
			t.Fatal(seq)
		}
		return e
	}
	archive := command.AuditArchive{Segment: first}
	whole := command.AuditArchive{Segment: segment(t, w, 1000)}
	half := command.AuditCheckpoint{Checkpoint: checkpoint(t, w, 5)}
	runCases(t, []testCase{
		{name: "archive keeps entries until drop", when: archive, entries: -1, then: func(t *testing.T, v *state.View) {
			if v.AuditFirst() != 1 || v.AuditArchived() != 7 {
				t.Error(v.AuditFirst(), v.AuditArchived())
			}
		}},
		{
			name: "drop keeps later entries and segment metadata", given: []command.Body{archive},
			when: command.AuditDrop{From: 1}, entries: -1, then: func(t *testing.T, v *state.View) {
				s, _ := v.AuditSegmentAt(3)
				if v.AuditFirst() != 8 || !s.Dropped || s.Digest != first.Digest ||
					v.AuditHead().Hash != w.state.Read().AuditHead().Hash {
					t.Errorf("%d %+v", v.AuditFirst(), s)
				}
			},
		},
		{
			name: "archive ignores Dropped", when: change(func(s *fleet.AuditSegment) { s.Dropped = true }),
			entries: -1, then: func(t *testing.T, v *state.View) {
				if s, _ := v.AuditSegmentAt(1); s.Dropped {
					t.Error("dropped")
				}
			},
		},
		{
			name: "archive twice", given: []command.Body{archive}, when: archive, wantErr: fleet.ErrStale,
			errContains: "begins with entry 8",
		},
		{
			name: "drop twice", given: []command.Body{archive, command.AuditDrop{From: 1}},
			when: command.AuditDrop{From: 1}, wantErr: fleet.ErrStale,
		},
		{name: "drop unarchived entries", when: command.AuditDrop{From: 1}, wantErr: fleet.ErrStale},
		{
			name: "drop from middle of segment", given: []command.Body{archive}, when: command.AuditDrop{From: 2},
			wantErr: fleet.ErrStale,
		},
		{
			name: "drop head of chain", given: []command.Body{whole}, when: command.AuditDrop{From: 1},
			wantErr: fleet.ErrInvalid, errContains: "must stay in the state",
		},
		{
			name: "gap", when: resigned(func(s *fleet.AuditSegment) {
				s.From++
				s.Checkpoint.From++
				s.Prev = at(1).Hash
			}), wantErr: fleet.ErrStale, errContains: "begins with entry 1",
		},
		{name: "wrong previous hash", when: change(func(s *fleet.AuditSegment) { s.Prev = s.Hash }), wantErr: fleet.ErrStale},
		{
			name:    "wrong hash",
			when:    resigned(func(s *fleet.AuditSegment) { s.Hash = at(6).Hash; s.Checkpoint.Hash = s.Hash }),
			wantErr: fleet.ErrStale,
		},
		{
			name: "beyond head of chain",
			when: resigned(func(s *fleet.AuditSegment) { s.To, s.Checkpoint.Seq = 900, 900 }), wantErr: fleet.ErrStale,
		},
		{
			name:    "too many entries",
			when:    resigned(func(s *fleet.AuditSegment) { s.To, s.Checkpoint.Seq = 1001, 1001 }),
			wantErr: fleet.ErrInvalid, errContains: "1 to 1000 entries",
		},
		{
			name: "checkpoint of other entries", when: change(func(s *fleet.AuditSegment) { s.Checkpoint.From = 2 }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name:    "forged checkpoint",
			when:    change(func(s *fleet.AuditSegment) { s.Checkpoint.Signature = slices.Repeat([]byte{7}, 64) }),
			wantErr: fleet.ErrCorrupt, errContains: "not signed",
		},
		{
			name: "checkpoint of another cluster",
			when: resigned(func(s *fleet.AuditSegment) { s.Checkpoint.Cluster = "c2" }), wantErr: fleet.ErrStale,
		},
		{name: "invalid digest", when: change(func(s *fleet.AuditSegment) { s.Digest = "x" }), wantErr: fleet.ErrInvalid},
		{
			name: "checkpoint", when: command.AuditCheckpoint{Checkpoint: checkpoint(t, w, 0)}, entries: -1,
			then: func(t *testing.T, v *state.View) {
				if len(v.AuditCheckpoints()) != 1 {
					t.Error(v.AuditCheckpoints())
				}
			},
		},
		{
			name:  "segment supersedes checkpoints",
			given: []command.Body{half, command.AuditCheckpoint{Checkpoint: checkpoint(t, w, 0)}, whole},
			when:  command.TokenDelete{ID: "ta"}, tenant: "acme", then: func(t *testing.T, v *state.View) {
				if len(v.AuditCheckpoints()) != 0 {
					t.Error(v.AuditCheckpoints())
				}
			},
		},
		{
			name: "checkpoint of archived entries", given: []command.Body{archive},
			when: command.AuditCheckpoint{Checkpoint: checkpoint(t, w, 0)}, wantErr: fleet.ErrStale,
			errContains: "begin with 8",
		},
	})
}

func TestJoinTokensReap(t *testing.T) {
	w := populated(t)
	w.now = noon.Add(20 * time.Minute)
	before := len(w.audit(t))
	if r := w.apply(t, command.JoinTokensReap{IDs: []fleet.TokenID{"j1", "jm"}}); r.Err != nil {
		t.Fatal(r.Err)
	}
	entries := w.audit(t)[before:]
	if len(entries) != 2 || entries[0].Object != "join_token/j1" || entries[0].After != nil || containsSecret(t, entries[0]) {
		t.Errorf("%+v", entries)
	}
	// A reaped token is rejected as unknown.
	for _, b := range []command.Body{
		enroll("j1", "n9", "198.51.100.9"),
		command.MemberJoin{Token: "jm", Member: fleet.Member{ID: "m9"}},
		command.JoinTokensReap{IDs: []fleet.TokenID{"j1"}},
	} {
		if r := w.apply(t, b); r.Err == nil {
			t.Errorf("%s with a reaped token was accepted", b.Type())
		}
	}
	w.now = noon
	if r := w.apply(t, command.JoinTokensReap{IDs: []fleet.TokenID{"j2"}}); r.Err == nil {
		t.Error("unexpired token was reaped")
	}
	if r := w.apply(t, command.JoinTokensReap{IDs: make([]fleet.TokenID, 257)}); r.Err == nil {
		t.Error("oversized batch was accepted")
	}
}
