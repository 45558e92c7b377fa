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

// The test binary plays three parts: with a role in its environment it is a supervisor or, started by one with the
// arguments of a worker, a tiny worker.
const roleVariable = "EDGEFLEET_TEST_ROLE"

func TestMain(m *testing.M) {
	switch {
	case os.Getenv(roleVariable) == "":
		os.Exit(m.Run())
	case len(os.Args) > 1 && os.Args[1] == "run":
		exit(tinyWorker())
	case len(os.Args) > 1 && os.Args[1] == "check":
		exit(tinyCheck())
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

// childSupervisor supervises with the configuration file that is its argument.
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
	if is(o.ConfigPath, "impatient") {
		o.HangTimeout = 4 * time.Second
	}
	return supervisor.Run(ctx, o)
}

// releaseVariable says which release a tiny worker is of.
const releaseVariable = "EDGEFLEET_TEST_RELEASE"

// is reports whether a test wants something of this release: the file with that name and the release is next to the configuration.
func is(cfg, what string) bool {
	_, err := os.Stat(filepath.Join(filepath.Dir(cfg), what+os.Getenv(releaseVariable)))
	return err == nil
}

// tinyCheck loads what the host serves, unless it is "unloadable".
func tinyCheck() error {
	if cfg := os.Args[len(os.Args)-1]; is(cfg, "unloadable") {
		return errors.New("it does not load")
	}
	return nil
}

// tinyWorker serves its process id on the inherited socket, and its release on /release; /crash ends it at once, and if the test
// wants "hold" it does not come up. When it drains it leaves the file "drained", and what its supervisor reports is in "report".
func tinyWorker() error {
	w, err := handoff.Inherit()
	if err != nil {
		return err
	}
	cfg := os.Args[3]
	dir := filepath.Dir(cfg)
	if is(cfg, "hold") {
		return errors.New("held down")
	}
	if is(cfg, "hang") {
		select {}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/crash", func(http.ResponseWriter, *http.Request) { os.Exit(3) })
	mux.HandleFunc("/release", func(rw http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprint(rw, "release "+os.Getenv(releaseVariable))
	})
	mux.HandleFunc("/", func(rw http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintln(rw, os.Getpid()) })
	server := &http.Server{Handler: mux}
	go tinyProbe(w.Listeners[handoff.Probe], cfg)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go func() { _ = server.Serve(w.Listeners[handoff.HTTP]) }()
	https := w.Listeners[handoff.HTTPS]
	if is(cfg, "mute") {
		https = mute{https}
	}
	go func() { _ = server.Serve(https) }() // TLS is not what is tested
	if err := w.Ready(); err != nil {
		return err
	}
	if !is(cfg, "deaf") {
		go tinySession(ctx, w, dir)
	}
	obey(ctx, w, dir)
	if err := server.Shutdown(context.Background()); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "drained"), nil, 0o600)
}

// mute is a listener that hangs up.
type mute struct{ net.Listener }

func (m mute) Accept() (net.Conn, error) {
	c, err := m.Listener.Accept()
	if err == nil {
		_ = c.Close()
	}
	return c, err
}

// tinyProbe answers the supervisor's probes; if the test wants "open", it blocks nothing, and if it wants "stuck", it says nothing any more. It leaves
// the file "probed" with its release.
func tinyProbe(l net.Listener, cfg string) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if is(cfg, "stuck") {
			<-r.Context().Done()
			return
		}
		if r.URL.RawQuery != "" && !is(cfg, "open") {
			rw.WriteHeader(http.StatusForbidden)
			return
		}
		_, _ = io.WriteString(rw, handoff.ProbeResponse)
		_ = os.WriteFile(filepath.Join(filepath.Dir(cfg), "probed"+os.Getenv(releaseVariable)), nil, 0o600)
	}))
	_ = s.Listener.Close()
	s.Listener = l
	s.StartTLS() // ends with the process
}

// tinySession tells the supervisor what a member would say: what is in "heard", if that is there.
func tinySession(ctx context.Context, w *handoff.Worker, dir string) {
	for ctx.Err() == nil {
		var set fleet.ManifestSet
		if b, err := os.ReadFile(filepath.Join(dir, "heard")); err == nil && json.Unmarshal(b, &set) == nil {
			_ = w.Send(handoff.Message{Relayed: &set})
		}
		<-time.After(100 * time.Millisecond)
	}
}

// obey returns when the worker is to drain.
func obey(ctx context.Context, w *handoff.Worker, dir string) {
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
				_ = w.Send(handoff.Message{Paused: true}) // the supervisor says if it does not hear it
			}
		}
	}
}
