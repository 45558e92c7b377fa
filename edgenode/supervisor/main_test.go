package supervisor_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/supervisor"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// If roleEnv is set, the test binary acts as a supervisor or, depending on its arguments, as a fake worker.
const roleEnv = "EDGEFLEET_TEST_ROLE"

func TestMain(m *testing.M) {
	switch {
	case os.Getenv(roleEnv) == "":
		os.Exit(m.Run())
	case len(os.Args) > 1 && os.Args[1] == "run":
		exit(fakeWorker())
	case len(os.Args) > 1 && os.Args[1] == "check":
		exit(fakeCheck())
	default:
		exit(childSupervisor())
	}
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// childSupervisor runs a supervisor with the configuration file in its first argument.
func childSupervisor() error {
	s, err := config.Load(os.Args[1])
	if err != nil {
		return err
	}
	tel, err := observability.Setup(context.Background(), observability.Options{Service: "test"})
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	o := supervisor.Options{Config: s, ConfigPath: os.Args[1], Telemetry: tel}
	if hasFlag(o.ConfigPath, "impatient") {
		o.HangTimeout = 4 * time.Second
	}
	return supervisor.Run(ctx, o)
}

// releaseEnv tells a fake worker its release.
const releaseEnv = "EDGEFLEET_TEST_RELEASE"

// hasFlag reports whether the test enabled a behavior for this release by creating the file <name><release> next to the
// configuration.
func hasFlag(cfg, name string) bool {
	_, err := os.Stat(filepath.Join(filepath.Dir(cfg), name+os.Getenv(releaseEnv)))
	return err == nil
}

// fakeCheck implements the check command. It fails if the "unloadable" flag is set.
func fakeCheck() error {
	if cfg := os.Args[len(os.Args)-1]; hasFlag(cfg, "unloadable") {
		return errors.New("failed to load")
	}
	return nil
}

// fakeWorker serves its PID on the inherited socket and its release on /release. /crash makes it exit, and the "hold"
// flag makes it fail to start. It writes the file "drained" after draining and the supervisor's report to "report".
func fakeWorker() error {
	w, err := handoff.Inherit()
	if err != nil {
		return err
	}
	cfg := os.Args[3]
	dir := filepath.Dir(cfg)
	if hasFlag(cfg, "hold") {
		return errors.New("held down")
	}
	if hasFlag(cfg, "hang") {
		select {}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/crash", func(http.ResponseWriter, *http.Request) { os.Exit(3) })
	mux.HandleFunc("/release", func(rw http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprint(rw, "release "+os.Getenv(releaseEnv))
	})
	mux.HandleFunc("/", func(rw http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintln(rw, os.Getpid()) })
	server := &http.Server{Handler: mux}
	go fakeProbe(w.Listeners[handoff.Probe], cfg)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go func() { _ = server.Serve(w.Listeners[handoff.HTTP]) }()
	https := w.Listeners[handoff.HTTPS]
	if hasFlag(cfg, "mute") {
		https = closingListener{https}
	}
	go func() { _ = server.Serve(https) }() // TLS is not under test
	if err := w.Ready(); err != nil {
		return err
	}
	if !hasFlag(cfg, "disconnected") {
		go fakeSession(ctx, w, dir)
	}
	handleCommands(ctx, w, dir)
	if err := server.Shutdown(context.Background()); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "drained"), nil, 0o600)
}

// closingListener closes every connection that it accepts.
type closingListener struct{ net.Listener }

func (m closingListener) Accept() (net.Conn, error) {
	c, err := m.Listener.Accept()
	if err == nil {
		_ = c.Close()
	}
	return c, err
}

// fakeProbe serves the supervisor's probes. The "open" flag makes it allow attacks, and "stuck" makes it hang. It
// writes the file probed<release>.
func fakeProbe(l net.Listener, cfg string) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if hasFlag(cfg, "stuck") {
			<-r.Context().Done()
			return
		}
		if r.URL.RawQuery != "" && !hasFlag(cfg, "open") {
			rw.WriteHeader(http.StatusForbidden)
			return
		}
		_, _ = io.WriteString(rw, handoff.ProbeResponse)
		_ = os.WriteFile(filepath.Join(filepath.Dir(cfg), "probed"+os.Getenv(releaseEnv)), nil, 0o600)
	}))
	_ = s.Listener.Close()
	s.Listener = l
	s.StartTLS() // stops when the process exits
}

// fakeSession relays the contents of the file "response" to the supervisor as a member's response.
func fakeSession(ctx context.Context, w *handoff.Worker, dir string) {
	for ctx.Err() == nil {
		var set fleet.ManifestSet
		if b, err := os.ReadFile(filepath.Join(dir, "response")); err == nil && json.Unmarshal(b, &set) == nil {
			_ = w.Send(handoff.Message{Relayed: &set})
		}
		<-time.After(100 * time.Millisecond)
	}
}

// handleCommands executes supervisor commands and returns when the worker must drain.
func handleCommands(ctx context.Context, w *handoff.Worker, dir string) {
	for {
		select {
		case <-ctx.Done():
			return
		case o, ok := <-w.Commands():
			if !ok || o.Action == handoff.ActionRetire {
				return
			}
			if o.Report != nil {
				b, _ := json.Marshal(o.Report)
				_ = os.WriteFile(filepath.Join(dir, "report.new"), b, 0o600)
				_ = os.Rename(filepath.Join(dir, "report.new"), filepath.Join(dir, "report"))
			}
			if o.Action == handoff.ActionPause {
				_ = w.Send(handoff.Message{Paused: true}) // the supervisor logs a missing acknowledgment
			}
		}
	}
}
