package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// flip inverts the first two bytes of the first occurrence of word in a file.
func flip(t *testing.T, path, word string) {
	t.Helper()
	b := read(t, path)
	i := bytes.Index(b, []byte(word))
	if i < 0 {
		t.Fatalf("%s does not contain %q", path, word)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	b[i], b[i+1] = ^b[i], ^b[i+1]
	_, err = f.WriteAt(b[i:i+2], int64(i))
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestCorruptLog_RejectedAndPreserved(t *testing.T) {
	t.Parallel()
	m := newMember(t, "m1")
	m.initialize()
	m.start()
	for i := range 9 {
		m.must("tenant", "add", fmt.Sprintf("tenant-%d", i))
	}
	m.stop()
	segments, err := filepath.Glob(m.path("raft/wal/*.wal"))
	if err != nil || len(segments) != 1 {
		t.Fatalf("segments %v, %v", segments, err)
	}
	segment := segments[0]

	for _, tt := range []struct {
		name    string
		corrupt func(t *testing.T)
		repair  func(t *testing.T)
		words   []string
	}{
		{
			"corrupt entry in the middle",
			func(t *testing.T) { flip(t, segment, "tenant-4") },
			func(t *testing.T) { flip(t, segment, inverted("tenant-4")) },
			[]string{filepath.Base(segment)},
		},
		{
			"corrupt last entry",
			func(t *testing.T) { flip(t, segment, "tenant-8") },
			func(t *testing.T) { flip(t, segment, inverted("tenant-8")) },
			[]string{filepath.Base(segment)},
		},
		{
			"missing segment",
			func(t *testing.T) { move(t, segment, segment+".away") },
			func(t *testing.T) { move(t, segment+".away", segment) }, nil,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := *m
			m.t = t
			original := read(t, segment)
			tt.corrupt(t)
			words := append(tt.words, "write-ahead log of member m1 is corrupt", "move "+m.path("raft")+" aside",
				"fleetctl cluster remove m1", "controlplane join")
			for range 2 { // a second start must not truncate the log and continue
				m.controlplane("run").expectError(t, fleet.ExitFailure, words...)
			}
			tt.repair(t)
			if !bytes.Equal(original, read(t, segment)) {
				t.Fatal("the failed start modified the log")
			}
		})
	}
	t.Run("state is intact after repair", func(t *testing.T) {
		m := *m
		m.t = t
		m.start()
		for i := range 9 {
			m.must("tenant", "show", fmt.Sprintf("tenant-%d", i))
		}
	})
}

// inverted returns word as modified by flip.
func inverted(word string) string {
	b := []byte(word)
	b[0], b[1] = ^b[0], ^b[1]
	return string(b)
}

func move(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
}

// smallDisk mounts a tmpfs of the given size as the member's data directory.
func smallDisk(t *testing.T, m *member, megabytes int) {
	t.Helper()
	if err := os.Mkdir(m.data(), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", m.data(), "tmpfs", 0, fmt.Sprintf("size=%dm,mode=0700", megabytes)); err != nil {
		t.Skipf("mounting a file system is not permitted here: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(m.data(), syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// fill appends to a file until the file system is full.
func fill(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	for chunk := make([]byte, 1<<20); len(chunk) > 0; {
		if _, err = f.Write(chunk); err != nil {
			chunk = chunk[:len(chunk)/2] // fill the last byte
		}
	}
	_ = f.Close()
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
}

func TestFullDisk(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("fills a segment of the write-ahead log")
	}
	m := newMember(t, "m1")
	smallDisk(t, m, 96)
	m.initialize()
	m.start()
	m.must("tenant", "add", "red")
	ballast := m.path("ballast")
	fill(t, ballast)

	// The segment is preallocated, so writes succeed until it is full.
	o := m.writeUntilRejected()
	t.Logf("%d rules were replaced, then: %v", len(o.deleted), o.err)
	if !errors.Is(o.err, fleet.ErrUnavailable) || len(o.deleted) == 0 {
		t.Errorf("after %d rules: got %v, want ErrUnavailable", len(o.deleted), o.err)
	}
	eventually(t, "/readyz reports the full disk", func() bool {
		status, body := m.ready()
		return status == http.StatusServiceUnavailable && strings.Contains(body, "raft_log") && strings.Contains(body,
			"no space left") && strings.Contains(body, "free disk space and restart")
	})
	m.fleetctl("tenant", "add", "late").expectError(t, fleet.ExitFailure)
	check := m.fleetctl("cluster", "check") // must work without a leader
	if check.code != fleet.ExitFailure || !strings.Contains(lineWith(check.stdout, "health of m1"), "no space left") ||
		!strings.Contains(lineWith(check.stdout, "disk of m1"), "fail") {
		t.Errorf("cluster check: exit code %d\n%s%s", check.code, check.stdout, check.stderr)
	}
	if _, err := m.clientWith(client.ReadOptions{Stale: true}).GetTenant(t.Context(), "red"); err != nil {
		t.Errorf("a stale read: %v", err)
	}

	m.stop()
	if err := os.Remove(ballast); err != nil {
		t.Fatal(err)
	}
	m.start()
	if status, body := m.ready(); status != http.StatusOK {
		t.Errorf("/readyz after the restart: %d %s", status, body)
	}
	stored := map[fleet.RuleID]bool{}
	for _, r := range must(m.client().ListRules(t.Context(), "red", client.RuleFilter{}))(t) {
		stored[r.ID] = true
	}
	for _, id := range o.present {
		if !stored[id] {
			t.Errorf("acknowledged creation of rule %s was lost", id)
		}
	}
	for _, id := range o.deleted {
		if stored[id] {
			t.Errorf("acknowledged deletion of rule %s was lost", id)
		}
	}
	m.must("tenant", "add", "later")
}

// writeResult records the writes that a member acknowledged before it rejected one.
type writeResult struct {
	// present and deleted list the rules whose last acknowledged write was a creation or a deletion.
	present, deleted []fleet.RuleID
	err              error
}

// writeUntilRejected replaces maximum-size rules until a write fails.
func (m *member) writeUntilRejected() (o writeResult) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 3*waitTimeout) // slow under the race detector
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for w := range 16 {
		wg.Go(func() {
			present, deleted, err := m.replaceRules(ctx, w)
			mu.Lock()
			defer mu.Unlock()
			o.present, o.deleted = append(o.present, present...), append(o.deleted, deleted...)
			if o.err == nil {
				o.err = err
				cancel() // ignore writes that are still in flight
			}
		})
	}
	wg.Wait()
	return o
}

// replaceRules repeatedly adds a rule and deletes the previous one. A rule with an unknown outcome is in neither
// result.
func (m *member) replaceRules(ctx context.Context, writer int) (present, deleted []fleet.RuleID, err error) {
	c := m.client()
	spec := fleet.RuleSpec{
		Kind: fleet.RuleRegex, AttackType: fleet.AttackSQLi, Pattern: strings.Repeat("a", fleet.MaxPatternLength),
		Comment: strings.Repeat("c", fleet.MaxCommentLength),
	}
	for range 5 {
		spec.Conditions = append(spec.Conditions, fleet.RuleCondition{
			Type: fleet.MatchEqual, Point: "uri", Value: "/" + strings.Repeat("u", fleet.MaxPatternLength-1),
		})
	}
	for i := 0; ; i++ {
		id := fleet.RuleID(fmt.Sprintf("r-%d-%d", writer, i))
		if _, err := c.CreateRule(ctx, "red", apiv1.RuleCreate{ID: id, Spec: spec}); err != nil {
			return present, deleted, err
		}
		before := present
		present = []fleet.RuleID{id}
		for _, old := range before {
			if err := c.Do(ctx, http.MethodDelete, "/v1/tenants/red/rules/"+string(old), nil, nil, nil,
				client.IfMatchAny()); err != nil {
				return present, deleted, err
			}
			deleted = append(deleted, old)
		}
	}
}
