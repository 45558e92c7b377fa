package devfleet_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

var eventually = testenv.Poller{Timeout: 10 * time.Second, Interval: 5 * time.Millisecond}.EventuallySucceeds

func TestUp_RejectsInvalidOptions(t *testing.T) {
	for _, o := range []devfleet.Options{
		{Members: 0, Nodes: 1},
		{Members: 8, Nodes: 1},
		{Members: 1, Nodes: 0},
		{Members: 1, Nodes: 51},
		{Members: 1, Nodes: 1, Block: 256},
		{Members: 1, Nodes: 1, Block: -1},
	} {
		o.Dir, o.Out = filepath.Join(t.TempDir(), "fleet"), &bytes.Buffer{}
		if err := devfleet.Up(t.Context(), o); err == nil || !strings.Contains(err.Error(), "must be between ") {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

func TestUp_MissingBinaries(t *testing.T) {
	o := devfleet.Options{Members: 1, Nodes: 1, Dir: filepath.Join(t.TempDir(), "fleet"), Binaries: t.TempDir()}
	if err := devfleet.Up(t.Context(), o); err == nil || !strings.Contains(err.Error(), "make build") {
		t.Errorf("up: %v", err)
	}
	if _, err := os.Stat(o.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Error("directory was created although validation failed")
	}
}

func TestCheckPorts_ReportsOwner(t *testing.T) {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	pc, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range []net.Addr{l.Addr(), pc.LocalAddr()} {
		err := devfleet.CheckPorts(t.Context(), a.Network(), a.String())
		if !errors.Is(err, fleet.ErrConflict) {
			t.Fatalf("%s: %v", a.Network(), err)
		}
		for _, want := range []string{
			a.Network() + " " + a.String() + " is in use by", fmt.Sprintf("(pid %d)", os.Getpid()), "--address-block",
		} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: missing %q in error: %v", a.Network(), want, err)
			}
		}
	}
	if err := errors.Join(l.Close(), pc.Close()); err != nil {
		t.Fatal(err)
	}
	for _, a := range []net.Addr{l.Addr(), pc.LocalAddr()} {
		if err := devfleet.CheckPorts(t.Context(), a.Network(), a.String()); err != nil {
			t.Errorf("after close: %v", err)
		}
	}
}

func TestWorkdir_RejectsRunningFleet(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "fleet")
	_, closeDir, err := devfleet.OpenDir(t.Context(), dir, &bytes.Buffer{})
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = devfleet.OpenDir(t.Context(), dir, &bytes.Buffer{})
	if want := fmt.Sprintf("(pid %d) is already running", os.Getpid()); !errors.Is(err, fleet.ErrConflict) ||
		!strings.Contains(err.Error(), want) {
		t.Errorf("second open: %v", err)
	}
	if err := closeDir(); err != nil {
		t.Fatal(err)
	}
}

func TestWorkdir_WipesKilledFleet(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "fleet")
	id, closeDir, err := devfleet.OpenDir(t.Context(), dir, &bytes.Buffer{})
	if err != nil {
		t.Fatal(err)
	}
	if err := closeDir(); err != nil {
		t.Fatal(err)
	}
	old := filepath.Join(dir, "data", "m1")
	if err := os.WriteFile(old, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	orphan := exec.CommandContext(t.Context(), "sleep", "60")
	orphan.Env = []string{localfleet.EnvID + "=" + id}
	if err := orphan.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan error, 1)
	go func() { exited <- orphan.Wait() }()

	var out bytes.Buffer
	newID, closeDir, err := devfleet.OpenDir(t.Context(), dir, &out)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = closeDir() }()
	if !strings.Contains(out.String(), "left over from a previous run") {
		t.Errorf("message: %q", out.String())
	}
	if _, err := os.Stat(old); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("old file: %v", err)
	}
	if err := <-exited; err == nil || err.Error() != "signal: killed" {
		t.Errorf("orphaned process: got %v, want signal: killed", err)
	}
	if newID == id {
		t.Error("new fleet reused the old ID")
	}
}

func TestWorkdir_RejectsForeignDirectory(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "thesis.txt")
	if err := os.WriteFile(file, []byte("user data"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, _, err := devfleet.OpenDir(t.Context(), dir, &bytes.Buffer{})
	if !errors.Is(err, fleet.ErrConflict) || !strings.Contains(err.Error(), "was not created by devfleet") {
		t.Errorf("open: %v", err)
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
		t.Errorf("got %d directory entries (error %v), want 1", len(entries), err)
	}
}

func TestScan_FindsAllEncodings(t *testing.T) {
	const secret = "K3J5Q2W7XZ4N6M8B1V9C"
	fill := func(n int) string { return strings.Repeat("x", n) }
	for name, tc := range map[string]struct {
		content string
		want    []string
	}{
		"plain":                    {"password=" + secret + "&x=1", []string{"plain"}},
		"end of file":              {fill(999) + secret, []string{"plain"}},
		"across chunk boundary":    {fill(1<<20-10) + secret + fill(100), []string{"plain"}},
		"large file":               {fill(3<<20+7) + secret + fill(1<<20), []string{"plain"}},
		"hex":                      {hex.EncodeToString([]byte("pw=" + secret)), []string{"hex"}},
		"base64, first alignment":  {base64.StdEncoding.EncodeToString([]byte("abc" + secret + "yz")), []string{"base64"}},
		"base64, second alignment": {base64.StdEncoding.EncodeToString([]byte("abcd" + secret + "y")), []string{"base64"}},
		"base64, third alignment":  {base64.RawURLEncoding.EncodeToString([]byte("abcde" + secret)), []string{"base64"}},
		"two encodings":            {secret + hex.EncodeToString([]byte(secret)), []string{"plain", "hex"}},
		"absent":                   {fill(1<<20) + secret[:19] + fill(9), nil},
		"empty file":               {"", nil},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.MkdirAll(filepath.Join(dir, "a", "b"), 0o700); err != nil {
				t.Fatal(err)
			}
			path := filepath.Join(dir, "a", "b", "f")
			if err := os.WriteFile(path, []byte(tc.content), 0o600); err != nil {
				t.Fatal(err)
			}
			found, read, err := devfleet.Scan(t.Context(), secret, dir)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, f := range found {
				encoding, ok := strings.CutPrefix(fmt.Sprint(f), "{"+path+" ")
				if !ok {
					t.Errorf("found in %v", f)
				}
				got = append(got, strings.TrimSuffix(encoding, "}"))
			}
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Errorf("found (-want +got):\n%s", diff)
			}
			if read != int64(len(tc.content)) {
				t.Errorf("read %d of %d bytes", read, len(tc.content))
			}
		})
	}
}

// newControlledFleet creates a fleet of two sleep processes and serves its control socket.
func newControlledFleet(t *testing.T) (string, devfleet.Control) {
	t.Helper()
	sleep, err := exec.LookPath("sleep")
	if err != nil {
		t.Fatal(err)
	}
	// Exceed the maximum length of a Unix socket path.
	dir := filepath.Join(t.TempDir(), strings.Repeat("d", 120))
	f, closeDir, err := devfleet.NewTestFleet(t.Context(), dir, &bytes.Buffer{},
		devfleet.NewTestProcess("m1", sleep, "60"), devfleet.NewTestProcess("n1", sleep, "60"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan error, 1)
	go func() { done <- f.ServeControl(ctx) }()
	t.Cleanup(func() {
		err := f.StopAll(ctx)
		cancel()
		if err := errors.Join(err, <-done, closeDir()); err != nil {
			t.Error(err)
		}
	})
	c := devfleet.Control{Dir: dir}
	eventually(t, "the control socket responds", func() error { _, err := c.Status(t.Context()); return err })
	return dir, c
}

func TestControl_ProcessOperations(t *testing.T) {
	dir, c := newControlledFleet(t)
	if info, err := os.Stat(filepath.Join(dir, "control.sock")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("socket: %v, %v", info.Mode(), err)
	}
	for _, s := range []struct{ verb, name, wantErr string }{
		{"start", "m1", ""},
		{"start", "m1", "m1 is already running"},
		{"pause", "m1", ""},
		{"kill", "m1", ""},
		{"kill", "m1", "cannot kill m1: it is stopped"},
		{"resume", "m1", "cannot resume m1: it is stopped"},
		{"start", "m1", ""},
		{"start", "m9", `no process "m9" in this fleet: use one of [m1 n1]`},
		{"explode", "m1", "unknown operation"},
	} {
		err := c.Do(t.Context(), s.verb, s.name)
		if s.wantErr == "" && err != nil || s.wantErr != "" && (err == nil || !strings.Contains(err.Error(), s.wantErr)) {
			t.Errorf("%s %s: got %v, want %q", s.verb, s.name, err, s.wantErr)
		}
	}
	ps, err := c.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if len(ps) != 2 || ps[0].State != localfleet.Running || ps[0].PID == 0 || ps[1].State != localfleet.Stopped {
		t.Errorf("status: %+v", ps)
	}
}

func TestControl_SetRecords(t *testing.T) {
	_, c := newControlledFleet(t)
	if err := c.SetRecords(t.Context(), devfleet.DNSChange{
		Name: "a.example", Type: "A", Values: []string{"192.0.2.1"},
	}); err != nil {
		t.Fatal(err)
	}
	rs, err := c.Records(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if want := (localfleet.Record{Name: "a.example", Type: "A", Value: "192.0.2.1"}); len(rs) == 0 || rs[0] != want {
		t.Errorf("records: %+v", rs)
	}
	if err := c.SetRecords(t.Context(), devfleet.DNSChange{
		Name: "a.example", Type: "A", Values: []string{"x"},
	}); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("invalid value: got %v, want ErrInvalid", err)
	}
}

func TestControl_NoFleetRunning(t *testing.T) {
	empty := t.TempDir()
	for _, dir := range []string{empty, filepath.Join(empty, "missing")} {
		_, err := devfleet.Control{Dir: dir}.Status(t.Context())
		if !errors.Is(err, fleet.ErrNotFound) || !strings.Contains(err.Error(), "devfleet up --dir "+dir) {
			t.Errorf("status: %v", err)
		}
	}
}

func TestLogs_UnknownProcess(t *testing.T) {
	dir, c := newControlledFleet(t)
	if err := c.Do(t.Context(), "start", "n1"); err != nil {
		t.Fatal(err)
	}
	f, err := devfleet.Logs(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := devfleet.Logs(dir, "../n7"); !errors.Is(err, fleet.ErrNotFound) ||
		!strings.Contains(err.Error(), "use one of [n1]") {
		t.Errorf("unknown: %v", err)
	}
}

func TestDemo_StopsAtFirstFailure(t *testing.T) {
	var out bytes.Buffer
	dir := filepath.Join(t.TempDir(), "fleet")
	f, closeDir, err := devfleet.NewTestFleet(t.Context(), dir, &out, devfleet.NewTestProcess("m1", "/bin/sh", "-c", "true"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := errors.Join(f.StopAll(t.Context()), closeDir()); err != nil {
			t.Error(err)
		}
	}()
	if err := os.WriteFile(filepath.Join(dir, "logs", "m1.log"),
		[]byte("first line\n"+strings.Repeat("more\n", 20)+"disk is full\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	stepResult := func(note string, err error) func(context.Context) (string, error) {
		return func(context.Context) (string, error) { return note, err }
	}
	err = f.RunDemo(t.Context(),
		devfleet.NewStep("works", nil, stepResult("as it should", nil)),
		devfleet.NewStep("left out", nil, stepResult("needs 3 members", devfleet.ErrSkip)),
		devfleet.NewStep("fails", []string{"m1"}, stepResult("", errors.New("no leader"))),
		devfleet.NewStep("never reached", nil, stepResult("", nil)))
	if !errors.Is(err, devfleet.ErrDemoFailed) {
		t.Errorf("run: %v", err)
	}
	got := out.String()
	for _, want := range []string{
		"✓ works ", "as it should", "- left out ", "needs 3 members", "✗ fails ", "error: no leader", "logs/m1.log",
		"disk is full",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("missing %q in output:\n%s", want, got)
		}
	}
	for _, unwanted := range []string{"never reached", "first line"} {
		if strings.Contains(got, unwanted) {
			t.Errorf("unexpected %q in output:\n%s", unwanted, got)
		}
	}
}
