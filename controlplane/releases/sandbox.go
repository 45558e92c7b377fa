package releases

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"

	"github.com/landlock-lsm/go-landlock/landlock"
	ll "github.com/landlock-lsm/go-landlock/landlock/syscall"
	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/fleet"
)

// sandboxTempDir is the only directory that a sandboxed binary may write to, for example to buffer uploads during
// inspection.
const sandboxTempDir = "/dev/shm"

// systemRules grant the file access that a binary needs to start.
var systemRules = []landlock.Rule{
	landlock.RODirs("/usr", "/lib", "/lib64", "/bin").IgnoreIfMissing(),
	landlock.ROFiles("/etc/ld.so.cache", "/dev/urandom").IgnoreIfMissing(),
	landlock.RWFiles("/dev/null").IgnoreIfMissing(),
	landlock.RWDirs(sandboxTempDir).IgnoreIfMissing(),
}

// startConfined starts cmd in a Landlock sandbox, which isolates edgenode binaries from the member's keys. The process
// can read only system files and the given files, can write only to sandboxTempDir, and cannot use TCP. Enforcement is
// best effort: TCP is unrestricted before Linux 6.7, and there is no sandbox before 5.13. ProbeSandbox reports this.
func startConfined(cmd *exec.Cmd, files ...string) error {
	return onDisposableThread(func() error {
		if err := restrictThread(landlock.ROFiles(append(files, cmd.Path)...)); err != nil {
			return fmt.Errorf("confine %s: %w", cmd.Path, err)
		}
		return cmd.Start()
	})
}

// onDisposableThread runs f on an OS thread that exits afterwards, so that f may restrict it.
func onDisposableThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked
		done <- f()
	}()
	return <-done
}

// restrictThread confines the calling thread and its future children. It does nothing if Landlock is unavailable.
func restrictThread(extra ...landlock.Rule) (err error) {
	fd, flags, err := landlock.V5.BestEffort().NewRulesetFD(append(extra, systemRules...)...)
	if err != nil || fd < 0 {
		return err
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	return ll.LandlockRestrictSelf(fd, flags)
}

// landlockNetworkABI is the first Landlock ABI version that restricts TCP (Linux 6.7).
const landlockNetworkABI = 4

// ProbeSandbox confines a thread to find out whether edgenode binaries can be sandboxed. The caller sets the Name of
// the returned check.
func ProbeSandbox() fleet.Check {
	abi, err := ll.LandlockGetABIVersion()
	if err == nil {
		err = onDisposableThread(func() error { return restrictThread() })
	}
	switch {
	case err != nil:
		return fleet.Check{State: fleet.CheckWarn, Detail: fmt.Sprintf("cannot confine edgenode binaries, which would have access to the member's keys (Landlock: %v): "+
			"use Linux 5.13 or later with Landlock enabled, and allow landlock_create_ruleset, landlock_add_rule and "+
			"landlock_restrict_self in the unit's SystemCallFilter", err)}
	case abi < landlockNetworkABI:
		return fleet.Check{
			State:  fleet.CheckOK,
			Detail: fmt.Sprintf("Landlock ABI %d restricts file access; restricting TCP needs Linux 6.7", abi),
		}
	}
	return fleet.Check{State: fleet.CheckOK, Detail: fmt.Sprintf("Landlock ABI %d restricts file access and TCP", abi)}
}
