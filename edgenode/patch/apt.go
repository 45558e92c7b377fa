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

// maxErrorOutput limits the command output that is included in an error, in bytes.
const maxErrorOutput = 1 << 10

// fetch downloads the plan's packages while the node is still serving. It rejects a plan that does not match the node
// and reports whether any work is needed.
func (h *Patcher) fetch(ctx context.Context, p fleet.PatchPlan) (needed bool, err error) {
	if nodeOS := h.System.osRelease(); nodeOS != p.OS {
		return false, fleet.NewError(fleet.ErrDenied, "os", "the plan is for %s, but this node runs %s", p.OS, nodeOS)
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
			return false, fleet.NewError(fleet.ErrDenied, "packages",
				"the plan would also change %s (%s), which it does not list: create a plan that includes it", c.name, c.to)
		}
	}
	_, err = h.apt(ctx, append([]string{"--download-only", "install"}, missing...)...)
	return true, err
}

// install installs the plan's package versions. It also recovers from an interrupted package manager.
func (h *Patcher) install(ctx context.Context, p fleet.PatchPlan) error {
	if _, err := h.run(ctx, h.lock, "dpkg", "--force-confdef", "--force-confold", "--configure", "--pending"); err != nil {
		h.Log.WarnContext(ctx, "failed to configure pending packages; continuing because the plan may fix them", "err", err)
	}
	missing, err := h.missing(ctx, p)
	if err != nil || len(missing) == 0 {
		return err
	}
	if _, err = h.apt(ctx, append([]string{"install"}, missing...)...); err != nil {
		return err
	}
	if missing, err = h.missing(ctx, p); err == nil && len(missing) > 0 {
		err = fleet.NewError(fleet.ErrUnavailable, "packages",
			"the package manager succeeded, but these packages are not installed: %s", strings.Join(missing, ", "))
	}
	return err
}

// missing returns the plan's packages that are absent or outdated, as name=version.
func (h *Patcher) missing(ctx context.Context, p fleet.PatchPlan) (out []string, err error) {
	for _, want := range p.Packages {
		installed, err := isInstalled(ctx, want)
		if err != nil {
			return nil, err
		}
		if !installed {
			out = append(out, want.Name+"="+want.Version)
		}
	}
	return out, nil
}

// isInstalled reports whether a package is fully installed at the wanted version or later, for every architecture
// present.
func isInstalled(ctx context.Context, want fleet.PackageVersion) (bool, error) {
	// dpkg-query fails for unknown packages.
	text, _ := exec.CommandContext(ctx, "dpkg-query", "--show", "--showformat", `${db:Status-Abbrev}${Version}\n`,
		want.Name).Output()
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

// apt runs apt-get non-interactively. It never removes packages and preserves modified configuration files.
func (h *Patcher) apt(ctx context.Context, args ...string) (string, error) {
	return h.run(ctx, h.lock, append([]string{
		"apt-get", "--yes", "--no-remove", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=600", "-o",
		"Dpkg::Options::=--force-confdef", "-o", "Dpkg::Options::=--force-confold",
	}, args...)...)
}

// run runs a command and returns its output. If ctx is canceled, the command is left running, because killing a package
// manager leaves packages half installed. The command inherits lock and holds it until it exits.
func (h *Patcher) run(ctx context.Context, lock *os.File, args ...string) (string, error) {
	path := filepath.Join(h.Dir, outputFile)
	// an abandoned command may still be writing to the old file
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("run %s: %w", args[0], err)
	}
	out, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return "", fmt.Errorf("run %s: %w", args[0], err)
	}
	defer func() { _ = out.Close() }()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "LC_ALL=C", "DEBIAN_FRONTEND=noninteractive")
	cmd.Stdout, cmd.Stderr = out, out // not a pipe, which would break if this process is killed
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if lock != nil {
		cmd.ExtraFiles = []*os.File{lock}
	}
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("run %s: %w", args[0], err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	select {
	case <-ctx.Done():
		return "", fmt.Errorf("%s is still running: %w", args[0], ctx.Err())
	case err = <-done:
	}
	output, readErr := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err,
			strings.TrimSpace(strings.ToValidUTF8(string(output[max(0, len(output)-maxErrorOutput):]), "")))
	}
	return string(output), readErr
}
