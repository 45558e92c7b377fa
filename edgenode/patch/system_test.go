package patch_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestAHostSaysWhichUpdatesWaitAndSinceWhen(t *testing.T) {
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
	if got := s.Read(); got.Counted || got.OS != "debian 12" || got.Kernel == "" || got.PackagesAt.IsZero() || got.PackageListsUpdatedAt.IsZero() || got.Validate() != nil {
		t.Errorf("before it was counted: %+v", got)
	}
	if got := counts(monday); !got.Counted || got.Security.Count+got.Other.Count > 0 {
		t.Errorf("nothing waits: %+v", got)
	}

	r.AddPackage("stable-security", "liba", "1.1", "new", "")
	r.AddPackage("stable-security", "new", "1.0", "", "")
	r.AddPackage("stable", "libb", "1.1", "", "")
	r.Run("apt-get", "update")
	r.touch("var/lib/apt/lists", monday)
	if got := counts(monday.Add(59 * time.Minute)); got.Security.Count > 0 {
		t.Errorf("it was counted twice in an hour: %+v", got)
	}
	tuesday, wednesday := monday.AddDate(0, 0, 1), monday.AddDate(0, 0, 2)
	want := fleet.PendingUpdates{Count: 1, Since: tuesday}
	if got := counts(tuesday); got.Security != want || got.Other != want {
		t.Errorf("one security update and another one: %+v", got)
	}

	r.AddPackage("stable-security", "liba", "1.2", "new", "")
	r.AddPackage("stable-security", "libc", "1.1", "", "")
	r.Run("apt-get", "update")
	r.touch("var/lib/apt/lists", tuesday)
	if diff := cmp.Diff(fleet.PendingUpdates{Count: 2, Since: tuesday}, counts(wednesday).Security); diff != "" {
		t.Errorf("a newer update does not begin anew: %s", diff)
	}
}

func TestAHostThatInstalledAKernelNeedsAReboot(t *testing.T) {
	r := newRoot(t)
	if got := r.system().Read().RebootSince; !got.IsZero() {
		t.Errorf("without a reason: %s", got)
	}
	r.Write("boot/vmlinuz-6.1.0-31-amd64", "")
	r.touch("boot/vmlinuz-6.1.0-31-amd64", time.Now().AddDate(-1, 0, 0)) // when it was built
	if got := r.system().Read().RebootSince; time.Since(got) > time.Hour {
		t.Errorf("a kernel was installed now, and the host says %s", got)
	}
	asked := time.Date(2027, 7, 5, 12, 0, 0, 0, time.UTC)
	r.Write("run/reboot-required", "")
	r.touch("run/reboot-required", asked)
	if got := r.system().Read().RebootSince; !got.Equal(asked) {
		t.Errorf("a package asked for a reboot, and the host says %s", got)
	}
}
