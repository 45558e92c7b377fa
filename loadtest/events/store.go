package events

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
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
	r.rep.Add("event store writes, "+name, rate, "/s", report.AtLeast(minRate), fmt.Sprintf("one writer, batches of %d, each synced before its watermark; %s", events.MaxBatch, note))
	return errors.Join(err, s.Close())
}

func (r *run) sqlite(ctx context.Context) error {
	return r.store(ctx, events.Options{Dir: filepath.Join(r.env.Dir, "sqlite")}, "SQLite", 10_000, "local files on the member")
}
