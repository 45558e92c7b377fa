package events

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	members = 3
	// maxUnstored is the maximum number of events that are not yet stored by a majority.
	maxUnstored = 20_000
	// drainTimeout is how long the members may take to store the remaining events after the load.
	drainTimeout = time.Minute
)

// fleet measures the full pipeline on one machine: a node's spool, the bus and the stores of three members.
func (r *run) fleet(ctx context.Context) error {
	c, err := r.env.StartMembers(ctx, "fleet", members)
	if err != nil {
		return err
	}
	s, err := spool.Open(spool.Options{
		Dir: filepath.Join(r.env.Dir, "node"), Node: "s0", Boot: "b1", MaxBytes: 16 << 30, SampleAfter: math.MaxInt,
	})
	if err != nil {
		return err
	}
	nodes, err := r.env.Simulate(ctx, c, 1, func(o *session.Options) { o.OnAck = s.Ack })
	if err != nil {
		return errors.Join(err, s.Close())
	}
	node := nodes[0]
	running, cancel := context.WithCancel(ctx)
	done := make(chan error, 2)
	go func() { done <- node.Session.Run(running) }()
	go func() { done <- s.Run(running, node.Session) }()
	err = r.deliver(ctx, c, s)
	cancel()
	return errors.Join(err, <-done, <-done, s.Close(), c.Stop(ctx))
}

func (r *run) deliver(ctx context.Context, c *localfleet.Members, s *spool.Spool) error {
	stored := func() uint64 { _, n, _, _ := totals(s); return n }
	s.Append(hit(0, time.Now().UTC()))
	if err := localfleet.Until(ctx, drainTimeout, 10*time.Millisecond, func(context.Context) error {
		return checkStored(stored(), 1)
	}); err != nil {
		return err
	}
	loading, stop := context.WithTimeout(ctx, r.measured())
	defer stop()
	start := time.Now()
	waitProfiles := r.env.TakeProfiles(ctx, Name, 2*r.measured(), c.All, nil)
	sent := feed(loading, s, maxUnstored) + 1
	majorityRate := float64(stored()) / time.Since(start).Seconds()
	// The slowest member determines the rate, so wait until all members have all events.
	if err := localfleet.Until(ctx, drainTimeout, 100*time.Millisecond, func(ctx context.Context) error {
		return checkLedgers(ctx, c, sent)
	}); err != nil {
		r.rep.Fail("events from a node to three members", "/s", err.Error())
		return nil
	}
	rate := float64(sent) / time.Since(start).Seconds()
	if err := waitProfiles(); err != nil {
		return err
	}
	r.rep.Add("events from a node to three members", rate, "/s", report.AtLeast(3_000),
		fmt.Sprintf("until every member has all %d in a balanced ledger; a majority acknowledged %.0f/s during the load",
			sent, majorityRate))
	return nil
}

func checkStored(n, want uint64) error {
	if n < want {
		return fleet.NewError(fleet.ErrUnavailable, "events", "%d of %d events are stored", n, want)
	}
	return nil
}

// checkLedgers returns nil if every member's ledger is balanced and has all events.
func checkLedgers(ctx context.Context, c *localfleet.Members, want uint64) error {
	for _, m := range c.All {
		cl, err := c.Client(m)
		if err != nil {
			return err
		}
		accounts, err := cl.ListEventLedgers(ctx, client.LedgerFilter{})
		if err != nil {
			return err
		}
		var n uint64
		for _, a := range accounts {
			n += a.Stored
			if !a.Balanced {
				return fleet.NewError(fleet.ErrUnavailable, "events", "ledger of member %s: tenant %s %s", m.ID,
					a.Tenant, a.Explanation)
			}
		}
		if err := checkStored(n, want); err != nil {
			return fmt.Errorf("member %s: %w", m.ID, err)
		}
	}
	return nil
}
