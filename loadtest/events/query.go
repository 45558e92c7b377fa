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
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// days are how many the events are spread over.
const days = 20

// query measures pages of a store with ten million events.
func (r *run) query(ctx context.Context) error {
	total := harness.Pick(r.env, 10_000_000, 1_000_000, 2_000)
	dir := filepath.Join(r.env.Dir, "query")
	r.env.Say("making %d events", total)
	if err := grow(ctx, dir, total/days); err != nil {
		return err
	}
	s, err := events.Open(events.Options{Dir: dir})
	if err != nil {
		return err
	}
	r.env.Say("reading pages")
	var took harness.Samples
	worst, slowest := time.Duration(0), ""
	for i := range harness.Pick(r.env, 400, 200, 20) {
		tenant := hit(i, time.Now()).Tenant
		host := hit(i, time.Now()).Host
		for name, q := range map[string]events.Query{
			"of a tenant": {Tenant: tenant}, "of a host": {Tenant: tenant, Host: host}, "of a type": {Tenant: tenant, Type: fleet.AttackScanner},
			"of a day": {Tenant: tenant, Until: time.Now().Add(-time.Duration(i%days) * 24 * time.Hour)}, "of all tenants": {},
		} {
			for range 3 { // each goes on where the one before ended
				began := time.Now()
				page, err := s.Query(ctx, q)
				if err != nil {
					return errors.Join(err, s.Close())
				}
				d := time.Since(began)
				took = append(took, d)
				if d > worst {
					worst, slowest = d, name
				}
				if q.Cursor = page.Next; q.Cursor == "" {
					break
				}
			}
		}
	}
	took = took.Sorted()
	r.rep.Add(fmt.Sprintf("a page among %d events: p99", total), harness.Millis(took.Quantile(0.99)), "ms", report.AtMost(20),
		fmt.Sprintf("%d pages of %d, by tenant, host, type, day and of all; p50 %.1f ms, the slowest %.1f ms (%s)", len(took), events.DefaultLimit, harness.Millis(took.Quantile(0.5)), harness.Millis(worst), slowest))
	return s.Close()
}

// grow makes a day of events as members do, and the others of it by a copy with another date.
func grow(ctx context.Context, dir string, perDay int) error {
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
			evs = append(evs, numbered(hit(i, day.Add(time.Duration(i)*(24*time.Hour/time.Duration(perDay)))), "n1", "b-"+date, uint64(i)+1))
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
			if err := duplicate(filepath.Join(dir, date+suffix), path); err != nil {
				return err
			}
			return redate(ctx, path, date, other, time.Duration(i)*24*time.Hour)
		})
	}
	return g.Wait()
}

func duplicate(from, to string) (err error) {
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

// redate moves the events of a file to another day; the store makes the indexes again when it opens it.
func redate(ctx context.Context, path, from, to string, back time.Duration) error {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=journal_mode(OFF)&_pragma=synchronous(OFF)")
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	for _, s := range []string{
		"DROP INDEX events_tenant", "DROP INDEX events_time", "DROP INDEX events_host", "DROP INDEX events_type",
		"UPDATE events SET id = replace(id, 'FROM', 'TO'), time = time - BACK, body = CAST(replace(CAST(body AS TEXT), 'FROM', 'TO') AS BLOB)",
	} {
		s = strings.NewReplacer("FROM", from, "TO", to, "BACK", fmt.Sprint(back.Nanoseconds())).Replace(s)
		if _, err := db.ExecContext(ctx, s); err != nil {
			return fmt.Errorf("redate %s: %w", path, err)
		}
	}
	return nil
}
