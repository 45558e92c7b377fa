package events

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// unreachable is a publisher that always fails.
type unreachable struct{}

var errUnreachable = errors.New("control plane is unreachable")

// Publish implements spool.Publisher.
func (unreachable) Publish(context.Context, fleet.EventID, []byte) error { return errUnreachable }

// totals sums the spool's ledger over all tenants.
func totals(s *spool.Spool) (detected, stored, spooled, dropped uint64) {
	for _, l := range s.Ledger() {
		detected += l.Detected
		stored += l.Stored
		spooled += l.Spooled
		for _, n := range l.Dropped {
			dropped += n
		}
	}
	return detected, stored, spooled, dropped
}

// maxQueued limits the events that were appended but not yet processed. It is below the capacity of the spool's queue.
const maxQueued = 3000

// feed appends events as fast as the spool accepts them until ctx is done. maxUnstored limits how far it runs ahead of
// the stored events; 0 means no limit.
func feed(ctx context.Context, s *spool.Spool, maxUnstored uint64) (sent uint64) {
	for ctx.Err() == nil {
		if detected, stored, _, _ := totals(s); sent > detected+maxQueued || maxUnstored > 0 && sent > stored+maxUnstored {
			retry.Sleep(ctx, 200*time.Microsecond)
			continue
		}
		for range 100 {
			s.Append(hit(int(sent), time.Now().UTC()))
			sent++
		}
	}
	return sent
}

// spool measures a node's spool throughput while the control plane is unreachable. Every event is synced to disk.
func (r *run) spool(ctx context.Context) error {
	s, err := spool.Open(spool.Options{
		Dir: filepath.Join(r.env.Dir, "spool"), Node: "n1", Boot: "b1", MaxBytes: 16 << 30, SampleAfter: math.MaxInt,
	})
	if err != nil {
		return err
	}
	running, cancel := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() { done <- s.Run(running, unreachable{}) }()
	loading, stop := context.WithTimeout(ctx, r.measured())
	defer stop()
	start := time.Now()
	feed(loading, s, 0)
	_, _, spooled, dropped := totals(s)
	rate := float64(spooled) / time.Since(start).Seconds()
	cancel()
	err = errors.Join(<-done, s.Close())
	r.rep.Add("spool writes", rate, "/s", report.AtLeast(20_000),
		fmt.Sprintf("all synced to disk, none sampled; %d dropped; control plane unreachable", dropped))
	return err
}
