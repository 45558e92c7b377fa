package patch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// probeInterval is how often the restarted node is probed and the patch lock is retried. defaultStartTimeout is the
	// default of Patcher.StartTimeout.
	probeInterval       = time.Second
	defaultStartTimeout = 5 * time.Minute
	// rebootTimeout limits the wait for a reboot to begin.
	rebootTimeout = 10 * time.Minute
	journalFile   = "journal.json"
	lockFile      = "lock"
	outputFile    = "output.log"
)

// Patcher applies patch plans to the local machine, one at a time. It is crash-safe: after the process or machine dies
// at any point, Resume continues the plan.
type Patcher struct {
	// Dir stores the journal and the output of the last command. It must exist and be owned by the user that installs
	// packages.
	Dir    string
	System System
	// Stop withdraws the node from DNS, drains it and stops it. Start starts the node, and Reboot reboots the machine.
	// Each is a command line and may be run again if its outcome is unknown.
	Stop, Start, Reboot []string
	// CheckServing returns nil if the node responds to clients.
	CheckServing func(context.Context) error
	// StartTimeout is how long the node may take to serve again. Zero means five minutes.
	StartTimeout time.Duration
	Log          *slog.Logger

	lock *os.File
}

// journal records the progress of the last plan. Each step is persisted before it is executed.
type journal struct {
	Plan   fleet.PatchPlan  `json:"plan"`
	State  fleet.PatchState `json:"state"`
	Since  time.Time        `json:"since"`
	Reason string           `json:"reason,omitempty"`
	// AssignmentVersion is copied from the Request. It is zero if an operator started the plan.
	AssignmentVersion fleet.Version `json:"assignment_version,omitzero"`
	// Done lists the last fleet.MaxPlans fully applied plans.
	Done []string `json:"done,omitempty"`
	// Boot is the kernel boot ID when the reboot was requested. A different ID means that the reboot happened.
	Boot string `json:"boot,omitempty"`
}

func (j journal) inProgress() bool {
	return j.State != "" && j.State != fleet.PatchDone && j.State != fleet.PatchFailed
}

func (j journal) errInProgress() error {
	return fleet.NewError(fleet.ErrConflict, "plan",
		"patch plan %s is still in progress on this node (%s): resume it with 'edgesupervisor patch' first",
		j.Plan.Name, j.State)
}

// advance returns j in state next. If err is not nil, it records the reason and ignores next: the node is started again
// if it may have been stopped, and otherwise the plan fails.
func (j journal) advance(next fleet.PatchState, err error) journal {
	if err != nil {
		j.Reason = strings.TrimPrefix(j.Reason+"; "+err.Error(), "; ")
		next = fleet.PatchStarting
		if j.State == fleet.PatchFetching || j.State == fleet.PatchStarting {
			next = fleet.PatchFailed
		}
	}
	if next == fleet.PatchDone && j.Reason != "" { // the node is serving again but was not patched
		next = fleet.PatchFailed
	}
	if j.State = next; next == fleet.PatchDone {
		done := append(slices.DeleteFunc(slices.Clone(j.Done), func(name string) bool { return name == j.Plan.Name }),
			j.Plan.Name)
		j.Done = done[max(0, len(done)-fleet.MaxPlans):]
	}
	return j
}

// Apply applies a verified plan and returns nil once it is fully installed and the node is serving. It does nothing if
// the plan was just completed. If ctx is canceled, Resume continues the plan.
func (patcher *Patcher) Apply(ctx context.Context, p fleet.PatchPlan) error {
	return patcher.withLock(ctx, func(j journal) error {
		switch {
		case j.inProgress() && j.Plan.Name != p.Name:
			return j.errInProgress()
		case j.State == fleet.PatchDone && j.Plan.Name == p.Name:
			return nil
		case !j.inProgress():
			j = journal{Plan: p, State: fleet.PatchFetching, Done: j.Done}
		}
		return patcher.runSteps(ctx, j)
	})
}

// Resume continues an interrupted plan, if there is any.
func (patcher *Patcher) Resume(ctx context.Context) error {
	return patcher.withLock(ctx, func(j journal) error {
		if !j.inProgress() {
			return nil
		}
		return patcher.runSteps(ctx, j)
	})
}

// withLock calls do with the journal while holding the patch lock. It also waits for a package manager that outlived a
// killed Patcher.
func (patcher *Patcher) withLock(ctx context.Context, do func(journal) error) error {
	lock, err := os.OpenFile(filepath.Join(patcher.Dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("open patch lock: %w", err)
	}
	defer func() { _ = lock.Close() }()
	for {
		err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			break
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return fmt.Errorf("lock %s: %w", lock.Name(), err)
		}
		if !retry.Sleep(ctx, probeInterval) {
			return ctx.Err()
		}
	}
	patcher.lock = lock
	j, err := readJournal(patcher.Dir)
	if err != nil {
		return err
	}
	return do(j)
}

func readJournal(dir string) (j journal, err error) {
	path := filepath.Join(dir, journalFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return j, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &j)
	}
	if err != nil {
		return j, fleet.NewError(fleet.ErrCorrupt, "journal",
			"cannot read %s: %v; check that the node is serving, then delete the file", path, err)
	}
	return j, nil
}

// runSteps executes steps until the plan is done or has failed.
func (patcher *Patcher) runSteps(ctx context.Context, j journal) error {
	if j.State == fleet.PatchInstalling {
		j.State = fleet.PatchDraining // drain again, because a reboot in the meantime would have started the node
	}
	for {
		j.Since = time.Now().UTC().Truncate(time.Second)
		if err := patcher.writeJournal(j); err != nil {
			if j.State == fleet.PatchFetching {
				return err // nothing has changed yet
			}
			patcher.Log.ErrorContext(ctx, "failed to write patch journal", "err", err)
			if slices.Contains([]fleet.PatchState{fleet.PatchDraining, fleet.PatchInstalling, fleet.PatchRebooting},
				j.State) {
				j = j.advance("", err) // an unrecorded step could be repeated forever
			}
		}
		patcher.Log.InfoContext(ctx, "patch plan state changed", "plan", j.Plan.Name, "state", string(j.State),
			"reason", j.Reason)
		if j.State == fleet.PatchFailed {
			return fleet.NewError(fleet.ErrUnavailable, "plan", "patch plan %s failed: %s", j.Plan.Name, j.Reason)
		}
		if !j.inProgress() {
			return nil
		}
		next := patcher.step(ctx, j)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		j = next
	}
}

func (patcher *Patcher) writeJournal(j journal) error {
	b, err := json.Marshal(j)
	if err != nil {
		return fmt.Errorf("encode journal: %w", err)
	}
	return writeFile(filepath.Join(patcher.Dir, journalFile), b, 0o644) // readable by the supervisor, which runs as another user
}

// step executes the current state of j and returns the resulting journal.
func (patcher *Patcher) step(ctx context.Context, j journal) journal {
	switch j.State {
	case fleet.PatchFetching:
		needed, err := patcher.fetch(ctx, j.Plan)
		if err == nil && !needed {
			return j.advance(fleet.PatchDone, nil)
		}
		return j.advance(fleet.PatchDraining, err)
	case fleet.PatchDraining:
		_, err := patcher.run(ctx, nil, patcher.Stop...)
		return j.advance(fleet.PatchInstalling, err)
	case fleet.PatchInstalling:
		if err := patcher.install(ctx, j.Plan); err != nil || !j.Plan.Reboot {
			return j.advance(fleet.PatchStarting, err)
		}
		boot, err := patcher.bootID()
		j.Boot = boot
		return j.advance(fleet.PatchRebooting, err)
	case fleet.PatchRebooting:
		return j.advance(fleet.PatchStarting, patcher.reboot(ctx, j.Boot))
	case fleet.PatchStarting:
		return j.advance(fleet.PatchDone, patcher.startNode(ctx))
	case fleet.PatchDone, fleet.PatchFailed:
	}
	return j
}

// bootID returns the kernel's boot ID.
func (patcher *Patcher) bootID() (string, error) {
	b, err := os.ReadFile(filepath.Join(patcher.System.Root, "proc/sys/kernel/random/boot_id"))
	if err != nil {
		return "", fmt.Errorf("read boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// reboot returns nil if the boot ID differs from before. Otherwise it reboots the machine, which terminates this
// process.
func (patcher *Patcher) reboot(ctx context.Context, before string) error {
	if now, err := patcher.bootID(); err != nil || now != before {
		return err
	}
	if _, err := patcher.run(ctx, nil, patcher.Reboot...); err != nil {
		return err
	}
	if retry.Sleep(ctx, rebootTimeout) {
		return fleet.NewError(fleet.ErrTimeout, "reboot", "the node did not reboot within %s", rebootTimeout)
	}
	return ctx.Err()
}

// startNode starts the node, retrying on failure, and waits until it is serving. A node that does not serve stays out
// of DNS.
func (patcher *Patcher) startNode(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(patcher.StartTimeout, defaultStartTimeout))
	defer cancel()
	_, startErr := patcher.run(ctx, nil, patcher.Start...)
	for {
		err := patcher.CheckServing(ctx)
		if err == nil {
			return nil
		}
		if !retry.Sleep(ctx, probeInterval) {
			return fmt.Errorf("the node is not serving: %w", errors.Join(startErr, err))
		}
		if startErr != nil {
			_, startErr = patcher.run(ctx, nil, patcher.Start...)
		}
	}
}
