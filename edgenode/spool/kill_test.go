package spool_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/spool"
)

// victimEnv makes the test binary act as a worker that is killed at a given disk step.
const victimEnv = "SPOOL_TEST_VICTIM"

func TestMain(m *testing.M) {
	if dir := os.Getenv(victimEnv); dir != "" {
		runVictim(dir, os.Getenv(victimEnv+"_STEP"))
		return
	}
	os.Exit(m.Run())
}

// group is the number of hits that a victim appends at once. The first are written in full, and the rest are sampled.
const group = 20

// runVictim appends hits until the disk kills the process. It prints the number of hits known to be synced: those
// before the last accounted group, because groups are written in order.
func runVictim(dir, step string) {
	n, err := strconv.Atoi(step)
	if err != nil {
		panic(err)
	}
	s, err := spool.OpenOn(spool.Options{Dir: filepath.Dir(dir), Node: "n1", Boot: filepath.Base(dir), MaxBytes: 64 << 20}, &spool.Disk{KillAt: int64(n)})
	if err != nil {
		panic(err)
	}
	detected := func() (n uint64) {
		for _, l := range s.Ledger() {
			n += l.Detected
		}
		return n
	}
	left := detected() // adopted from earlier victims
	go func() { _ = s.Run(context.Background(), &bus{down: true}) }()
	for sent := uint64(0); ; {
		for range group {
			ev := event("acme")
			ev.RequestID, ev.ClientIP = fmt.Sprint(sent), fmt.Sprint("192.0.2.", sent/100)
			s.Append(ev)
			sent++
		}
		for detected()-left < sent {
			runtime.Gosched()
		}
		fmt.Println(sent - group)
	}
}

func TestRecovery_KillAtEveryStep(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, p := t.TempDir(), &bus{}
	synced := 0
	for step := 1; step <= 24; step++ {
		cmd := exec.CommandContext(t.Context(), exe)
		cmd.Env = append(os.Environ(), victimEnv+"="+filepath.Join(dir, fmt.Sprint("b", step)), victimEnv+"_STEP="+fmt.Sprint(step))
		out, err := cmd.Output()
		var exit *exec.ExitError
		if !errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			t.Fatalf("step %d: %v", step, err)
		}
		last := 0
		for lines := bufio.NewScanner(strings.NewReader(string(out))); lines.Scan(); {
			if last, err = strconv.Atoi(lines.Text()); err != nil {
				t.Fatal(err)
			}
		}
		synced += last
	}
	s := open(t, dir, "last")
	run(t, s, p)
	eventually(t, "all remaining events are sent", func() bool { return uint64(len(p.ids())) == account(t, s, "acme").Spooled })
	if reported := p.accountedHits(t); reported < synced || synced == 0 {
		t.Errorf("events account for %d hits, but %d were synced", reported, synced)
	}
}

func TestWrite_FullFileSystem(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skipf("mounting a small tmpfs requires root: %v", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	s, p := open(t, dir, "b1"), &bus{down: true}
	stop := run(t, s, p)
	const n = 4000
	for range n {
		s.Append(event("acme"))
	}
	eventually(t, "all hits are accounted for", func() bool { return account(t, s, "acme").Detected == n })
	if got := account(t, s, "acme"); got.Dropped[spool.DropDisk] == 0 || got.Spooled < 100 {
		t.Errorf("%+v", got)
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=16m"); err != nil {
		t.Fatal(err)
	}
	stop()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	next, p := open(t, dir, "b2"), &bus{}
	run(t, next, p)
	eventually(t, "all remaining events are sent", func() bool { return uint64(len(p.ids())) == account(t, next, "acme").Spooled })
	if reported := p.accountedHits(t); reported != n {
		t.Errorf("events account for %d hits, want %d", reported, n)
	}
}
