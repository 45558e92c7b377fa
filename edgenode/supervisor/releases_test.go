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

// program is the worker of a release: a tiny one that knows which it is.
func program(t *testing.T, version string) ([]byte, fleet.Binaries) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	b := fmt.Appendf(nil, "#!/bin/sh\n%s=%s exec %s \"$@\"\n", releaseVariable, version, self)
	return b, fleet.Binaries{Worker: fleet.Content{Digest: fleet.DigestOf(b), Size: int64(len(b))}}
}

func (h *host) releases() *releases.Disk {
	return releases.Open(filepath.Join(h.dir, "data", "releases"), slog.New(slog.DiscardHandler))
}

// runs puts releases on the disk, the last of which is to run.
func (h *host) runs(versions ...string) *host {
	h.t.Helper()
	for _, v := range versions {
		d := h.releases()
		b, p := program(h.t, v)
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

// serves waits until a worker of that release answers.
func (h *host) serves(version string) {
	h.t.Helper()
	eventually(h.t, "release "+version+" serves", func() bool {
		text, err := h.get("/release")
		return err == nil && text == strings.TrimSpace("release "+version)
	})
}

func TestAReleaseThatCrashesAgainAndAgainGivesWayToTheOneBefore(t *testing.T) {
	t.Parallel()
	h := newHost(t, "127.0.0.1:1").enrolled().runs("1.0.0", "1.1.0")
	h.supervise()
	h.serves("1.1.0")
	if err := os.WriteFile(filepath.Join(h.dir, "hold1.1.0"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := h.get("/crash"); err == nil {
		t.Fatal("the worker did not crash")
	}
	h.serves("1.0.0")
	if err := os.WriteFile(filepath.Join(h.dir, "hold1.0.0"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := h.get("/crash"); err == nil {
		t.Fatal("the worker did not crash")
	}
	h.serves("") // the last resort is what the host was installed with
}

func TestAWorkerThatHangsIsReplacedAndItsReleaseGivenUpIfItHangsAgain(t *testing.T) {
	t.Parallel()
	h := newHost(t, "127.0.0.1:1").enrolled().runs("1.0.0", "1.1.0")
	if err := os.WriteFile(filepath.Join(h.dir, "impatient"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	p := h.supervise()
	h.serves("1.1.0")
	first := h.pid()
	eventually(t, "the worker answers probes", func() bool { return h.has("probed1.1.0") })
	if err := os.WriteFile(filepath.Join(h.dir, "stuck1.1.0"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "another worker serves", func() bool { return h.pid() != first })
	h.serves("1.0.0")
	if n := strings.Count(p.text(), "worker hangs"); n != 3 {
		t.Errorf("%d workers were ended", n)
	}
}

func TestADamagedReleaseGivesWayToTheOneBefore(t *testing.T) {
	h := newHost(t, "127.0.0.1:1").enrolled().runs("1.0.0", "1.1.0")
	path, err := h.releases().Binary("1.1.0", releases.Worker)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, 20); err != nil {
		t.Fatal(err)
	}
	h.supervise()
	h.serves("1.0.0")
}

func TestNobodyButTheSupervisorReachesWhereAWorkerIsProbed(t *testing.T) {
	h := newHost(t, "127.0.0.1:1").enrolled()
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
			continue // its worker has ended
		}
		tried++
		client := tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
		if err := client.HandshakeContext(t.Context()); err == nil {
			t.Errorf("%s speaks with anybody", f[7])
		}
		_ = conn.Close()
	}
	if tried == 0 {
		t.Error("there is nothing to reach")
	}
}
