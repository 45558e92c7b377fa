package bench

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// Switch records a node replacing its worker with that of another release, according to the supervisor's log.
type Switch struct {
	Node    fleet.NodeID
	Release string
	// Assigned is when the node received the switch assignment. Done is when it committed or reverted the release, or
	// zero if it has done neither.
	Assigned, Done time.Time
}

var (
	logLine = regexp.MustCompile(`^time=(\S+) level=\S+ msg=(?:"([^"]*)"|(\S+)) service=edgesupervisor (.*)`)
	// settled lists the supervisor states that end a switch.
	settled = []fleet.SupervisorState{
		fleet.SupervisorCommitted, fleet.SupervisorReverted, fleet.SupervisorRejected, fleet.SupervisorStaged,
	}
)

// Switches returns all switches since the node first started, oldest first. Restarts after a crash are not switches.
func Switches(n *localfleet.Node) ([]Switch, error) {
	b, err := os.ReadFile(n.LogFile)
	if err != nil {
		return nil, fmt.Errorf("read log of %s: %w", n.ID, err)
	}
	return parseSwitches(n.ID, string(b))
}

func parseSwitches(id fleet.NodeID, log string) (out []Switch, err error) {
	var pending Switch
	first := 0 // index in out of the first switch of the current assignment
	for line := range strings.Lines(log) {
		m := logLine.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		at, err := time.Parse(time.RFC3339, m[1])
		if err != nil {
			return nil, fmt.Errorf("parse log of %s: %w", id, err)
		}
		msg, attrs := m[2]+m[3], strings.Fields(m[4])
		has := func(field string) bool { return slices.Contains(attrs, field) }
		switch {
		case msg == "received assignment" && has("step=switch"):
			pending, first = Switch{Node: id, Assigned: at}, len(out)
			for _, f := range attrs {
				if v, ok := strings.CutPrefix(f, "release="); ok {
					pending.Release = v
				}
			}
		case msg == "worker started" && !pending.Assigned.IsZero() && has("release="+pending.Release):
			out = append(out, pending)
		case msg == "release committed", msg == "rolling back to the previous release",
			msg == "release state changed" && slices.ContainsFunc(settled, func(s fleet.SupervisorState) bool {
				return has("state=" + string(s))
			}):
			for i := first; i < len(out); i++ {
				if out[i].Done.IsZero() {
					out[i].Done = at
				}
			}
			pending = Switch{}
		}
	}
	return out, nil
}

// MaxConcurrent returns the maximum number of nodes that were switching at the same time.
func MaxConcurrent(all []Switch) (peak int) {
	for _, at := range all {
		nodes := map[fleet.NodeID]bool{}
		for _, s := range all {
			if !s.Assigned.After(at.Assigned) && (s.Done.IsZero() || s.Done.After(at.Assigned)) {
				nodes[s.Node] = true
			}
		}
		peak = max(peak, len(nodes))
	}
	return peak
}
