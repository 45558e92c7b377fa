package patch

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxSaid bounds what a reason tells of what a command said, in bytes.
const maxSaid = 1 << 10

// fetch has all on the disk that the plan needs, while the node serves. It refuses a plan that does not fit the host, and reports whether there is
// anything to do.
func (h *Host) fetch(ctx context.Context, p fleet.PatchPlan) (needed bool, err error) {
	if here := h.System.release(); here != p.OS {
		return false, fleet.NewError(fleet.ErrDenied, "os", "the plan is for %s, and this host has %s", p.OS, here)
	}
	if _, err := h.apt(ctx, "update"); err != nil {
		return false, err
	}
	missing, err := h.missing(ctx, p)
	if err != nil {
		return false, err
	}
	if len(missing) == 0 {
		return p.Reboot && !h.System.rebootSince().IsZero(), nil
	}
	text, err := h.apt(ctx, append([]string{"--simulate", "install"}, missing...)...)
	if err != nil {
		return false, err
	}
	for _, c := range parseChanges(text) {
		if c.removes || !slices.Contains(missing, c.name+"="+c.to) {
			return false, fleet.NewError(fleet.ErrDenied, "packages", "the plan would also change %s (%s) on this host, which it does not name: make one that does", c.name, c.to)
		}
	}
	_, err = h.apt(ctx, append([]string{"--download-only", "install"}, missing...)...)
	return true, err
}

// install brings the host to the versions of the plan, also after a package manager that was killed.
func (h *Host) install(ctx context.Context, p fleet.PatchPlan) error {
	if _, err := h.run(ctx, h.lock, "dpkg", "--force-confdef", "--force-confold", "--configure", "--pending"); err != nil {
		h.Log.WarnContext(ctx, "packages were left unfinished before the plan, which may mend them", "err", err)
	}
	missing, err := h.missing(ctx, p)
	if err != nil || len(missing) == 0 {
		return err
	}
	if _, err = h.apt(ctx, append([]string{"install"}, missing...)...); err != nil {
		return err
	}
	if missing, err = h.missing(ctx, p); err == nil && len(missing) > 0 {
		err = fleet.NewError(fleet.ErrUnavailable, "packages", "the package manager reported no error, and these are not installed: %s", strings.Join(missing, ", "))
	}
	return err
}

// missing lists the packages of the plan that the host has not, or in an older version, as name=version.
func (h *Host) missing(ctx context.Context, p fleet.PatchPlan) (out []string, err error) {
	for _, want := range p.Packages {
		there, err := has(ctx, want)
		if err != nil {
			return nil, err
		}
		if !there {
			out = append(out, want.Name+"="+want.Version)
		}
	}
	return out, nil
}

// has reports whether a package is installed as a whole, in that version or a later one, and for each architecture that it is there for.
func has(ctx context.Context, want fleet.PackageVersion) (bool, error) {
	// It fails for a package that it never heard of.
	text, _ := exec.CommandContext(ctx, "dpkg-query", "--show", "--showformat", `${db:Status-Abbrev}${Version}\n`, want.Name).Output()
	found := false
	for line := range strings.Lines(string(text)) {
		version, ok := strings.CutPrefix(strings.TrimSpace(line), "ii ")
		if !ok {
			return false, nil
		}
		err := exec.CommandContext(ctx, "dpkg", "--compare-versions", version, "ge", want.Version).Run()
		if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() == 1 {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("compare versions of %s: %w", want.Name, err)
		}
		found = true
	}
	return found, ctx.Err()
}

// apt runs apt-get, which asks nobody, removes nothing, and keeps the configuration files that people changed.
func (h *Host) apt(ctx context.Context, args ...string) (string, error) {
	return h.run(ctx, h.lock, append([]string{
		"apt-get", "--yes", "--no-remove", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=600", "-o", "Dpkg::Options::=--force-confdef", "-o", "Dpkg::Options::=--force-confold",
	}, args...)...)
}

// run runs a command and returns what it said. When ctx ends it is left alone, for a package manager that is killed leaves half of a package; lock
// is held until it ends.
func (h *Host) run(ctx context.Context, lock *os.File, args ...string) (string, error) {
	path := filepath.Join(h.Dir, outputFile)
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) { // one that was left alone may still write there
		return "", fmt.Errorf("run %s: %w", args[0], err)
	}
	out, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return "", fmt.Errorf("run %s: %w", args[0], err)
	}
	defer func() { _ = out.Close() }()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "LC_ALL=C", "DEBIAN_FRONTEND=noninteractive")
	cmd.Stdout, cmd.Stderr = out, out // no pipe, which breaks if this program is killed
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if lock != nil {
		cmd.ExtraFiles = []*os.File{lock}
	}
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("run %s: %w", args[0], err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case <-ctx.Done():
		return "", fmt.Errorf("%s is not done: %w", args[0], ctx.Err())
	case err = <-ended:
	}
	said, failed := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(strings.ToValidUTF8(string(said[max(0, len(said)-maxSaid):]), "")))
	}
	return string(said), failed
}
