package patch_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestApplyRequest_OnceAndOnlyIfSigned(t *testing.T) {
	e := newEdge(t)
	e.AddPackage("stable-security", "liba", "1.1", "", "")
	const before, after = installed, installed + "liba 1.1\n"
	denied := fleet.NewError(fleet.ErrDenied, "plan", "plan is not signed")
	for _, test := range []struct {
		name       string
		generation uint64
		ttl        time.Duration
		verifyErr  error
		state      fleet.PatchState
		// wantGeneration is the assignment generation that the node reports afterward.
		wantGeneration uint64
		log            string
	}{
		{"expired", 5, -time.Second, nil, "", 0, before},
		{"unsigned plan", 6, time.Hour, denied, fleet.PatchFailed, 6, before},
		{"same assignment, now signed", 6, time.Hour, nil, fleet.PatchFailed, 6, before},
		{"next assignment", 7, time.Hour, nil, fleet.PatchDone, 7, after},
		{"older assignment", 6, time.Hour, denied, fleet.PatchDone, 7, after},
		{"already applied", 8, time.Hour, nil, fleet.PatchDone, 8, after},
	} {
		r := patch.Request{
			Plan: "july", Digest: fleet.DigestOf(nil),
			AssignmentVersion: fleet.Version{Incarnation: 1, Generation: test.generation}, Expires: time.Now().Add(test.ttl),
		}
		path := filepath.Join(e.Work, "request.json")
		if err := r.Write(path); err != nil {
			t.Fatal(err)
		}
		read, err := patch.ReadRequest(path)
		if err != nil {
			t.Fatal(err)
		}
		err = newPatcher(e.Work).ApplyRequest(t.Context(), read, func(context.Context) (fleet.PatchPlan, error) {
			return plan(false, "liba=1.1"), test.verifyErr
		})
		got := e.report()
		if got.State != test.state || got.Assignment.Generation != test.wantGeneration || e.Read("log") != test.log ||
			!e.serves() {
			t.Errorf("%s: %v: %+v; installed, in order:\n%s", test.name, err, got, e.Read("log"))
		}
		if failed := got.State == fleet.PatchFailed; failed != strings.Contains(got.Reason, "plan is not signed") {
			t.Errorf("%s: %+v", test.name, got)
		}
	}
}

func TestReadRequest_DoesNotLeakFiles(t *testing.T) {
	dir := t.TempDir()
	path, secret := filepath.Join(dir, "request.json"), filepath.Join(dir, "shadow")
	if err := os.WriteFile(secret, []byte("sesame"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, create := range map[string]func() error{
		"symlink":          func() error { return os.Symlink(secret, path) },
		"hard link":        func() error { return os.Link(secret, path) },
		"FIFO":             func() error { return syscall.Mkfifo(path, 0o600) },
		"directory":        func() error { return os.Mkdir(path, 0o700) },
		"option injection": func() error { return patch.Request{Plan: "--purge", Digest: fleet.DigestOf(nil)}.Write(path) },
	} {
		if err := create(); err != nil {
			t.Fatal(err)
		}
		if r, err := patch.ReadRequest(path); err == nil || strings.Contains(err.Error(), "sesame") ||
			r != (patch.Request{}) {
			t.Errorf("%s: %+v, %v", name, r, err)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}
