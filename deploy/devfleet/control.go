package devfleet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// maxControlMessage is the maximum size in bytes of a request on the control socket.
const maxControlMessage = 1 << 20

// DNSChange replaces the record set of one name and type. Empty Values delete it.
type DNSChange struct {
	Name   string   `json:"name"`
	Type   string   `json:"type"`
	Values []string `json:"values"`
}

// socketPath returns the path of the control socket relative to an open directory descriptor, because Unix socket paths
// are limited to 107 bytes.
func socketPath(dir *os.File) string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), socketFile) }

// serveControl serves the control socket until ctx is canceled. Only the user who started the fleet can connect: the
// directory has mode 0700 and the socket 0600.
func (f *Fleet) serveControl(ctx context.Context) error {
	dir, err := os.Open(f.dir.path)
	if err != nil {
		return fmt.Errorf("control socket: %w", err)
	}
	defer func() { _ = dir.Close() }()
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "unix", socketPath(dir))
	if err != nil {
		return fmt.Errorf("control socket: %w", err)
	}
	if err := os.Chmod(f.dir.join(socketFile), 0o600); err != nil {
		return errors.Join(fmt.Errorf("control socket: %w", err), l.Close())
	}
	return localfleet.ServeHTTP(ctx, l, f.controlHandler())
}

func (f *Fleet) controlHandler() http.Handler {
	verbs := map[string]func(context.Context, string) error{
		"start": f.start,
		"kill":  f.kill,
		"pause": func(_ context.Context, name string) error {
			p, err := f.process(name)
			if err != nil {
				return err
			}
			return p.Pause()
		},
		"resume": func(_ context.Context, name string) error {
			p, err := f.process(name)
			if err != nil {
				return err
			}
			return p.Resume()
		},
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /processes/{name}/{verb}", func(w http.ResponseWriter, r *http.Request) {
		do, ok := verbs[r.PathValue("verb")]
		if !ok {
			respond(w, nil, fleet.NewError(fleet.ErrNotFound, "verb", "unknown operation %q", r.PathValue("verb")))
			return
		}
		respond(w, struct{}{}, do(r.Context(), r.PathValue("name")))
	})
	mux.HandleFunc("POST /releases/{version}/{defect}", func(w http.ResponseWriter, r *http.Request) {
		respond(w, struct{}{}, f.releaser().Release(r.Context(), r.PathValue("version"), r.PathValue("defect")))
	})
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		all := make([]localfleet.ProcessStatus, 0, len(f.processes))
		for _, p := range f.processes {
			all = append(all, p.Status())
		}
		respond(w, all, nil)
	})
	mux.HandleFunc("GET /dns", func(w http.ResponseWriter, _ *http.Request) { respond(w, f.dns.Records(), nil) })
	mux.HandleFunc("PUT /dns", func(w http.ResponseWriter, r *http.Request) {
		var c DNSChange
		b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxControlMessage))
		if err == nil {
			err = fleet.DecodeStrict(b, &c)
		}
		if err == nil {
			err = f.dns.Set(c.Name, c.Type, c.Values...)
		}
		respond(w, struct{}{}, err)
	})
	return mux
}

func respond(w http.ResponseWriter, v any, err error) {
	if err != nil {
		writeJSON(w, fleet.KindOf(err).Status, fleet.AsError(err))
		return
	}
	writeJSON(w, http.StatusOK, v)
}

// Control is a client for the control socket of the fleet running in Dir.
type Control struct{ Dir string }

// Do starts, kills, pauses or resumes a process.
func (c Control) Do(ctx context.Context, verb, name string) error {
	return c.call(ctx, http.MethodPost, "/processes/"+name+"/"+verb, nil, nil)
}

// Release builds, signs and publishes a worker release with one of the defects of package releaser.
func (c Control) Release(ctx context.Context, version, defect string) error {
	return c.call(ctx, http.MethodPost, "/releases/"+url.PathEscape(version)+"/"+url.PathEscape(defect), nil, nil)
}

// Status lists the processes.
func (c Control) Status(ctx context.Context) (ps []localfleet.ProcessStatus, err error) {
	err = c.call(ctx, http.MethodGet, "/status", nil, &ps)
	return ps, err
}

// Records lists the records on the customer DNS server.
func (c Control) Records(ctx context.Context) (rs []localfleet.Record, err error) {
	err = c.call(ctx, http.MethodGet, "/dns", nil, &rs)
	return rs, err
}

// SetRecords changes a record set on the customer DNS server.
func (c Control) SetRecords(ctx context.Context, change DNSChange) error {
	return c.call(ctx, http.MethodPut, "/dns", change, nil)
}

func (c Control) call(ctx context.Context, method, path string, in, out any) error {
	errNotRunning := fleet.NewError(fleet.ErrNotFound, "dir",
		"no fleet is running in %s: start one with 'devfleet up --dir %s', or set --dir to the directory of a running fleet",
		c.Dir, c.Dir)
	dir, err := os.Open(c.Dir)
	if err != nil {
		return errNotRunning
	}
	defer func() { _ = dir.Close() }()
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socketPath(dir))
	}}
	defer transport.CloseIdleConnections()
	b, err := json.Marshal(in)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://devfleet"+path, bytes.NewReader(b))
	if err != nil {
		return fmt.Errorf("create request: %w", err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if _, refused := errors.AsType[*net.OpError](err); refused {
		return errNotRunning
	}
	if err != nil {
		return fmt.Errorf("control socket: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	return decodeResponse(resp, out)
}

// decodeResponse decodes a successful response into v, or returns the error that the response carries.
func decodeResponse(resp *http.Response, v any) error {
	b, err := io.ReadAll(io.LimitReader(resp.Body, 16*maxControlMessage))
	if err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	if resp.StatusCode >= http.StatusBadRequest {
		var e fleet.Error
		if json.Unmarshal(b, &e) != nil || e.Message == "" {
			return fmt.Errorf("status %s: %s", resp.Status, strings.TrimSpace(string(b[:min(len(b), 300)])))
		}
		return &e
	}
	if v == nil {
		return nil
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}

// Logs opens the log of a process. It also works for a stopped fleet whose directory still exists.
func Logs(dir, name string) (*os.File, error) {
	f, err := os.Open(filepath.Join(dir, logDir, filepath.Base(name)+".log"))
	if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	logs, _ := filepath.Glob(filepath.Join(dir, logDir, "*.log")) // a missing directory counts as no logs
	if len(logs) == 0 {
		return nil, fleet.NewError(fleet.ErrNotFound, "dir",
			"no fleet logs found in %s: set --dir to the fleet's directory", dir)
	}
	for i, l := range logs {
		logs[i] = strings.TrimSuffix(filepath.Base(l), ".log")
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "name", "no log named %q: use one of %v", name, logs)
}
