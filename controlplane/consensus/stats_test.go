package consensus_test

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestStats_LastContactOfPartitionedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		defer b.close(t)
		if s := b.nodes[0].Stats(); s.State != "leader" || !s.LastContact.IsZero() {
			t.Fatalf("before: %+v", s)
		}
		b.partition(0)
		cut := time.Now()
		settle()
		for range 3 { // failed elections must not advance LastContact
			settle()
			s := b.nodes[0].Stats()
			if since := s.LastContact.Sub(cut); s.State == "leader" || s.LastContact.IsZero() || since < 0 || since > time.Second {
				t.Errorf("%s after the partition: %+v", time.Since(cut), s)
			}
		}
		b.reconnect(0)
		settle()
		if s := b.nodes[0].Stats(); time.Since(s.LastContact) > time.Second {
			t.Errorf("last contact after reconnecting was %s ago, want at most 1s", time.Since(s.LastContact))
		}
	})
}
