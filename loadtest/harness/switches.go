package harness

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Switch is one worker of a release that a host started in place of the one that served, as the host's own log has it.
type Switch struct {
	Node    fleet.NodeID
	Release string
	// Told is when the host was told to switch, Done when it had kept the release or given it up; zero if it has done neither.
	Told, Done time.Time
}

var (
	logged = regexp.MustCompile(`^time=(\S+) level=\S+ msg=(?:"([^"]*)"|(\S+)) service=edgesupervisor (.*)`)
	// settled are the states of a host that ends a switch.
	settled = []fleet.SupervisorState{fleet.SupervisorCommitted, fleet.SupervisorReverted, fleet.SupervisorRejected, fleet.SupervisorStaged}
)

// Switches are all that the node did since it was first started, oldest first. Workers that are started again after a crash are none.
func (n *Node) Switches() ([]Switch, error) {
	b, err := os.ReadFile(n.log)
	if err != nil {
		return nil, fmt.Errorf("read what %s did: %w", n.ID, err)
	}
	return switches(n.ID, string(b))
}

func switches(id fleet.NodeID, log string) (out []Switch, err error) {
	var told Switch
	begun := 0 // the first of out that the present order brought about
	for line := range strings.Lines(log) {
		m := logged.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		at, err := time.Parse(time.RFC3339, m[1])
		if err != nil {
			return nil, fmt.Errorf("read what %s did: %w", id, err)
		}
		what, rest := m[2]+m[3], strings.Fields(m[4])
		has := func(field string) bool { return slices.Contains(rest, field) }
		switch {
		case what == "assignment" && has("step=switch"):
			told, begun = Switch{Node: id, Told: at}, len(out)
			for _, f := range rest {
				if v, ok := strings.CutPrefix(f, "release="); ok {
					told.Release = v
				}
			}
		case what == "worker started" && !told.Told.IsZero() && has("release="+told.Release):
			out = append(out, told)
		case what == "release is kept", what == "the release before comes back",
			what == "release" && slices.ContainsFunc(settled, func(s fleet.SupervisorState) bool { return has("state=" + string(s)) }):
			for i := begun; i < len(out); i++ {
				if out[i].Done.IsZero() {
					out[i].Done = at
				}
			}
			told = Switch{}
		}
	}
	return out, nil
}

// AtOnce is the largest number of nodes that were switching at one time.
func AtOnce(all []Switch) (most int) {
	for _, at := range all {
		nodes := map[fleet.NodeID]bool{}
		for _, s := range all {
			if !s.Told.After(at.Told) && (s.Done.IsZero() || s.Done.After(at.Told)) {
				nodes[s.Node] = true
			}
		}
		most = max(most, len(nodes))
	}
	return most
}
