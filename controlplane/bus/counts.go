package bus

import (
	"encoding/json"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/fleet"
)

// countsTTL is how long a node's counts remain in the totals. It spans several reporting intervals.
const countsTTL = 10 * time.Second

// counts aggregates the rate limit counters of all nodes. Every member receives every update and responds, and the node
// uses the first response. The totals are approximate, because a newly started member has incomplete data.
type counts struct {
	mu    sync.Mutex
	nodes map[fleet.NodeID]nodeCounts
	total map[uint64]uint64
	swept time.Time
}

type nodeCounts struct {
	at   time.Time
	list []fleet.RateCount
}

func newCounts() *counts {
	return &counts{nodes: map[fleet.NodeID]nodeCounts{}, total: map[uint64]uint64{}}
}

// exchange stores a node's counts and returns the other nodes' totals for the same keys.
func (c *counts) exchange(node fleet.NodeID, reported []fleet.RateCount, now time.Time) []fleet.RateCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.swept) > countsTTL/5 {
		c.swept = now
		for id, entry := range c.nodes {
			if now.Sub(entry.at) > countsTTL {
				c.remove(id)
			}
		}
	}
	c.remove(node)
	others := []fleet.RateCount{}
	for _, k := range reported {
		if n := c.total[k.Key]; n > 0 {
			others = append(others, fleet.RateCount{Key: k.Key, Count: uint32(min(n, 1<<31))})
		}
	}
	for _, k := range reported {
		c.total[k.Key] += uint64(k.Count)
	}
	c.nodes[node] = nodeCounts{now, reported}
	return others
}

func (c *counts) remove(node fleet.NodeID) {
	for _, k := range c.nodes[node].list {
		if c.total[k.Key] -= uint64(k.Count); c.total[k.Key] == 0 {
			delete(c.total, k.Key)
		}
	}
	delete(c.nodes, node)
}

func (c *counts) handle(m *nats.Msg) {
	node := fleet.NodeID(strings.TrimPrefix(m.Subject, "cnt."))
	var reported []fleet.RateCount
	if !hasSafeReply(m, node.InboxPrefix()+".") || len(m.Data) > maxMessage ||
		fleet.DecodeStrict(m.Data, &reported) != nil || len(reported) > fleet.MaxRateCounts {
		return
	}
	if data, err := json.Marshal(c.exchange(node, reported, time.Now())); err == nil {
		_ = m.Respond(data)
	}
}
