package fsm_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/fleet"
)

// applyWithKey applies a command with an idempotency key.
func (w *fixture) applyWithKey(t testing.TB, caller, key, request string, b command.Body) fsm.Result {
	t.Helper()
	h := header(w.now)
	h.Idempotency = &command.IdempotencyKey{
		Caller: caller, Key: key, Request: request, Expires: w.now.Add(fleet.IdempotencyKeyTTL),
	}
	entry, err := command.Encode(h, b)
	if err != nil {
		t.Fatal(err)
	}
	return w.applyEntry(t, entry)
}

func replayedResponse(t testing.TB, r fsm.Result) string {
	t.Helper()
	replay, ok := r.Object.(command.Replay)
	if !ok || r.Err != nil {
		t.Fatalf("got %+v, want a replay", r)
	}
	return string(replay.Response)
}

func TestIdempotency_Replay(t *testing.T) {
	w := newFixture().mustApply(t, clusterInit())
	first := w.applyWithKey(t, "token/a", "k", "r1", tenant("acme"))
	created, ok := first.Object.(fleet.Tenant)
	if !ok {
		t.Fatalf("got %+v", first)
	}
	want, err := json.Marshal(created)
	if err != nil {
		t.Fatal(err)
	}
	entries := len(w.audit(t))
	if got := replayedResponse(t, w.applyWithKey(t, "token/a", "k", "r1", tenant("acme"))); got != string(want) {
		t.Errorf("got %s, want %s", got, want)
	}
	if r := w.applyWithKey(t, "token/a", "k", "r2", tenant("beta")); !errors.Is(r.Err, fleet.ErrKeyReused) {
		t.Errorf("different request: got %+v, want ErrKeyReused", r)
	}
	if n := len(w.audit(t)); n != entries {
		t.Errorf("replay added %d audit entries", n-entries)
	}
	if r := w.applyWithKey(t, "token/b", "k", "r2", tenant("beta")); r.Err != nil {
		t.Errorf("same key of another caller: %v", r.Err)
	}
	// A deletion is replayed although the object no longer exists.
	if r := w.applyWithKey(t, "token/a", "d", "r3", command.TenantDelete{ID: "acme"}); r.Err != nil {
		t.Fatal(r.Err)
	}
	if got := replayedResponse(t, w.applyWithKey(t, "token/a", "d", "r3", command.TenantDelete{ID: "acme"})); got != "" {
		t.Errorf("replayed deletion returned %s, want nothing", got)
	}
}

func TestIdempotency_RejectedCommand(t *testing.T) {
	w := newFixture().mustApply(t, clusterInit())
	if r := w.applyWithKey(t, "a", "k", "r1", command.TenantDelete{ID: "none"}); !errors.Is(r.Err, fleet.ErrNotFound) {
		t.Fatalf("got %+v", r)
	}
	if r := w.applyWithKey(t, "a", "k", "r2", tenant("acme")); r.Err != nil {
		t.Error(r.Err)
	}
	for _, key := range []string{"", strings.Repeat("k", fleet.MaxIdempotencyKeyLength+1)} {
		if r := w.applyWithKey(t, "a", key, "r", tenant("beta")); !errors.Is(r.Err, fleet.ErrInvalid) {
			t.Errorf("key of %d bytes: got %+v, want ErrInvalid", len(key), r)
		}
	}
}

func TestIdempotency_SnapshotAndExpiry(t *testing.T) {
	w := newFixture().mustApply(t, clusterInit())
	w.applyWithKey(t, "a", "k", "r", tenant("acme"))
	var b strings.Builder
	if _, err := w.state.Read().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	other := newFixture()
	if err := other.state.Restore(strings.NewReader(b.String())); err != nil {
		t.Fatal(err)
	}
	other.index, other.now = w.index, w.now.Add(fleet.IdempotencyKeyTTL-1)
	replayedResponse(t, other.applyWithKey(t, "a", "k", "r", tenant("acme")))
	other.now = w.now.Add(fleet.IdempotencyKeyTTL)
	if r := other.applyWithKey(t, "a", "k", "other", tenant("beta")); r.Err != nil {
		t.Errorf("reusing an expired key: %v", r.Err)
	}
	other.applyWithKey(t, "b", "k", "r", tenant("gamma"))
	other.mustApply(t, command.IdempotencyKeysExpire{Before: other.now, Limit: 10})
	if _, ok := other.state.Read().Idempotency("a", "k"); !ok {
		t.Error("unexpired key was deleted")
	}
	other.mustApply(t, command.IdempotencyKeysExpire{Before: other.now.Add(fleet.IdempotencyKeyTTL), Limit: 1})
	if _, ok := other.state.Read().Idempotency("a", "k"); ok {
		t.Error("oldest key was not deleted")
	}
	if _, ok := other.state.Read().Idempotency("b", "k"); !ok {
		t.Error("deleted more keys than the limit")
	}
}

// seedKeys stores n idempotency records for a caller, each with a response of the given size.
func (w *fixture) seedKeys(caller string, n, bytes uint64) {
	tx := w.state.Write()
	for i := range n {
		tx.PutIdempotency(fleet.IdempotencyRecord{
			Caller: caller, Key: fmt.Sprint(i), RequestDigest: "r", Response: make([]byte, bytes),
			Expires: w.now.Add(fleet.IdempotencyKeyTTL), Index: 1_000_000 + i, Seq: i + 1, Bytes: (i + 1) * bytes,
		})
	}
	tx.Commit()
}

func TestIdempotency_EvictsOldest(t *testing.T) {
	for name, test := range map[string]struct{ n, bytes uint64 }{
		"count limit": {fleet.MaxKeysPerCaller - 2, 0},
		"size limit":  {fleet.MaxKeyBytesPerCaller / 20_000, 20_000},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture().mustApply(t, clusterInit(), tenant("acme"))
			w.applyWithKey(t, "b", "k", "r", tenant("beta"))
			w.seedKeys("a", test.n, test.bytes)
			const more = 40
			big := rule("r1", "acme")
			big.Spec.Comment = strings.Repeat("c", fleet.MaxCommentLength)
			w.mustApply(t, big)
			big.Put = command.Put{}
			for i := range more {
				if r := w.applyWithKey(t, "a", fmt.Sprint("new", i), "r", big); r.Err != nil {
					t.Fatal(r.Err)
				}
			}
			v := w.state.Read()
			oldest, _ := v.OldestIdempotency("a")
			newest, _ := v.NewestIdempotency("a")
			keys, bytes := newest.Seq-oldest.Seq+1, newest.Bytes-oldest.Bytes+uint64(len(oldest.Response))
			if keys > fleet.MaxKeysPerCaller || bytes > fleet.MaxKeyBytesPerCaller || oldest.Seq < 2 ||
				oldest.Seq > more || newest.Key != "new39" {
				t.Errorf("kept %d keys with %d bytes, from %d to %s", keys, bytes, oldest.Seq, newest.Key)
			}
			if _, ok := v.Idempotency("b", "k"); !ok {
				t.Error("another caller's key was evicted")
			}
		})
	}
}
