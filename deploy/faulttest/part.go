package faulttest

import (
	"context"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// partition applies the step's network fault around the victim for the step's duration, then restores the links.
func (n *Network) partition(ctx context.Context, ids []fleet.MemberID, s Step, victim fleet.MemberID) {
	side := []fleet.MemberID{victim}
	if s.Fault == Split {
		for _, i := range s.Order {
			if id := ids[i]; id != victim && len(side) < (len(ids)-1)/2 {
				side = append(side, id)
			}
		}
	}
	set := func(out, in Link) {
		for _, a := range side {
			for _, b := range ids {
				if !slices.Contains(side, b) {
					n.Set(a, b, out)
					n.Set(b, a, in)
				}
			}
		}
	}
	open, stalled := n.base, Link{Stalled: true}
	if flaps, ok := map[Fault][2]Link{Flap: {stalled, stalled}, FlapInbound: {open, stalled}, FlapOutbound: {stalled, open}}[s.Fault]; ok {
		for remaining := s.For; remaining > 0 && ctx.Err() == nil; remaining -= 400 * time.Millisecond {
			set(flaps[0], flaps[1])
			_ = sleep(ctx, 300*time.Millisecond)
			set(open, open)
			_ = sleep(ctx, 100*time.Millisecond)
		}
		return
	}
	links := map[Fault][2]Link{
		Pause: {stalled, stalled}, Split: {stalled, stalled}, StallInbound: {open, stalled}, StallOutbound: {stalled, open},
		Isolate: {{Refused: true}, {Refused: true}}, SlowNet: {{Delay: s.By}, {Delay: s.By}},
	}[s.Fault]
	set(links[0], links[1])
	_ = sleep(ctx, s.For)
	set(open, open)
}
