package consensus

import (
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Stats is a point-in-time view of a member's Raft state.
type Stats struct {
	// State is leader, follower, candidate or shutdown.
	State string
	Term  uint64
	// LastIndex is the last local log entry, Commit the last entry known to be committed, and Applied the last entry
	// queued for the state machine.
	LastIndex, Commit, Applied uint64
	// LastTerm is the term of the last log entry.
	LastTerm uint64
	// FSMPending is the number of batches queued for the state machine.
	FSMPending uint64
	// Leader is the current leader, or empty during an election.
	Leader fleet.MemberID
	// LastContact is the time of the last contact with a leader. It is zero on the leader and before the first contact.
	LastContact time.Time
}

// Stats returns the member's Raft state. It does not block for long and may be called after Close.
func (n *Node) Stats() Stats {
	s := Stats{
		Term: n.raft.CurrentTerm(), LastIndex: n.raft.LastIndex(), Commit: n.raft.CommitIndex(),
		Applied: n.raft.AppliedIndex(),
	}
	state := n.raft.State()
	s.State = stateNames[state]
	s.Leader, _, _ = n.Leader()
	if state != raft.Leader {
		s.LastContact = n.raft.LastContact()
	}
	// These values are only available as strings. A missing or malformed value is read as 0.
	raw := n.raft.Stats()
	s.FSMPending, _ = strconv.ParseUint(raw["fsm_pending"], 10, 64)
	s.LastTerm = lastTerm(raw)
	return s
}

var stateNames = map[raft.RaftState]string{
	raft.Follower: "follower", raft.Candidate: "candidate", raft.Leader: "leader", raft.Shutdown: "shutdown",
}

// registerMetrics registers the member's gauges. Gauges cannot be unregistered, so use one Telemetry per Node.
func (n *Node) registerMetrics(tel *observability.Telemetry) {
	gauge := func(name string, read func() float64) {
		tel.Gauge(name, func() []observability.Sample { return []observability.Sample{{Value: read()}} })
	}
	gauge("edgefleet_raft_is_leader", func() float64 {
		if n.IsLeader() {
			return 1
		}
		return 0
	})
	gauge("edgefleet_raft_term", func() float64 { return float64(n.raft.CurrentTerm()) })
	gauge("edgefleet_raft_last_index", func() float64 { return float64(n.raft.LastIndex()) })
	gauge("edgefleet_raft_applied_index", func() float64 { return float64(n.raft.AppliedIndex()) })
	gauge("edgefleet_raft_peers", func() float64 { return float64(len(n.configuration().Servers)) })
}

// applySeconds returns a function that records the time taken to apply a command.
func applySeconds(tel *observability.Telemetry) func(time.Duration) {
	h := tel.Histogram("edgefleet_raft_apply_seconds")
	return func(d time.Duration) { h.Record(context.Background(), d.Seconds()) }
}

// rejectionCounter returns a function that counts a rejected connection to the Raft port.
func rejectionCounter(tel *observability.Telemetry) func() {
	c := tel.Counter("edgefleet_raft_rejected_connections_total")
	return func() { c.Add(context.Background(), 1) }
}
