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

func TestWhatTheSupervisorAsksForIsDoneOnceAndOnlyIfPeopleSignedIt(t *testing.T) {
	e := newEdge(t)
	e.AddPackage("stable-security", "liba", "1.1", "", "")
	const before, after = installed, installed + "liba 1.1\n"
	denied := fleet.NewError(fleet.ErrDenied, "plan", "people never signed it")
	for _, test := range []struct {
		name   string
		order  uint64
		life   time.Duration
		signed error
		state  fleet.PatchState
		// did is the order that the host reports then.
		did uint64
		log string
	}{
		{"too late", 5, -time.Second, nil, "", 0, before},
		{"a plan that nobody signed", 6, time.Hour, denied, fleet.PatchFailed, 6, before},
		{"the same order, and the plan is signed now", 6, time.Hour, nil, fleet.PatchFailed, 6, before},
		{"the next order", 7, time.Hour, nil, fleet.PatchDone, 7, after},
		{"an order of before", 6, time.Hour, denied, fleet.PatchDone, 7, after},
		{"a plan that is done already", 8, time.Hour, nil, fleet.PatchDone, 8, after},
	} {
		r := patch.Request{Plan: "july", Digest: fleet.DigestOf(nil), AssignmentVersion: fleet.Version{Incarnation: 1, Generation: test.order}, Expires: time.Now().Add(test.life)}
		path := filepath.Join(e.Work, "request.json")
		if err := r.Write(path); err != nil {
			t.Fatal(err)
		}
		read, err := patch.ReadRequest(path)
		if err != nil {
			t.Fatal(err)
		}
		err = host(e.Work).ApplyRequest(t.Context(), read, func(context.Context) (fleet.PatchPlan, error) { return plan(false, "liba=1.1"), test.signed })
		got := e.report()
		if got.State != test.state || got.Assignment.Generation != test.did || e.Read("log") != test.log || !e.serves() {
			t.Errorf("%s: %v: %+v; installed, in order:\n%s", test.name, err, got, e.Read("log"))
		}
		if refused := got.State == fleet.PatchFailed; refused != strings.Contains(got.Reason, "people never signed it") {
			t.Errorf("%s: %+v", test.name, got)
		}
	}
}

func TestARequestThatIsNoneTellsNothingOfWhatRootMayRead(t *testing.T) {
	dir := t.TempDir()
	path, secret := filepath.Join(dir, "request.json"), filepath.Join(dir, "shadow")
	if err := os.WriteFile(secret, []byte("sesame"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, make := range map[string]func() error{
		"a link to another file": func() error { return os.Symlink(secret, path) },
		"another file":           func() error { return os.Link(secret, path) },
		"a pipe":                 func() error { return syscall.Mkfifo(path, 0o600) },
		"a directory":            func() error { return os.Mkdir(path, 0o700) },
		"an option for apt-get":  func() error { return patch.Request{Plan: "--purge", Digest: fleet.DigestOf(nil)}.Write(path) },
	} {
		if err := make(); err != nil {
			t.Fatal(err)
		}
		if r, err := patch.ReadRequest(path); err == nil || strings.Contains(err.Error(), "sesame") || r != (patch.Request{}) {
			t.Errorf("%s: %+v, %v", name, r, err)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}
