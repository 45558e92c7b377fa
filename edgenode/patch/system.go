// Package patch knows whether the operating system of an edge host is patched (System), and patches it by plans that people signed (Host).
//
// It owns the steps of a plan, and their journal. It does not decide which plan a host gets, and has the host's own package manager do the work,
// from the archives that the host trusts. It needs no control plane: what was begun is finished without. System changes nothing, and says less of a system
// that it does not know.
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
)

const (
	// countInterval is how often the package manager is asked at most, and countTimeout what it may take to answer.
	countInterval = time.Hour
	countTimeout  = 2 * time.Minute
	// maxReported bounds the reason that is reported of a plan, in bytes.
	maxReported = 2 << 10
)

// System reads the operating system of a host.
type System struct {
	// Root is where the system's files are: /, as a rule.
	Root string
	// Seen is the file that keeps since when updates wait.
	Seen string
	// Plans is the directory of Host.
	Plans string
}

// waiting is what Seen has: what was counted last, and of which state of the packages.
type waiting struct {
	// At is when the package manager was asked last.
	At time.Time `json:"at"`
	// PackagesAt is zero if it never answered.
	PackagesAt time.Time `json:"packages_at"`
	ListsAt    time.Time `json:"package_lists_updated_at"`
	// Security and Others are when an update of each package was first seen.
	Security map[string]time.Time `json:"security,omitempty"`
	Others   map[string]time.Time `json:"others,omitempty"`
}

// Read returns how the system is now. It is cheap: the updates that wait are those of the last Count.
func (s System) Read() fleet.NodeSystem {
	out := fleet.NodeSystem{OS: s.release(), Kernel: kernel(), PackagesAt: s.changed("var/lib/dpkg/status"), ListsAt: s.listed(), RebootSince: s.rebootSince()}
	if w := s.seen(); !w.PackagesAt.IsZero() {
		out.Counted, out.Security, out.Others = true, oldest(w.Security), oldest(w.Others)
	}
	if j, err := read(s.Plans); err == nil && j.State != "" {
		out.Plans = j.Done
		out.Patch = fleet.PatchReport{Plan: j.Plan.Name, State: j.State, Since: j.Since, Assignment: j.Order, Reason: strings.ToValidUTF8(j.Reason[:min(len(j.Reason), maxReported)], "")}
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

// Count asks the package manager which updates it would install, for Read to tell: if packages or lists changed since, and not more often
// than once an hour.
func (s System) Count(ctx context.Context, now time.Time) error {
	next := waiting{At: now, PackagesAt: s.changed("var/lib/dpkg/status"), ListsAt: s.listed(), Security: map[string]time.Time{}, Others: map[string]time.Time{}}
	before := s.seen()
	same := before.PackagesAt.Equal(next.PackagesAt) && before.ListsAt.Equal(next.ListsAt)
	if age := now.Sub(before.At); next.PackagesAt.IsZero() || same || age >= 0 && age < countInterval {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	// It takes no lock and installs nothing: it only says what it would do.
	cmd := exec.CommandContext(ctx, "nice", "apt-get", "--simulate", "-o", "Debug::NoLocking=true", "--with-new-pkgs", "upgrade")
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.Output()
	if err != nil {
		before.At = now // the next attempt is in an hour too
		return errors.Join(fmt.Errorf("count updates: apt-get --simulate upgrade: %w", err), s.keep(before))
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
		if c.from != "" { // and not what an update brings with it
			to[c.name] = since(c.name)
		}
	}
	return s.keep(next)
}

func (s System) keep(w waiting) error {
	b, err := json.Marshal(w)
	if err != nil {
		return fmt.Errorf("count updates: %w", err)
	}
	return writeFile(s.Seen, b, 0o600)
}

// change is what apt-get would do with one package.
type change struct {
	name, from, to string
	security       bool
	removes        bool
}

// simulated is a line such as "Inst openssl [3.0.15-1] (3.0.16-1 Debian-Security:12/stable-security [amd64])".
var simulated = regexp.MustCompile(`^(Inst|Remv) (\S+)(?: \[([^\]]*)\])?(?: \((\S+) ?([^)]*)\))?`)

func parseChanges(text string) (out []change) {
	for line := range strings.Lines(text) {
		m := simulated.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		// Archives of security updates are called so everywhere: stable-security, jammy-security.
		out = append(out, change{name: m[2], from: m[3], to: m[4], security: strings.Contains(m[5], "-security"), removes: m[1] == "Remv"})
	}
	return out
}

func (s System) seen() (w waiting) {
	b, err := os.ReadFile(s.Seen)
	if err != nil || json.Unmarshal(b, &w) != nil {
		return waiting{} // it is counted anew
	}
	return w
}

// release is ID and VERSION_ID of os-release, such as "debian 12".
func (s System) release() string {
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
	return short(strings.TrimSpace(id + " " + version))
}

func kernel() string {
	var u syscall.Utsname // /proc/sys is hidden from services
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
	return short(string(b))
}

// short bounds a text that the system says of itself.
func short(text string) string { return strings.ToValidUTF8(text[:min(len(text), 100)], "") }

// changed is when a file was last written; zero if there is none.
func (s System) changed(path string) time.Time {
	info, err := os.Stat(filepath.Join(s.Root, path))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime().UTC().Truncate(time.Second)
}

// listed is when the host last fetched lists of packages, as its directories tell: the lists themselves have the time of the server.
func (s System) listed() (at time.Time) {
	for _, name := range []string{"lists", "lists/partial", "periodic/update-success-stamp"} {
		if t := s.changed(filepath.Join("var/lib/apt", name)); t.After(at) {
			at = t
		}
	}
	return at
}

// rebootSince is since when a reboot is due: a package asked for it, or a kernel was installed after the host started.
func (s System) rebootSince() time.Time {
	since := s.changed("run/reboot-required")
	started, err := startedAt()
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
		// Not ModTime, which is when the package was built.
		if t := time.Unix(stat.Ctim.Unix()).UTC().Truncate(time.Second); t.After(started) && (since.IsZero() || t.Before(since)) {
			since = t
		}
	}
	return since
}

// startedAt is when the host started.
func startedAt() (time.Time, error) {
	var i syscall.Sysinfo_t
	if err := syscall.Sysinfo(&i); err != nil {
		return time.Time{}, err
	}
	return time.Now().Add(-time.Duration(i.Uptime) * time.Second), nil
}

// writeFile replaces a file as a whole; when it returns nil that survives a power cut.
func writeFile(path string, b []byte, mode fs.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".part-*")
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, errors.Join(err, os.Remove(f.Name())))
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return errors.Join(dir.Sync(), dir.Close())
}
