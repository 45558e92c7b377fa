package consensus_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
)

// verified returns the number of log ranges that the member verified with the given result.
func (m *member) verified(t *testing.T, result string) int {
	t.Helper()
	n := 0
	for line := range strings.Lines(exposition(t, m.tel)) {
		if strings.HasPrefix(line, "edgefleet_raft_log_ranges_verified_total{") && strings.Contains(line,
			`result="`+result+`"`) {
			if _, err := fmt.Sscan(line[strings.LastIndex(line, "}")+1:], &n); err != nil {
				t.Fatalf("%q: %v", line, err)
			}
		}
	}
	return n
}

func TestVerify_AcrossLeaderChanges(t *testing.T) {
	ms := cluster(t, 3, func(o *consensus.Options) { o.VerifyEvery = 16 })
	lead := ms[0]
	for round := range 3 {
		for i := range 40 {
			apply(t, lead, fmt.Sprintf("command-%d-%d;", round, i))
		}
		// Verification must continue under a new leader.
		next := ms[(round+1)%3]
		if err := lead.TransferLeadership(t.Context(), next.options.Member); err != nil {
			t.Fatal(err)
		}
		eventually(t, "leadership is transferred", next.IsLeader)
		lead = next
	}
	apply(t, lead, "last")
	for _, m := range ms {
		eventually(t, "ranges are verified", func() bool { return m.verified(t, "ok") >= 3 })
		if n := m.verified(t, "mismatch"); n != 0 {
			t.Errorf("%s: %d ranges differ", m.options.Member, n)
		}
		if reason := m.tel.Health.Ready()["raft_log"]; reason != "" {
			t.Errorf("%s: %s", m.options.Member, reason)
		}
	}
}

// corruptingStore alters one entry on read, above the entry checksum layer.
type corruptingStore struct {
	raft.LogStore
	on *atomic.Bool
}

func (l corruptingStore) GetLog(index uint64, out *raft.Log) error {
	err := l.LogStore.GetLog(index, out)
	if err == nil && l.on.Load() && string(out.Data) == "command-7;" {
		out.Data = []byte("command-8;")
	}
	return err
}

func (l corruptingStore) IsMonotonic() bool { return true }

func TestVerify_DetectsAlteredEntry(t *testing.T) {
	var on atomic.Bool
	on.Store(true)
	ms := cluster(t, 3, func(o *consensus.Options) {
		o.VerifyEvery = 16
		if o.Member == "m2" {
			*o = consensus.WithLogStore(*o, func(s raft.LogStore) raft.LogStore { return corruptingStore{s, &on} })
		}
	})
	for i := range 40 {
		apply(t, ms[0], fmt.Sprintf("command-%d;", i))
	}
	eventually(t, "m2 detects the mismatch", func() bool { return ms[1].verified(t, "mismatch") == 1 })
	eventually(t, "m2 reports recovery instructions", func() bool {
		reason := ms[1].tel.Health.Ready()["raft_log"]
		return strings.Contains(reason, "storage corruption") && strings.Contains(reason, "fleetctl cluster remove")
	})
	for _, m := range []*member{ms[0], ms[2]} {
		eventually(t, "the other members verify their logs", func() bool { return m.verified(t, "ok") >= 2 })
		if n := m.verified(t, "mismatch"); n != 0 {
			t.Errorf("%s: %d ranges differ", m.options.Member, n)
		}
	}
}
