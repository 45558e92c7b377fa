package session

import (
	"context"
	"encoding/json"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// countInterval is how often nodes exchange rate limit counts.
const countInterval = 2 * time.Second

// exchangeCounts periodically sends the node's busiest rate limit keys to a member and applies the other nodes' counts.
// Without a response, the node uses only its local counts.
func (s *Session) exchangeCounts(ctx context.Context) {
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
		s.options.Weigh(own, s.fetchRemoteCounts(ctx, own))
	}
}

func (s *Session) fetchRemoteCounts(ctx context.Context, own []fleet.RateCount) []fleet.RateCount {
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
