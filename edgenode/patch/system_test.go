package patch_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestSystem_CountsPendingUpdates(t *testing.T) {
	r := newRoot(t)
	r.AddPackage("stable", "liba", "1.0", "", "")
	r.AddPackage("stable", "libb", "1.0", "", "")
	r.AddPackage("stable", "libc", "1.0", "", "")
	r.Install("liba", "libb", "libc")
	s, monday := r.system(), time.Date(2027, 7, 5, 12, 0, 0, 0, time.UTC)
	counts := func(now time.Time) fleet.NodeSystem {
		t.Helper()
		if err := s.Count(t.Context(), now); err != nil {
			t.Fatal(err)
		}
		return s.Read()
	}
	if got := s.Read(); got.Counted || got.OS != "debian 12" || got.Kernel == "" || got.PackagesAt.IsZero() ||
		got.PackageListsUpdatedAt.IsZero() || got.Validate() != nil {
		t.Errorf("before Count: %+v", got)
	}
	if got := counts(monday); !got.Counted || got.Security.Count+got.Other.Count > 0 {
		t.Errorf("no pending updates: %+v", got)
	}

	r.AddPackage("stable-security", "liba", "1.1", "new", "")
	r.AddPackage("stable-security", "new", "1.0", "", "")
	r.AddPackage("stable", "libb", "1.1", "", "")
	r.Run("apt-get", "update")
	r.touch("var/lib/apt/lists", monday)
	if got := counts(monday.Add(59 * time.Minute)); got.Security.Count > 0 {
		t.Errorf("counted twice within an hour: %+v", got)
	}
	tuesday, wednesday := monday.AddDate(0, 0, 1), monday.AddDate(0, 0, 2)
	want := fleet.PendingUpdates{Count: 1, Since: tuesday}
	if got := counts(tuesday); got.Security != want || got.Other != want {
		t.Errorf("one security update and one other update: %+v", got)
	}

	r.AddPackage("stable-security", "liba", "1.2", "new", "")
	r.AddPackage("stable-security", "libc", "1.1", "", "")
	r.Run("apt-get", "update")
	r.touch("var/lib/apt/lists", tuesday)
	if diff := cmp.Diff(fleet.PendingUpdates{Count: 2, Since: tuesday}, counts(wednesday).Security); diff != "" {
		t.Errorf("a newer update reset Since: %s", diff)
	}
}

func TestSystem_RebootRequired(t *testing.T) {
	r := newRoot(t)
	if got := r.system().Read().RebootSince; !got.IsZero() {
		t.Errorf("RebootSince = %s, want zero", got)
	}
	r.Write("boot/vmlinuz-6.1.0-31-amd64", "")
	r.touch("boot/vmlinuz-6.1.0-31-amd64", time.Now().AddDate(-1, 0, 0)) // the build time
	if got := r.system().Read().RebootSince; time.Since(got) > time.Hour {
		t.Errorf("after installing a kernel: RebootSince = %s", got)
	}
	requested := time.Date(2027, 7, 5, 12, 0, 0, 0, time.UTC)
	r.Write("run/reboot-required", "")
	r.touch("run/reboot-required", requested)
	if got := r.system().Read().RebootSince; !got.Equal(requested) {
		t.Errorf("after reboot-required: RebootSince = %s", got)
	}
}
