package fsm_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestStorageLock(t *testing.T) {
	acquire := func(name, holder string, lease time.Duration) command.LockAcquire {
		return command.LockAcquire{Name: name, Holder: holder, Until: noon.Add(lease)}
	}
	wantHolder := func(name, holder string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			if l, ok := v.StorageLock(name); ok != (holder != "") || l.Holder != holder {
				t.Errorf("held by %q, want %q", l.Holder, holder)
			}
		}
	}
	held := []command.Body{acquire("a", "x", time.Minute)}
	runCases(t, []testCase{
		{name: "acquire", when: acquire("a", "x", time.Minute), entries: -1, then: wantHolder("a", "x")},
		{name: "acquire another lock", given: held, when: acquire("b", "y", time.Minute), entries: -1, then: wantHolder("a", "x")},
		{name: "extend lease", given: held, when: acquire("a", "x", 2*time.Minute), entries: -1, then: wantHolder("a", "x")},
		{name: "acquire held lock", given: held, when: acquire("a", "y", time.Minute), wantErr: fleet.ErrConflict, errContains: "lock a is held until", errOmits: "x", then: wantHolder("a", "x")},
		{name: "release", given: held, when: command.LockRelease{Name: "a", Holder: "x"}, entries: -1, then: wantHolder("a", "")},
		{name: "release by another holder", given: held, when: command.LockRelease{Name: "a", Holder: "y"}, wantErr: fleet.ErrConflict, errContains: "lock a was lost", then: wantHolder("a", "x")},
		{name: "lease too long", when: acquire("a", "x", fleet.MaxLockLease+1), wantErr: fleet.ErrInvalid, errContains: "at most 10m0s"},
		{name: "zero lease", when: acquire("a", "x", 0), wantErr: fleet.ErrInvalid, errContains: "invalid lease of 0s"},
		{name: "missing holder", when: acquire("a", "", time.Minute), wantErr: fleet.ErrInvalid, errContains: "1 to 512 bytes"},
	})
}

func TestStorageLock_Expiry(t *testing.T) {
	w := populated(t).mustApply(t, command.LockAcquire{Name: "a", Holder: "x", Until: noon.Add(time.Minute)}, command.LockAcquire{Name: "b", Holder: "x", Until: noon.Add(time.Minute)})
	w.now = noon.Add(time.Minute)
	w.mustApply(t, command.LockAcquire{Name: "a", Holder: "y", Until: noon.Add(2 * time.Minute)})
	if l := w.state.Read().StorageLocks(); len(l) != 1 || l[0].Holder != "y" {
		t.Errorf("%+v", l)
	}
}
