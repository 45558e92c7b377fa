package events

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// days is the number of days that the events span.
const days = 20

// query measures page latency on a store with ten million events.
func (r *run) query(ctx context.Context) error {
	total := bench.Pick(r.env, 10_000_000, 1_000_000, 2_000)
	dir := filepath.Join(r.env.Dir, "query")
	r.env.Logf("generating %d events", total)
	if err := generate(ctx, dir, total/days); err != nil {
		return err
	}
	s, err := events.Open(events.Options{Dir: dir})
	if err != nil {
		return err
	}
	r.env.Logf("reading pages")
	var latencies bench.Samples
	worst, slowest := time.Duration(0), ""
	for i := range bench.Pick(r.env, 400, 200, 20) {
		tenant := hit(i, time.Now()).Tenant
		host := hit(i, time.Now()).Host
		for name, q := range map[string]events.Query{
			"by tenant": {Tenant: tenant}, "by host": {Tenant: tenant, Host: host},
			"by type": {Tenant: tenant, Type: fleet.AttackScanner},
			"by day":  {Tenant: tenant, Until: time.Now().Add(-time.Duration(i%days) * 24 * time.Hour)}, "all tenants": {},
		} {
			for range 3 { // three consecutive pages
				start := time.Now()
				page, err := s.Query(ctx, q)
				if err != nil {
					return errors.Join(err, s.Close())
				}
				d := time.Since(start)
				latencies = append(latencies, d)
				if d > worst {
					worst, slowest = d, name
				}
				if q.Cursor = page.Next; q.Cursor == "" {
					break
				}
			}
		}
	}
	latencies = latencies.Sorted()
	r.rep.Add(fmt.Sprintf("page query over %d events: p99", total), bench.Millis(latencies.Quantile(0.99)), "ms",
		report.AtMost(20),
		fmt.Sprintf("%d pages of %d, by tenant, host, type, day and unfiltered; p50 %.1f ms, max %.1f ms (%s)",
			len(latencies), events.DefaultLimit, bench.Millis(latencies.Quantile(0.5)), bench.Millis(worst), slowest))
	return s.Close()
}

// generate writes one day of events through the store, then copies that file for the other days.
func generate(ctx context.Context, dir string, perDay int) error {
	day := time.Now().UTC().Truncate(24 * time.Hour).Add(-24 * time.Hour)
	date := day.Format(time.DateOnly)
	s, err := events.Open(events.Options{Dir: dir})
	if err != nil {
		return err
	}
	const batch = 10000
	for n := 0; n < perDay; n += batch {
		var evs []fleet.Event
		for i := n; i < min(n+batch, perDay); i++ {
			evs = append(evs, numbered(hit(i, day.Add(time.Duration(i)*(24*time.Hour/time.Duration(perDay)))), "n1",
				"b-"+date, uint64(i)+1))
		}
		if err := s.Put(ctx, evs); err != nil {
			return errors.Join(err, s.Close())
		}
	}
	if err := s.Close(); err != nil {
		return err
	}
	const suffix = ".events.db"
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(2)
	for i := 1; i < days; i++ {
		g.Go(func() error {
			other := day.Add(-time.Duration(i) * 24 * time.Hour).Format(time.DateOnly)
			path := filepath.Join(dir, other+suffix)
			if err := copyFile(filepath.Join(dir, date+suffix), path); err != nil {
				return err
			}
			return shiftDay(ctx, path, date, other, time.Duration(i)*24*time.Hour)
		})
	}
	return g.Wait()
}

func copyFile(from, to string) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// shiftDay shifts the events in a file to another day. It drops the indexes, which the store rebuilds on open.
func shiftDay(ctx context.Context, path, from, to string, offset time.Duration) error {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=journal_mode(OFF)&_pragma=synchronous(OFF)")
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	for _, s := range []string{
		"DROP INDEX events_tenant", "DROP INDEX events_time", "DROP INDEX events_host", "DROP INDEX events_type",
		"UPDATE events SET id = replace(id, 'FROM', 'TO'), time = time - BACK, body = CAST(replace(CAST(body AS " +
			"TEXT), 'FROM', 'TO') AS BLOB)",
	} {
		s = strings.NewReplacer("FROM", from, "TO", to, "BACK", fmt.Sprint(offset.Nanoseconds())).Replace(s)
		if _, err := db.ExecContext(ctx, s); err != nil {
			return fmt.Errorf("shift events in %s: %w", path, err)
		}
	}
	return nil
}
