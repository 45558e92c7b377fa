package events

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// fill writes batches of events until ctx is done and returns the rate per second.
func fill(ctx context.Context, s *events.Store) (float64, error) {
	start, n := time.Now(), 0
	for ctx.Err() == nil {
		evs := make([]fleet.Event, events.MaxBatch)
		for i := range evs {
			evs[i] = numbered(hit(n, time.Now().UTC()), "n1", "b1", uint64(n)+1)
			n++
		}
		if err := s.Put(context.WithoutCancel(ctx), evs); err != nil {
			return 0, err
		}
	}
	return float64(n) / time.Since(start).Seconds(), nil
}

func (r *run) store(ctx context.Context, o events.Options, name string, minRate float64, note string) error {
	s, err := events.Open(o)
	if err != nil {
		return err
	}
	loading, stop := context.WithTimeout(ctx, r.measured())
	defer stop()
	rate, err := fill(loading, s)
	r.rep.Add("event store writes, "+name, rate, "/s", report.AtLeast(minRate),
		fmt.Sprintf("one writer, batches of %d, each synced before its watermark; %s", events.MaxBatch, note))
	return errors.Join(err, s.Close())
}

func (r *run) sqlite(ctx context.Context) error {
	return r.store(ctx, events.Options{Dir: filepath.Join(r.env.Dir, "sqlite")}, "SQLite", 10_000,
		"local files on the member")
}

// postgres measures the store on a dedicated PostgreSQL server. The server refuses to run as root.
func (r *run) postgres(ctx context.Context) error {
	const name = "event store writes, PostgreSQL"
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if err != nil || len(found) == 0 {
		r.rep.Fail(name, "/s", "PostgreSQL is not installed: apt-get install postgresql")
		return nil
	}
	bin := filepath.Dir(slices.Max(found))
	dir, err := os.MkdirTemp("", "edgefleet-postgres-") // must be accessible to the postgres user
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	as := func(program string, args ...string) (string, []string) { return filepath.Join(bin, program), args }
	if os.Geteuid() == 0 {
		if _, err := r.env.RunTool(ctx, "chown", "chown", "postgres", dir); err != nil {
			return err
		}
		as = func(program string, args ...string) (string, []string) {
			return "setpriv", append([]string{
				"--reuid=postgres", "--regid=postgres", "--clear-groups", "--", filepath.Join(bin, program),
			}, args...)
		}
	}
	data := filepath.Join(dir, "data")
	path, args := as("initdb", "-D", data, "-U", "edgefleet", "-A", "trust", "-E", "UTF8", "--locale=C")
	if _, err := r.env.RunTool(ctx, "initdb", path, args...); err != nil {
		return err
	}
	port, err := freePort(ctx)
	if err != nil {
		return err
	}
	path, args = as("postgres", "-D", data, "-p", strconv.Itoa(port), "-c", "listen_addresses=127.0.0.1", "-c",
		"unix_socket_directories=", "-c", "shared_buffers=256MB", "-c", "max_wal_size=4GB")
	server, err := r.env.Start(localfleet.Command{Name: "postgres", Path: path, Args: args})
	if err != nil {
		return err
	}
	defer server.Kill()
	version, err := r.env.Version(ctx, filepath.Join(bin, "postgres"), "--version")
	if err != nil {
		return err
	}
	r.rep.Peers = append(r.rep.Peers, report.Peer{
		Name: "PostgreSQL", Version: version,
		Setup: "fsync and synchronous_commit on, shared_buffers 256 MB, max_wal_size 4 GB",
	})
	o := events.Options{
		Postgres: &events.Postgres{DSN: fmt.Sprintf("postgres://edgefleet@127.0.0.1:%d/postgres?sslmode=disable", port)},
	}
	s, err := events.Open(o)
	if err != nil {
		return err
	}
	err = localfleet.Until(ctx, time.Minute, 100*time.Millisecond, func(ctx context.Context) error { return s.Put(ctx, nil) })
	if err := s.Close(); err != nil {
		return err
	}
	if err != nil {
		return err
	}
	return r.store(ctx, o, "PostgreSQL", 10_000, "stretch: 20,000")
}

func freePort(ctx context.Context) (int, error) {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer func() { _ = l.Close() }()
	return l.Addr().(*net.TCPAddr).Port, nil
}
