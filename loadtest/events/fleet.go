package events

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	members = 3
	// ahead is how many events the node may have that no majority holds.
	ahead = 20_000
	// settle is how long the members may take for what is left after a load.
	settle = time.Minute
)

// fleet measures the whole way: a node's spool, the bus, and the stores of all three members, on one machine.
func (r *run) fleet(ctx context.Context) error {
	c, err := r.env.StartMembers(ctx, "fleet", members)
	if err != nil {
		return err
	}
	s, err := spool.Open(spool.Options{Dir: filepath.Join(r.env.Dir, "node"), Node: "s0", Boot: "b1", MaxBytes: 16 << 30, Whole: math.MaxInt})
	if err != nil {
		return err
	}
	nodes, err := c.Simulate(ctx, 1, func(o *session.Options) { o.OnAck = s.Ack })
	if err != nil {
		return errors.Join(err, s.Close())
	}
	node := nodes[0]
	running, end := context.WithCancel(ctx)
	ended := make(chan error, 2)
	go func() { ended <- node.Session.Run(running) }()
	go func() { ended <- s.Run(running, node.Session) }()
	err = r.deliver(ctx, c, s)
	end()
	return errors.Join(err, <-ended, <-ended, s.Close(), c.Stop(ctx))
}

func (r *run) deliver(ctx context.Context, c *harness.Members, s *spool.Spool) error {
	stored := func() uint64 { _, n, _, _ := account(s); return n }
	s.Append(hit(0, time.Now().UTC()))
	if err := harness.Until(ctx, settle, 10*time.Millisecond, func(context.Context) error { return reached(stored(), 1) }); err != nil {
		return err
	}
	loading, stop := context.WithTimeout(ctx, r.measured())
	defer stop()
	began := time.Now()
	profiled := r.env.TakeProfiles(ctx, Name, 2*r.measured(), c.All, nil)
	sent := feed(loading, s, ahead) + 1
	inTime := float64(stored()) / time.Since(began).Seconds()
	// The slowest member sets the rate: it counts when all have all.
	if err := harness.Until(ctx, settle, 100*time.Millisecond, func(ctx context.Context) error { return all(ctx, c, sent) }); err != nil {
		r.rep.Fail("events from a node to three members", "/s", err.Error())
		return nil
	}
	rate := float64(sent) / time.Since(began).Seconds()
	if err := profiled(); err != nil {
		return err
	}
	r.rep.Add("events from a node to three members", rate, "/s", report.AtLeast(3_000),
		fmt.Sprintf("until every member has all %d in its ledger, which balances; %.0f/s were acknowledged by a majority meanwhile", sent, inTime))
	return nil
}

func reached(n, want uint64) error {
	if n < want {
		return fleet.NewError(fleet.ErrUnavailable, "events", "%d of %d events are stored", n, want)
	}
	return nil
}

// all is nil when each member's ledger has every event and balances.
func all(ctx context.Context, c *harness.Members, want uint64) error {
	for _, m := range c.All {
		cl, err := c.Client(m)
		if err != nil {
			return err
		}
		accounts, err := client.All[fleet.EventLedger](ctx, cl, "/v1/events/ledger", nil)
		if err != nil {
			return err
		}
		var n uint64
		for _, a := range accounts {
			n += a.Stored
			if !a.Balanced {
				return fleet.NewError(fleet.ErrUnavailable, "events", "the ledger of member %s: tenant %s %s", m.ID, a.Tenant, a.Explanation)
			}
		}
		if err := reached(n, want); err != nil {
			return fmt.Errorf("member %s: %w", m.ID, err)
		}
	}
	return nil
}
