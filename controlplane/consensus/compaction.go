package consensus

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// compactionRetry is the delay after a failed snapshot, for example on a full disk.
const compactionRetry = 10 * time.Second

// logGrowth counts the bytes and entries applied since the last snapshot. Raft only checks the entry count
// periodically, so a few thousand large entries could fill the disk first.
type logGrowth struct {
	limit int64
	// exceeded is signaled when the limit is reached.
	exceeded chan struct{}

	mu      sync.Mutex
	bytes   int64
	entries uint64
}

func newLogGrowth(limit int64) *logGrowth {
	return &logGrowth{limit: limit, exceeded: make(chan struct{}, 1)}
}

// add counts applied entries.
func (g *logGrowth) add(logs []*raft.Log) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range logs {
		g.bytes += int64(len(l.Data))
	}
	g.entries += uint64(len(logs))
	if g.bytes < g.limit {
		return
	}
	select {
	case g.exceeded <- struct{}{}:
	default: // already signaled
	}
}

// reset clears the counters when a snapshot is taken or restored.
func (g *logGrowth) reset() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.bytes, g.entries = 0, 0
}

// entriesAtLimit returns the number of counted entries if the limit was reached, and 0 otherwise.
func (g *logGrowth) entriesAtLimit() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.bytes < g.limit {
		return 0
	}
	return g.entries
}

// runCompaction takes a snapshot whenever the log grows by the byte limit, until Close. It retains at most as many
// trailing entries as it took to reach the limit. A snapshot is throttled, unless the log grows by the limit again
// while the snapshot is being written.
//
// The log therefore stays below three times the limit, apart from the entries that arrive during an unthrottled
// snapshot and up to TrailingLogs small entries.
func (n *Node) runCompaction(trailing uint64) {
	for {
		select {
		case <-n.fsm.growth.exceeded:
		case <-n.closing:
			return
		}
		for entries := n.fsm.growth.entriesAtLimit(); entries > 0; {
			err := n.compact(min(trailing, entries), trailing)
			if err == nil {
				break
			}
			if errors.Is(err, raft.ErrRaftShutdown) {
				return
			}
			select {
			case <-n.closing:
				return // shutdown aborted the snapshot
			default:
			}
			n.log.WarnContext(context.Background(), "failed to compact the log, retrying", "member", n.member, "err", err)
			select {
			case <-time.After(compactionRetry):
			case <-n.closing:
				return
			}
		}
	}
}

// compact takes a snapshot that retains the given number of trailing entries, then restores the configured number.
func (n *Node) compact(trailing, configured uint64) error {
	if err := n.setTrailingLogs(trailing); err != nil {
		return err
	}
	return errors.Join(n.Snapshot(), n.setTrailingLogs(configured))
}

func (n *Node) setTrailingLogs(trailing uint64) error {
	c := n.raft.ReloadableConfig()
	c.TrailingLogs = trailing
	return n.raft.ReloadConfig(c)
}
