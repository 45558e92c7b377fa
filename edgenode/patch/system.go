// Package patch reports the patch status of a node's operating system (System) and applies signed patch plans to it
// (Patcher).
//
// The package executes the steps of a plan and journals them. The control plane chooses the plan, and the node's
// package manager installs it from the archives that the node trusts. A started plan is completed without the control
// plane. System never modifies the operating system and reports only partial information for unknown distributions.
package patch

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

const (
	// countInterval is the minimum time between package manager queries. countTimeout limits a query.
	countInterval = time.Hour
	countTimeout  = 2 * time.Minute
	// maxReasonBytes limits the reason in a patch report.
	maxReasonBytes = 2 << 10
)

// System reads the status of a node's operating system.
type System struct {
	// Root is the root directory of the operating system, normally /.
	Root string
	// CacheFile records when pending updates were first seen.
	CacheFile string
	// PlansDir is the Patcher's directory.
	PlansDir string
}

// pendingUpdates is the content of CacheFile: the last count and the package state that it was based on.
type pendingUpdates struct {
	// At is when the package manager was last queried.
	At time.Time `json:"at"`
	// PackagesAt is zero if no query has succeeded.
	PackagesAt time.Time `json:"packages_at"`
	ListsAt    time.Time `json:"package_lists_updated_at"`
	// Security and Others record when an update for each package was first seen.
	Security map[string]time.Time `json:"security,omitempty"`
	Others   map[string]time.Time `json:"others,omitempty"`
}

// Read returns the current status. It is cheap, because the pending updates come from the last Count.
func (s System) Read() fleet.NodeSystem {
	out := fleet.NodeSystem{
		OS: s.osRelease(), Kernel: kernel(), PackagesAt: s.modTime("var/lib/dpkg/status"),
		PackageListsUpdatedAt: s.listsUpdatedAt(), RebootSince: s.rebootSince(),
	}
	if w := s.loadCache(); !w.PackagesAt.IsZero() {
		out.Counted, out.Security, out.Other = true, oldest(w.Security), oldest(w.Others)
	}
	if j, err := readJournal(s.PlansDir); err == nil && j.State != "" {
		out.Plans = j.Done
		out.Patch = fleet.PatchReport{
			Plan: j.Plan.Name, State: j.State, Since: j.Since, Assignment: j.AssignmentVersion,
			Reason: strings.ToValidUTF8(j.Reason[:min(len(j.Reason), maxReasonBytes)], ""),
		}
	}
	return out
}

func oldest(seen map[string]time.Time) fleet.PendingUpdates {
	w := fleet.PendingUpdates{Count: len(seen)}
	for _, t := range seen {
		if w.Since.IsZero() || t.Before(w.Since) {
			w.Since = t
		}
	}
	return w
}

// Count queries the package manager for pending updates and caches them for Read. It does so only if the packages or
// lists have changed, and at most once an hour.
func (s System) Count(ctx context.Context, now time.Time) error {
	next := pendingUpdates{
		At: now, PackagesAt: s.modTime("var/lib/dpkg/status"), ListsAt: s.listsUpdatedAt(),
		Security: map[string]time.Time{}, Others: map[string]time.Time{},
	}
	before := s.loadCache()
	same := before.PackagesAt.Equal(next.PackagesAt) && before.ListsAt.Equal(next.ListsAt)
	if age := now.Sub(before.At); next.PackagesAt.IsZero() || same || age >= 0 && age < countInterval {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	// A simulation takes no lock and installs nothing.
	cmd := exec.CommandContext(ctx, "nice", "apt-get", "--simulate", "-o", "Debug::NoLocking=true",
		"--with-new-pkgs", "upgrade")
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.Output()
	if err != nil {
		before.At = now // rate-limit failed attempts too
		return errors.Join(fmt.Errorf("count updates: apt-get --simulate upgrade: %w", err), s.saveCache(before))
	}
	since := func(name string) time.Time {
		for _, m := range []map[string]time.Time{before.Security, before.Others} {
			if t, ok := m[name]; ok {
				return t
			}
		}
		return now.UTC().Truncate(time.Second)
	}
	for _, c := range parseChanges(string(out)) {
		to := next.Others
		if c.security {
			to = next.Security
		}
		if c.from != "" { // skip new packages that an update pulls in
			to[c.name] = since(c.name)
		}
	}
	return s.saveCache(next)
}

func (s System) saveCache(w pendingUpdates) error {
	b, err := json.Marshal(w)
	if err != nil {
		return fmt.Errorf("count updates: %w", err)
	}
	return writeFile(s.CacheFile, b, 0o600)
}

// change is a package operation that apt-get would perform.
type change struct {
	name, from, to string
	security       bool
	removes        bool
}

// simulatedChange matches a line such as "Inst openssl [3.0.15-1] (3.0.16-1 Debian-Security:12/stable-security
// [amd64])".
var simulatedChange = regexp.MustCompile(`^(Inst|Remv) (\S+)(?: \[([^\]]*)\])?(?: \((\S+) ?([^)]*)\))?`)

func parseChanges(text string) (out []change) {
	for line := range strings.Lines(text) {
		m := simulatedChange.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		// Debian and Ubuntu both use this suffix for security archives: stable-security, jammy-security.
		out = append(out, change{
			name: m[2], from: m[3], to: m[4], security: strings.Contains(m[5], "-security"), removes: m[1] == "Remv",
		})
	}
	return out
}

func (s System) loadCache() (w pendingUpdates) {
	b, err := os.ReadFile(s.CacheFile)
	if err != nil || json.Unmarshal(b, &w) != nil {
		return pendingUpdates{} // forces a recount
	}
	return w
}

// osRelease returns ID and VERSION_ID from os-release, such as "debian 12".
func (s System) osRelease() string {
	f, err := os.Open(filepath.Join(s.Root, "etc/os-release"))
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }()
	var id, version string
	for in := bufio.NewScanner(f); in.Scan(); {
		switch key, value, _ := strings.Cut(in.Text(), "="); key {
		case "ID":
			id = strings.Trim(value, `"'`)
		case "VERSION_ID":
			version = strings.Trim(value, `"'`)
		}
	}
	return truncate(strings.TrimSpace(id + " " + version))
}

func kernel() string {
	var u syscall.Utsname // use uname(2), because /proc/sys is hidden from services
	if syscall.Uname(&u) != nil {
		return ""
	}
	b := make([]byte, 0, len(u.Release))
	for _, c := range u.Release {
		if c == 0 {
			break
		}
		b = append(b, byte(c))
	}
	return truncate(string(b))
}

// truncate limits a string from the operating system to 100 bytes.
func truncate(text string) string { return strings.ToValidUTF8(text[:min(len(text), 100)], "") }

// modTime returns the modification time of a file, or zero if it does not exist.
func (s System) modTime(path string) time.Time {
	info, err := os.Stat(filepath.Join(s.Root, path))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime().UTC().Truncate(time.Second)
}

// listsUpdatedAt returns when the package lists were last fetched. It uses directory times, because the list files
// carry the server's timestamps.
func (s System) listsUpdatedAt() (at time.Time) {
	for _, name := range []string{"lists", "lists/partial", "periodic/update-success-stamp"} {
		if t := s.modTime(filepath.Join("var/lib/apt", name)); t.After(at) {
			at = t
		}
	}
	return at
}

// rebootSince returns when a reboot became necessary, because a package requested it or a kernel was installed after
// boot.
func (s System) rebootSince() time.Time {
	since := s.modTime("run/reboot-required")
	started, err := bootTime()
	if err != nil || !since.IsZero() {
		return since
	}
	kernels, err := filepath.Glob(filepath.Join(s.Root, "boot/vmlinuz-*"))
	if err != nil {
		return since
	}
	for _, path := range kernels {
		info, err := os.Lstat(path)
		if err != nil {
			continue
		}
		stat, ok := info.Sys().(*syscall.Stat_t)
		if !ok {
			continue
		}
		// Use ctime, because mtime is when the package was built.
		if t := time.Unix(stat.Ctim.Unix()).UTC().Truncate(time.Second); t.After(started) && (since.IsZero() ||
			t.Before(since)) {
			since = t
		}
	}
	return since
}

// bootTime returns when the machine booted.
func bootTime() (time.Time, error) {
	var i syscall.Sysinfo_t
	if err := syscall.Sysinfo(&i); err != nil {
		return time.Time{}, err
	}
	return time.Now().Add(-time.Duration(i.Uptime) * time.Second), nil
}

// writeFile replaces a file atomically and durably. The umask does not apply to mode.
func writeFile(path string, b []byte, mode fs.FileMode) error {
	err := atomicfile.WriteFunc(path, mode, func(f *os.File) error {
		_, err := f.Write(b)
		return errors.Join(err, f.Chmod(mode))
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}
