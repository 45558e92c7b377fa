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
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// away is a control plane that takes nothing.
type away struct{}

var errAway = errors.New("the members are away")

// Publish implements spool.Publisher.
func (away) Publish(context.Context, fleet.EventID, []byte) error { return errAway }

// account adds up what became of all tenants' hits.
func account(s *spool.Spool) (detected, stored, spooled, dropped uint64) {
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

// lead bounds how many events are appended and have no fate yet, below what the spool's queue takes.
const lead = 3000

// feed appends events until ctx ends, no faster than the spool takes them; ahead is how many more than are stored there may be,
// 0 for any number.
func feed(ctx context.Context, s *spool.Spool, ahead uint64) (sent uint64) {
	for ctx.Err() == nil {
		if detected, stored, _, _ := account(s); sent > detected+lead || ahead > 0 && sent > stored+ahead {
			harness.Pause(ctx, 200*time.Microsecond)
			continue
		}
		for range 100 {
			s.Append(hit(int(sent), time.Now().UTC()))
			sent++
		}
	}
	return sent
}

// spool measures what a node keeps while the control plane is away: each event is synced to disk.
func (r *run) spool(ctx context.Context) error {
	s, err := spool.Open(spool.Options{Dir: filepath.Join(r.env.Dir, "spool"), Node: "n1", Boot: "b1", MaxBytes: 16 << 30, Whole: math.MaxInt})
	if err != nil {
		return err
	}
	running, end := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- s.Run(running, away{}) }()
	loading, stop := context.WithTimeout(ctx, r.measured())
	defer stop()
	began := time.Now()
	feed(loading, s, 0)
	_, _, spooled, dropped := account(s)
	rate := float64(spooled) / time.Since(began).Seconds()
	end()
	err = errors.Join(<-ended, s.Close())
	r.rep.Add("events a node's spool takes", rate, "/s", report.AtLeast(20_000), fmt.Sprintf("each synced to disk, none sampled; %d dropped; the members away", dropped))
	return err
}
