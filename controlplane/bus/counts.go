package bus

import (
	"encoding/json"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/fleet"
)

// countsKept is for how long the counts of a node are added to those of others: some of its intervals.
const countsKept = 10 * time.Second

// counts adds up what nodes count for rate limits. Every member hears every node and answers; the first answer counts. It is
// an approximation: a member that has just started knows less, and nodes do not wait for it.
type counts struct {
	mu    sync.Mutex
	nodes map[fleet.NodeID]saidCounts
	total map[uint64]uint64
	swept time.Time
}

type saidCounts struct {
	at   time.Time
	list []fleet.RateCount
}

func newCounts() *counts {
	return &counts{nodes: map[fleet.NodeID]saidCounts{}, total: map[uint64]uint64{}}
}

// exchange takes the counts of one node and returns what the others have of the same keys.
func (c *counts) exchange(node fleet.NodeID, own []fleet.RateCount, now time.Time) []fleet.RateCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.swept) > countsKept/5 {
		c.swept = now
		for id, said := range c.nodes {
			if now.Sub(said.at) > countsKept {
				c.forget(id)
			}
		}
	}
	c.forget(node)
	others := []fleet.RateCount{}
	for _, k := range own {
		if n := c.total[k.Key]; n > 0 {
			others = append(others, fleet.RateCount{Key: k.Key, Count: uint32(min(n, 1<<31))})
		}
	}
	for _, k := range own {
		c.total[k.Key] += uint64(k.Count)
	}
	c.nodes[node] = saidCounts{now, own}
	return others
}

func (c *counts) forget(node fleet.NodeID) {
	for _, k := range c.nodes[node].list {
		if c.total[k.Key] -= uint64(k.Count); c.total[k.Key] == 0 {
			delete(c.total, k.Key)
		}
	}
	delete(c.nodes, node)
}

func (c *counts) answer(m *nats.Msg) {
	node := fleet.NodeID(strings.TrimPrefix(m.Subject, "cnt."))
	var own []fleet.RateCount
	if !answerable(m, node.InboxPrefix()+".") || len(m.Data) > maxMessage || fleet.DecodeStrict(m.Data, &own) != nil || len(own) > fleet.MaxRateCounts {
		return
	}
	if data, err := json.Marshal(c.exchange(node, own, time.Now())); err == nil {
		_ = m.Respond(data)
	}
}
