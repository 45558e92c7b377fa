package supervisor_test

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

// workerScript returns a script that runs the fake worker as the given release.
func workerScript(t *testing.T, version string) ([]byte, fleet.Binaries) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	b := fmt.Appendf(nil, "#!/bin/sh\n%s=%s exec %s \"$@\"\n", releaseEnv, version, self)
	return b, fleet.Binaries{Worker: fleet.Content{Digest: fleet.DigestOf(b), Size: int64(len(b))}}
}

func (h *testNode) releases() *releases.Disk {
	return releases.Open(filepath.Join(h.dir, "data", "releases"), slog.New(slog.DiscardHandler))
}

// withReleases installs and commits the releases in order.
func (h *testNode) withReleases(versions ...string) *testNode {
	h.t.Helper()
	for _, v := range versions {
		d := h.releases()
		b, p := workerScript(h.t, v)
		var err error
		for _, state := range []fleet.SupervisorState{fleet.SupervisorStaging, fleet.SupervisorCommitted} {
			if err == nil {
				err = d.Update(func(j releases.Journal) releases.Journal {
					j.Assignment.Release = v
					return j.WithState(state, "", time.Now())
				})
			}
			if err == nil && state == fleet.SupervisorStaging {
				if err = os.WriteFile(d.PartPath(p.Worker), b, 0o600); err == nil {
					err = d.Add(v, p)
				}
			}
		}
		if err != nil {
			h.t.Fatal(err)
		}
	}
	return h
}

// waitServing waits until a worker of the release responds.
func (h *testNode) waitServing(version string) {
	h.t.Helper()
	eventually(h.t, "release "+version+" is serving", func() bool {
		text, err := h.get("/release")
		return err == nil && text == strings.TrimSpace("release "+version)
	})
}

func TestRelease_RollsBackOnCrashLoop(t *testing.T) {
	t.Parallel()
	h := newTestNode(t, "127.0.0.1:1").enrolled().withReleases("1.0.0", "1.1.0")
	h.supervise()
	h.waitServing("1.1.0")
	if err := os.WriteFile(filepath.Join(h.dir, "hold1.1.0"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := h.get("/crash"); err == nil {
		t.Fatal("the worker did not crash")
	}
	h.waitServing("1.0.0")
	if err := os.WriteFile(filepath.Join(h.dir, "hold1.0.0"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := h.get("/crash"); err == nil {
		t.Fatal("the worker did not crash")
	}
	h.waitServing("") // the final fallback is the installed binary
}

func TestWatchdog_KillsHungWorkerAndRollsBack(t *testing.T) {
	t.Parallel()
	h := newTestNode(t, "127.0.0.1:1").enrolled().withReleases("1.0.0", "1.1.0")
	if err := os.WriteFile(filepath.Join(h.dir, "impatient"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	p := h.supervise()
	h.waitServing("1.1.0")
	first := h.pid()
	eventually(t, "the worker responds to probes", func() bool { return h.has("probed1.1.0") })
	if err := os.WriteFile(filepath.Join(h.dir, "stuck1.1.0"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "another worker is serving", func() bool { return h.pid() != first })
	h.waitServing("1.0.0")
	if n := strings.Count(p.logs(), "killing hung worker"); n != 3 {
		t.Errorf("killed %d workers, want 3", n)
	}
}

func TestRelease_RollsBackIfCorrupt(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled().withReleases("1.0.0", "1.1.0")
	path, err := h.releases().Binary("1.1.0", releases.Worker)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, 20); err != nil {
		t.Fatal(err)
	}
	h.supervise()
	h.waitServing("1.0.0")
}

func TestProbeSocket_OnlyParent(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	h.supervise()
	h.pid()
	table, err := os.ReadFile("/proc/net/unix")
	if err != nil {
		t.Skip(err)
	}
	tried := 0
	for line := range strings.Lines(string(table)) {
		f := strings.Fields(line)
		const listens = "00010000"
		if len(f) < 8 || f[3] != listens || !strings.HasPrefix(f[7], "@edgefleet-") {
			continue
		}
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "unix", f[7])
		if err != nil {
			continue // its worker has exited
		}
		tried++
		client := tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
		if err := client.HandshakeContext(t.Context()); err == nil {
			t.Errorf("%s accepted a connection from a non-parent process", f[7])
		}
		_ = conn.Close()
	}
	if tried == 0 {
		t.Error("found no probe socket")
	}
}
