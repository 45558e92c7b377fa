package session

import (
	"context"
	"encoding/json"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// countInterval is how often nodes compare what they count for rate limits.
const countInterval = 2 * time.Second

// compare tells the members the busiest keys of the node's rate limits, and takes what the other nodes count of them. Without an
// answer, the node goes by its own count.
func (s *Session) compare(ctx context.Context) {
	if s.options.Busiest == nil || s.options.Weigh == nil {
		return
	}
	tick := time.NewTicker(countInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		own := s.options.Busiest()
		if len(own) == 0 {
			continue
		}
		s.options.Weigh(own, s.othersCount(ctx, own))
	}
}

func (s *Session) othersCount(ctx context.Context, own []fleet.RateCount) []fleet.RateCount {
	ctx, cancel := context.WithTimeout(ctx, countInterval/2)
	defer cancel()
	body, err := json.Marshal(own)
	if err != nil {
		return nil
	}
	reply, err := s.bus.Request(ctx, s.options.Node.CountSubject(), body)
	var others []fleet.RateCount
	if err != nil || len(reply.Data) > 64<<10 || json.Unmarshal(reply.Data, &others) != nil {
		return nil
	}
	return others
}
