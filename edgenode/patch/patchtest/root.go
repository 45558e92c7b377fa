// Package patchtest creates isolated Debian roots for tests that install packages. It does not modify the packages of
// the machine that runs the tests.
package patchtest

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Root is an isolated system with its own package database and archives.
type Root struct {
	t *testing.T
	// Dir is the system's root directory. Work contains it and the archives.
	Dir, Work string
}

// New creates an empty Debian root. It skips the test if the Debian tools or root privileges are missing.
func New(t *testing.T) *Root {
	t.Helper()
	for _, tool := range []string{"apt-get", "dpkg", "dpkg-deb"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("%s is not installed; skipping Debian patch tests", tool)
		}
	}
	if os.Geteuid() != 0 {
		t.Skip("dpkg requires root; skipping Debian patch tests")
	}
	work := t.TempDir()
	r := &Root{t: t, Dir: filepath.Join(work, "root"), Work: work}
	for _, dir := range []string{
		"var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/dpkg/triggers", "var/lib/apt/lists/partial",
		"var/cache/apt/archives/partial", "var/log/apt",
		"etc/apt/apt.conf.d", "etc/apt/preferences.d", "etc/apt/sources.list.d", "etc/apt/trusted.gpg.d", "boot", "run",
		"tmp", "proc/sys/kernel/random",
	} {
		if err := os.MkdirAll(filepath.Join(r.Dir, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	r.Write("var/lib/dpkg/status", "")
	r.Write("etc/os-release", "PRETTY_NAME=\"Debian GNU/Linux 12\"\nID=debian\nVERSION_ID=\"12\"\n")
	r.Write("etc/apt/sources.list", "")
	r.Write("proc/sys/kernel/random/boot_id", "0\n")
	text := fmt.Sprintf("Dir %q;\nDir::State::status %q;\nDir::Bin::dpkg \"/usr/bin/dpkg\";\nDir::Bin::methods "+
		"\"/usr/lib/apt/methods\";\nAPT::Sandbox::User \"root\";\n",
		r.Dir, filepath.Join(r.Dir, "var/lib/dpkg/status"))
	if err := os.WriteFile(r.config(), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *Root) config() string { return filepath.Join(r.Work, "apt.conf") }

// Env returns the environment variables that direct apt-get and dpkg to this root.
func (r *Root) Env() []string {
	return []string{"APT_CONFIG=" + r.config(), "DPKG_ROOT=" + r.Dir, "DPKG_FORCE=script-chrootless"}
}

// Write replaces a file in the root.
func (r *Root) Write(path, text string) {
	r.t.Helper()
	if err := os.WriteFile(filepath.Join(r.Dir, path), []byte(text), 0o644); err != nil {
		r.t.Fatal(err)
	}
}

// Read returns the contents of a file in the root, or "" if it does not exist.
func (r *Root) Read(path string) string {
	b, _ := os.ReadFile(filepath.Join(r.Dir, path))
	return string(b)
}

// Run runs a command against the root and returns its output.
func (r *Root) Run(name string, args ...string) string {
	r.t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), r.Env()...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s %v: %v: %s", name, args, err, out)
	}
	return string(out)
}

// AddPackage adds a package to an archive. Its postinst runs script and then appends a line to /log.
func (r *Root) AddPackage(archive, name, version, depends, script string) {
	r.t.Helper()
	dir, out := filepath.Join(r.t.TempDir(), name), filepath.Join(r.Work, archive)
	control := fmt.Sprintf(
		"Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: nobody <nobody@example.com>\nDescription: test package\n",
		name, version)
	if depends != "" {
		control += "Depends: " + depends + "\n"
	}
	script = fmt.Sprintf("#!/bin/sh\nset -e\n%s\necho '%s %s' >> \"$DPKG_ROOT/log\"\n", script, name, version)
	for _, d := range []string{filepath.Join(dir, "DEBIAN"), out} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			r.t.Fatal(err)
		}
	}
	for file, text := range map[string]string{"control": control, "postinst": script} {
		if err := os.WriteFile(filepath.Join(dir, "DEBIAN", file), []byte(text), 0o755); err != nil {
			r.t.Fatal(err)
		}
	}
	r.Run("dpkg-deb", "--root-owner-group", "-Znone", "--build", dir, filepath.Join(out, name+"_"+version+".deb"))
	r.index(archive)
}

// index writes the archive's package lists. As in Debian, the suite is named after its directory.
func (r *Root) index(archive string) {
	r.t.Helper()
	dir := filepath.Join(r.Work, archive)
	files, err := filepath.Glob(filepath.Join(dir, "*.deb"))
	if err != nil {
		r.t.Fatal(err)
	}
	var list strings.Builder
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			r.t.Fatal(err)
		}
		_, _ = fmt.Fprintf(&list, "%sFilename: ./%s\nSize: %d\nSHA256: %x\n\n", r.Run("dpkg-deb", "--field", file),
			filepath.Base(file), len(b), sha256.Sum256(b))
	}
	release := fmt.Sprintf(
		"Origin: Debian\nLabel: Debian\nSuite: %s\nVersion: 12\nDate: Thu, 01 Jan 2026 00:00:00 UTC\nSHA256:\n %x %d Packages\n",
		archive, sha256.Sum256([]byte(list.String())), list.Len())
	for name, text := range map[string]string{"Packages": list.String(), "Release": release} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			r.t.Fatal(err)
		}
	}
	source := fmt.Sprintf("deb [trusted=yes] file:%s ./\n", dir)
	if have := r.Read("etc/apt/sources.list"); !strings.Contains(have, source) {
		r.Write("etc/apt/sources.list", have+source)
	}
}

// Install installs packages to set up the initial state of a test.
func (r *Root) Install(packages ...string) {
	r.t.Helper()
	r.Run("apt-get", "update")
	r.Run("apt-get", append([]string{"--yes", "install"}, packages...)...)
}
