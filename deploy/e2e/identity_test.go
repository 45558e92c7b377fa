package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// rename moves a file or directory until the test ends.
func rename(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.Rename(to, from); err != nil {
			t.Error(err)
		}
	})
}

// borrow replaces a file or directory with another member's until the test ends.
func borrow(t *testing.T, other, ours string) {
	t.Helper()
	rename(t, ours, ours+".own")
	rename(t, other, ours)
}

func TestMember_RejectsMismatchedDataDir(t *testing.T) {
	t.Parallel()
	ours, other := newMember(t, "m1"), newMember(t, "m1")
	for _, m := range []*member{ours, other} {
		m.initialize()
	}
	ours.start()
	ours.must("tenant", "add", "red")
	ours.stop()

	for _, tt := range []struct {
		name    string
		prepare func(t *testing.T)
		code    int
		words   []string
	}{
		{
			"the identity of another cluster",
			func(t *testing.T) { borrow(t, other.path("identity"), ours.path("identity")) },
			fleet.ExitDenied,
			[]string{"member certificate was not issued by cluster", "join again with a new token"},
		},
		{
			"the log of another cluster", func(t *testing.T) { borrow(t, other.path("raft"), ours.path("raft")) },
			fleet.ExitConflict,
			[]string{ours.data(), "the log in", "directories of two clusters were mixed"},
		},
		{
			"cluster.json of another cluster",
			func(t *testing.T) { borrow(t, other.path("cluster.json"), ours.path("cluster.json")) },
			fleet.ExitDenied,
			[]string{"member certificate was not issued by cluster", "join again"},
		},
		{"corrupt cluster.json", func(t *testing.T) {
			rename(t, ours.path("cluster.json"), ours.path("cluster.json.own"))
			write(t, ours.path("cluster.json"), `{"cluster":`)
		}, fleet.ExitFailure, []string{ours.path("cluster.json"), "is corrupt", "move", "aside", "join again"}},
		{
			"missing cluster.json",
			func(t *testing.T) { rename(t, ours.path("cluster.json"), ours.path("cluster.json.own")) },
			fleet.ExitNotFound,
			[]string{ours.data(), "contains no member", "controlplane init", "controlplane join"},
		},
		{
			"another member's id", func(*testing.T) { ours.configure("member: m2") },
			fleet.ExitConflict,
			[]string{ours.data(), "belongs to member m1", "configuration specifies m2", "correct member or data_dir"},
		},
		{
			"another zone", func(*testing.T) { ours.configure("cluster_zone: other.example") },
			fleet.ExitConflict,
			[]string{"edge.example", "other.example", "correct cluster_zone or data_dir"},
		},
		{
			"another cluster's key-encryption key", func(*testing.T) { ours.configure("kek_file: " + other.kek) },
			fleet.ExitDenied,
			[]string{"does not decrypt the secrets of cluster", "kek_file"},
		},
		{"world-readable key-encryption key", func(t *testing.T) {
			ours.chmod(t, ours.kek, 0o644)
			t.Cleanup(func() { ours.chmod(t, ours.kek, 0o600) })
		}, fleet.ExitFailure, []string{ours.kek, "chmod 600"}},
		{"invalid key-encryption key", func(t *testing.T) {
			write(t, ours.kek+".none", "secret")
			ours.configure("kek_file: " + ours.kek + ".none")
		}, fleet.ExitFailure, []string{ours.kek + ".none", "controlplane init"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.prepare(t)
			t.Cleanup(func() { ours.configure() })
			m := *ours
			m.t = t
			m.controlplane("run").expectError(t, tt.code, append(tt.words, "controlplane: ")...)
		})
	}
	t.Run("state is intact afterwards", func(t *testing.T) {
		m := *ours
		m.t = t
		m.start()
		m.must("tenant", "show", "red")
	})
}

func (m *member) chmod(t *testing.T, path string, mode os.FileMode) {
	t.Helper()
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
}

func TestInitAndJoin_RequireEmptyDirectory(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	token := c.must("cluster", "join-token")
	join := []string{"--address", c.at(8440), "--token", token}

	t.Run("non-empty directory", func(t *testing.T) {
		m := newMember(t, "m2")
		if err := os.Mkdir(m.data(), 0o700); err != nil {
			t.Fatal(err)
		}
		write(t, m.path("thesis.txt"), "user data")
		m.controlplane("init").expectError(t, fleet.ExitConflict, m.data(), "not empty", "init requires an empty directory")
		m.controlplane("join", join...).expectError(t, fleet.ExitConflict, m.data(), "not empty",
			"join requires an empty directory")
		if got := string(read(t, m.path("thesis.txt"))); got != "user data" {
			t.Errorf("file content changed to %q", got)
		}
		checkAbsent(t, m.kek)
	})
	t.Run("twice", func(t *testing.T) {
		c := c.forTest(t)
		c.checkUnchanged(func() {
			c.controlplane("init").expectError(t, fleet.ExitConflict, c.data(), "already contains member m1 of cluster",
				"controlplane run", "another data_dir")
			c.controlplane("join", join...).expectError(t, fleet.ExitConflict, c.data(),
				"already contains member m1 of cluster", "another data_dir")
		})
	})
	t.Run("init with missing settings", func(t *testing.T) {
		m := newMember(t, "m2")
		m.configure("cluster_zone:")
		m.controlplane("init").expectError(t, fleet.ExitFailure, "init requires cluster_zone", "edge.example.net")
		m.configure("kek_file:")
		m.controlplane("init").expectError(t, fleet.ExitFailure, "init requires kek_file")
		m.configure("data_dir: /proc/nothing/here")
		m.controlplane("init").expectError(t, fleet.ExitFailure, "data_dir", "/proc/nothing/here")
		checkAbsent(t, m.data())
	})
	t.Run("join token is still valid", func(t *testing.T) {
		m := newMember(t, "m2")
		if r := m.controlplane("join", join...); r.code != fleet.ExitOK {
			t.Error(r.stderr)
		}
	})
}

func TestMember_ReportsMissingKEK(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	nodeToken := c.must("node", "join-token")
	c.stop()
	for name, configure := range map[string]func(){
		"no kek_file":                  func() { c.configure("kek_file:") },
		"kek_file that does not exist": func() { c.configure("kek_file: " + filepath.Join(c.dir, "none")) },
	} {
		t.Run(name, func(t *testing.T) {
			configure()
			c := c.forTest(t)
			c.start()
			defer c.stop()
			if !strings.Contains(c.log.String(), "no key-encryption key") || !strings.Contains(c.log.String(), "kek_file") {
				t.Errorf("missing warning in log: %s", c.log)
			}
			r := c.fleetctl("cluster", "check")
			if line := lineWith(r.stdout, "key-encryption key"); r.code != fleet.ExitFailure ||
				!strings.Contains(line, "fail") || !strings.Contains(line, "m1") || !strings.Contains(line, "set kek_file") {
				t.Errorf("exit code %d, check output %q", r.code, line)
			}
			c.checkUnchanged(func() {
				for _, args := range [][]string{{"node", "join-token"}, {"cluster", "join-token"}} {
					c.fleetctl(args...).expectError(t, fleet.ExitFailure, "no key-encryption key", "set kek_file",
						"another member")
				}
				if _, err := c.enroll(nodeToken, "n1", time.Now()); fleet.KindOf(err).Name != "sealed" {
					t.Errorf("enroll: got %v, want a sealed error", err)
				}
			})
			// Operations that need no key still work.
			if r := c.fleetctl("tenant", "show", "red"); r.code != fleet.ExitOK {
				t.Error(r.stderr)
			}
		})
	}
	c.configure()
	c.start()
	if _, err := c.enroll(nodeToken, "n1", time.Now()); err != nil {
		t.Errorf("enroll with the key restored: %v", err)
	}
}
