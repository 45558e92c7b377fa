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
)

const (
	// probeInterval is how often is looked whether the node serves, and returnTimeout for how long.
	probeInterval = time.Second
	returnTimeout = 5 * time.Minute
	// rebootTimeout is how long a host may take until it begins to reboot.
	rebootTimeout = 10 * time.Minute
	journalFile   = "journal.json"
	lockFile      = "lock"
	outputFile    = "output.log"
)

// Host patches the host that it runs on, one plan at a time. It may be killed at any moment, with the host or alone: Resume goes on.
type Host struct {
	// Dir has the journal, and what the last command said. It exists, and belongs to who may install packages.
	Dir    string
	System System
	// Stop takes the node out of DNS, lets it drain and ends it; Start starts it, and Reboot the host. Each is a program with its arguments, and may
	// be run once more when it is not known whether it did its work.
	Stop, Start, Reboot []string
	// Serves returns nil if clients are answered.
	Serves func(context.Context) error
	// Patience is for how long the node may take until it serves again; 0 is five minutes.
	Patience time.Duration
	Log      *slog.Logger

	lock *os.File
}

// journal is what became of the last plan. Each step is on the disk before the host takes it.
type journal struct {
	Plan   fleet.PatchPlan  `json:"plan"`
	State  fleet.PatchState `json:"state"`
	Since  time.Time        `json:"since"`
	Reason string           `json:"reason,omitempty"`
	// Order is that of the Request; zero if a person began.
	Order fleet.Version `json:"order,omitzero"`
	// Done are the plans that the host has all of, the last fleet.MaxPlans.
	Done []string `json:"done,omitempty"`
	// Boot is that in which the host was asked to reboot: in another one, it did.
	Boot string `json:"boot,omitempty"`
}

func (j journal) open() bool {
	return j.State != "" && j.State != fleet.PatchDone && j.State != fleet.PatchFailed
}

func (j journal) unfinished() error {
	return fleet.NewError(fleet.ErrConflict, "plan", "patch plan %s is not finished on this host (%s): have it go on first, with 'edgesupervisor patch'", j.Plan.Name, j.State)
}

// then is the state after j: next, or where a plan ends that fails for err.
func (j journal) then(next fleet.PatchState, err error) journal {
	if err != nil {
		j.Reason = strings.TrimPrefix(j.Reason+"; "+err.Error(), "; ")
		next = fleet.PatchReturning
		if j.State == fleet.PatchFetching || j.State == fleet.PatchReturning {
			next = fleet.PatchFailed
		}
	}
	if next == fleet.PatchDone && j.Reason != "" { // the node is back, and not patched
		next = fleet.PatchFailed
	}
	if j.State = next; next == fleet.PatchDone {
		done := append(slices.DeleteFunc(slices.Clone(j.Done), func(name string) bool { return name == j.Plan.Name }), j.Plan.Name)
		j.Done = done[max(0, len(done)-fleet.MaxPlans):]
	}
	return j
}

// Apply applies a plan that people signed. It returns nil if the host has all of it and serves. A plan that was done is not done again. When
// ctx ends, the rest is for Resume.
func (h *Host) Apply(ctx context.Context, p fleet.PatchPlan) error {
	return h.locked(ctx, func(j journal) error {
		switch {
		case j.open() && j.Plan.Name != p.Name:
			return j.unfinished()
		case j.State == fleet.PatchDone && j.Plan.Name == p.Name:
			return nil
		case !j.open():
			j = journal{Plan: p, State: fleet.PatchFetching, Done: j.Done}
		}
		return h.goOn(ctx, j)
	})
}

// Resume goes on with the plan that was begun, if there is one.
func (h *Host) Resume(ctx context.Context) error {
	return h.locked(ctx, func(j journal) error {
		if !j.open() {
			return nil
		}
		return h.goOn(ctx, j)
	})
}

// locked calls do with the journal, when nobody else patches this host. A package manager whose Host was killed goes on, and is waited for.
func (h *Host) locked(ctx context.Context, do func(journal) error) error {
	lock, err := os.OpenFile(filepath.Join(h.Dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("patch host: %w", err)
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
		if !pause(ctx, probeInterval) {
			return ctx.Err()
		}
	}
	h.lock = lock
	j, err := read(h.Dir)
	if err != nil {
		return err
	}
	return do(j)
}

func read(dir string) (j journal, err error) {
	path := filepath.Join(dir, journalFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return j, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &j)
	}
	if err != nil {
		return j, fleet.NewError(fleet.ErrCorrupt, "journal", "%s cannot be read: %v; see that the node serves, and remove the file", path, err)
	}
	return j, nil
}

// goOn takes one step after the other until the plan is done, or failed.
func (h *Host) goOn(ctx context.Context, j journal) error {
	if j.State == fleet.PatchInstalling {
		j.State = fleet.PatchLeaving // if the host ended meanwhile, the node started with it
	}
	for {
		j.Since = time.Now().UTC().Truncate(time.Second)
		if err := h.write(j); err != nil {
			if j.State == fleet.PatchFetching {
				return err // nothing has happened yet
			}
			h.Log.ErrorContext(ctx, "journal of patches not written", "err", err)
			if slices.Contains([]fleet.PatchState{fleet.PatchLeaving, fleet.PatchInstalling, fleet.PatchRebooting}, j.State) {
				j = j.then("", err) // what is not written down might be done again for ever
			}
		}
		h.Log.InfoContext(ctx, "patch plan", "plan", j.Plan.Name, "state", string(j.State), "reason", j.Reason)
		if j.State == fleet.PatchFailed {
			return fleet.NewError(fleet.ErrUnavailable, "plan", "patch plan %s failed: %s", j.Plan.Name, j.Reason)
		}
		if !j.open() {
			return nil
		}
		next := h.step(ctx, j)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		j = next
	}
}

func (h *Host) write(j journal) error {
	b, err := json.Marshal(j)
	if err != nil {
		return fmt.Errorf("encode journal: %w", err)
	}
	return writeFile(filepath.Join(h.Dir, journalFile), b, 0o644) // the supervisor, which is another user, reports it
}

// step does what the state of j says, and returns the state after it.
func (h *Host) step(ctx context.Context, j journal) journal {
	switch j.State {
	case fleet.PatchFetching:
		needed, err := h.fetch(ctx, j.Plan)
		if err == nil && !needed {
			return j.then(fleet.PatchDone, nil)
		}
		return j.then(fleet.PatchLeaving, err)
	case fleet.PatchLeaving:
		_, err := h.run(ctx, nil, h.Stop...)
		return j.then(fleet.PatchInstalling, err)
	case fleet.PatchInstalling:
		if err := h.install(ctx, j.Plan); err != nil || !j.Plan.Reboot {
			return j.then(fleet.PatchReturning, err)
		}
		boot, err := h.boot()
		j.Boot = boot
		return j.then(fleet.PatchRebooting, err)
	case fleet.PatchRebooting:
		return j.then(fleet.PatchReturning, h.reboot(ctx, j.Boot))
	case fleet.PatchReturning:
		return j.then(fleet.PatchDone, h.comeBack(ctx))
	case fleet.PatchDone, fleet.PatchFailed:
	}
	return j
}

// boot names this life of the host.
func (h *Host) boot() (string, error) {
	b, err := os.ReadFile(filepath.Join(h.System.Root, "proc/sys/kernel/random/boot_id"))
	if err != nil {
		return "", fmt.Errorf("it is not known whether the host rebooted: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// reboot returns nil if the host rebooted since the boot before. Else it reboots the host, which ends this program.
func (h *Host) reboot(ctx context.Context, before string) error {
	if now, err := h.boot(); err != nil || now != before {
		return err
	}
	if _, err := h.run(ctx, nil, h.Reboot...); err != nil {
		return err
	}
	if pause(ctx, rebootTimeout) {
		return fleet.NewError(fleet.ErrTimeout, "reboot", "the host did not reboot within %s", rebootTimeout)
	}
	return ctx.Err()
}

// comeBack starts the node, as often as it takes, and returns nil when it serves. One that does not stays out of DNS.
func (h *Host) comeBack(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(h.Patience, returnTimeout))
	defer cancel()
	_, failed := h.run(ctx, nil, h.Start...)
	for {
		err := h.Serves(ctx)
		if err == nil {
			return nil
		}
		if !pause(ctx, probeInterval) {
			return fmt.Errorf("the node does not serve: %w", errors.Join(failed, err))
		}
		if failed != nil {
			_, failed = h.run(ctx, nil, h.Start...)
		}
	}
}

// pause returns false if ctx ended before d was over.
func pause(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
