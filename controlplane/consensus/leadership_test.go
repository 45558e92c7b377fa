package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// bubble is a three-member cluster on fake time.
type bubble struct {
	nodes      []*consensus.Node
	fsms       []*listFSM
	transports []*raft.InmemTransport
}

// newBubble starts three members. The first bootstraps the cluster and adds the others.
func newBubble(t *testing.T) *bubble {
	t.Helper()
	return newBubbleWith(t, func(tr *raft.InmemTransport) consensus.LoopbackTransport { return tr })
}

// newBubbleWith is newBubble with each member's transport wrapped.
func newBubbleWith(t *testing.T, wrap func(*raft.InmemTransport) consensus.LoopbackTransport) *bubble {
	t.Helper()
	b := &bubble{}
	for i := range 3 {
		_, transport := raft.NewInmemTransport("")
		b.transports = append(b.transports, transport)
		b.fsms = append(b.fsms, &listFSM{})
		n, err := consensus.OpenInMemory(consensus.Options{
			Member: fleet.MemberID(fmt.Sprintf("m%d", i+1)), FSM: b.fsms[i], Telemetry: observability.Discard(),
		}, wrap(transport))
		if err != nil {
			t.Fatal(err)
		}
		b.nodes = append(b.nodes, n)
	}
	for i := range b.nodes {
		b.reconnect(i)
	}
	if err := b.nodes[0].Bootstrap(); err != nil {
		t.Fatal(err)
	}
	settle()
	for i := 1; i < 3; i++ {
		if err := b.nodes[0].AddVoter(t.Context(), fleet.MemberID(fmt.Sprintf("m%d", i+1)), b.nodes[i].Addr()); err != nil {
			t.Fatal(err)
		}
	}
	settle()
	return b
}

// settle advances fake time by ten seconds.
func settle() {
	time.Sleep(10 * time.Second)
	synctest.Wait()
}

func (b *bubble) close(t *testing.T) {
	t.Helper()
	for _, n := range b.nodes {
		if err := n.Crash(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	}
}

func (b *bubble) partition(i int) {
	b.transports[i].DisconnectAll()
	for j, other := range b.transports {
		if j != i {
			other.Disconnect(b.transports[i].LocalAddr())
		}
	}
}

func (b *bubble) reconnect(i int) {
	for j, other := range b.transports {
		if j != i {
			b.transports[i].Connect(other.LocalAddr(), other)
			other.Connect(b.transports[i].LocalAddr(), b.transports[i])
		}
	}
}

func (b *bubble) leaders() (out []int) {
	for i, n := range b.nodes {
		if n.IsLeader() {
			out = append(out, i)
		}
	}
	return out
}

// eventLog records the starts and stops of all leader loops in order.
type eventLog struct {
	mu    sync.Mutex
	lines []string
}

func (d *eventLog) write(format string, args ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lines = append(d.lines, fmt.Sprintf(format, args...))
}

// lead returns a leader loop that records its start and stop.
func (d *eventLog) lead(name string) func(context.Context) error {
	return func(ctx context.Context) error {
		d.write("%s leads", name)
		<-ctx.Done()
		d.write("%s stops: %v", name, context.Cause(ctx))
		return ctx.Err()
	}
}

func TestPartition_ElectsOneNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		ctx, cancel := context.WithCancel(t.Context())
		var d eventLog
		var loops sync.WaitGroup
		for i, n := range b.nodes {
			loops.Go(func() {
				if err := n.RunLeader(ctx, d.lead(fmt.Sprintf("m%d", i+1))); err != nil {
					t.Errorf("m%d: %v", i+1, err)
				}
			})
		}
		settle()
		if _, _, err := b.nodes[0].Apply(ctx, []byte("before")); err != nil {
			t.Fatal(err)
		}
		b.partition(0)
		time.Sleep(time.Hour)
		synctest.Wait()
		leaders := b.leaders()
		if len(leaders) != 1 || leaders[0] == 0 {
			t.Fatalf("leaders = %v, want one new leader", leaders)
		}
		next := b.nodes[leaders[0]]
		if _, err := b.nodes[0].ReadIndex(ctx); !errors.Is(err, fleet.ErrUnavailable) {
			t.Errorf("ReadIndex() on the partitioned member = %v, want ErrUnavailable", err)
		}
		if _, _, err := next.Apply(ctx, []byte("after")); err != nil {
			t.Fatal(err)
		}
		b.reconnect(0)
		settle()
		if got := b.leaders(); !cmp.Equal(got, leaders) {
			t.Errorf("leaders after the partition = %v, want %v", got, leaders)
		}
		if diff := cmp.Diff([]string{"before", "after"}, b.fsms[0].all()); diff != "" {
			t.Error(diff)
		}
		cancel()
		loops.Wait()
		want := []string{
			"m1 leads", "m1 stops: leadership lost",
			fmt.Sprintf("m%d leads", leaders[0]+1), fmt.Sprintf("m%d stops: context canceled", leaders[0]+1),
		}
		if diff := cmp.Diff(want, d.lines); diff != "" {
			t.Error(diff)
		}
		b.close(t)
	})
}

func TestPartition_LeaderStepsDownWithUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		b.partition(0)
		start := time.Now()
		_, _, err := b.nodes[0].Apply(t.Context(), []byte("lost"))
		if !errors.Is(err, fleet.ErrUnavailable) || !errors.Is(err, consensus.ErrOutcomeUnknown) {
			t.Errorf("Apply() on a partitioned leader = %v, want ErrUnavailable and ErrOutcomeUnknown", err)
		}
		if took := time.Since(start); took > time.Second {
			t.Errorf("leader stepped down after %v, want at most 1s", took)
		}
		mustContain(t, err, "majority of the members is unreachable")
		settle()
		b.reconnect(0)
		settle()
		for i, f := range b.fsms {
			if f.contains("lost")() {
				t.Errorf("m%d applied an uncommitted write", i+1)
			}
		}
		b.close(t)
	})
}

func TestApply_HonorsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		b.partition(0)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		start := time.Now()
		_, _, err := b.nodes[0].Apply(ctx, []byte("x"))
		if !errors.Is(err, fleet.ErrTimeout) || !errors.Is(err, consensus.ErrOutcomeUnknown) ||
			time.Since(start) != 10*time.Millisecond {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		if _, err := b.nodes[0].ReadIndex(ctx); !errors.Is(err, fleet.ErrTimeout) {
			t.Errorf("read: %v", err)
		}
		b.close(t)
	})
}

func TestRunLeader_RunsDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		ctx, cancel := context.WithCancel(t.Context())
		var mu sync.Mutex
		running, peak := map[int]int{}, 0
		var loops sync.WaitGroup
		for i, n := range b.nodes {
			loops.Go(func() {
				err := n.RunLeader(ctx, func(ctx context.Context) error {
					mu.Lock()
					running[i]++
					peak = max(peak, running[i])
					mu.Unlock()
					// A slow loop outlives its tenure, and the next run must wait for it.
					<-ctx.Done()
					time.Sleep(3 * time.Second)
					mu.Lock()
					running[i]--
					mu.Unlock()
					return nil
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		settle()
		for range 10 {
			leaders := b.leaders()
			if len(leaders) != 1 {
				t.Fatalf("leaders = %v, want exactly one", leaders)
			}
			if err := b.nodes[leaders[0]].TransferLeadership(ctx, ""); err != nil {
				t.Fatal(err)
			}
			time.Sleep(500 * time.Millisecond)
		}
		settle()
		mu.Lock()
		for i := range b.nodes {
			if want := b.nodes[i].IsLeader(); (running[i] == 1) != want || peak > 1 {
				t.Errorf("m%d: leader = %v, running loops = %d, max concurrent = %d", i+1, want, running[i], peak)
			}
		}
		mu.Unlock()
		cancel()
		loops.Wait()
		b.close(t)
	})
}

func TestRunLeader_ReturnValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		broken := errors.New("broken")
		err := b.nodes[0].RunLeader(t.Context(), func(context.Context) error { return broken })
		if !errors.Is(err, broken) {
			t.Errorf("RunLeader() = %v, want the loop's error", err)
		}
		runs := 0
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := b.nodes[0].RunLeader(ctx, func(context.Context) error { runs++; return nil }); err != nil || runs != 1 {
			t.Errorf("finished loop ran %d times, want 1 (error: %v)", runs, err)
		}
		done := make(chan error)
		go func() {
			done <- b.nodes[0].RunLeader(t.Context(), func(ctx context.Context) error { <-ctx.Done(); return nil })
		}()
		settle()
		b.close(t)
		if err := <-done; !errors.Is(err, fleet.ErrUnavailable) {
			t.Errorf("after Close: %v", err)
		}
	})
}

func TestPreVote_RejoiningMemberKeepsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		defer b.close(t)
		before := b.nodes[0].Stats()
		if !b.nodes[0].IsLeader() {
			t.Fatal("m1 is not the leader")
		}
		b.partition(2)
		time.Sleep(time.Hour)
		synctest.Wait()
		if partitioned := b.nodes[2].Stats(); partitioned.State != "candidate" || partitioned.Term != before.Term {
			t.Errorf("partitioned member is a %s in term %d, want a candidate in term %d", partitioned.State,
				partitioned.Term, before.Term)
		}
		// This write makes the partitioned member's log too stale to win a vote.
		if _, _, err := b.nodes[0].Apply(t.Context(), []byte("meanwhile")); err != nil {
			t.Fatal(err)
		}
		b.reconnect(2)
		settle()
		for i, n := range b.nodes {
			if s := n.Stats(); s.Term != before.Term || s.Leader != "m1" || !b.fsms[i].contains("meanwhile")() {
				t.Errorf("m%d: term = %d, want %d; leader = %q; commands = %v", i+1, s.Term, before.Term, s.Leader,
					b.fsms[i].all())
			}
		}
	})
}

// hangingTransport blocks TimeoutNow until the channel is closed.
type hangingTransport struct {
	*raft.InmemTransport
	unblock <-chan struct{}
}

// TimeoutNow implements raft.Transport.
func (h hangingTransport) TimeoutNow(
	raft.ServerID, raft.ServerAddress, *raft.TimeoutNowRequest, *raft.TimeoutNowResponse,
) error {
	<-h.unblock
	return errors.New("no response")
}

func TestRunLeader_FailsAfterStuckTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unblock, first := make(chan struct{}), true
		b := newBubbleWith(t, func(tr *raft.InmemTransport) consensus.LoopbackTransport {
			if first {
				first = false
				return hangingTransport{tr, unblock}
			}
			return tr
		})
		if err := b.nodes[0].TransferLeadership(t.Context(), "m2"); err == nil {
			t.Fatal("undelivered leadership transfer succeeded")
		}
		b.partition(0)
		settle()
		b.reconnect(0)
		settle()
		done := make(chan error, 1)
		go func() {
			done <- b.nodes[0].RunLeader(t.Context(), func(context.Context) error {
				t.Error("leader loop ran although the member cannot commit")
				return nil
			})
		}()
		if err := b.nodes[b.leaders()[0]].TransferLeadership(t.Context(), "m1"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		select {
		case err := <-done:
			mustContain(t, err, "member m1 is the leader", "restart the process")
			if errors.Is(err, fleet.ErrUnavailable) {
				t.Errorf("error must not be ErrUnavailable, which signals Close: %v", err)
			}
		default:
			t.Errorf("RunLeader did not return; leaders = %v", b.leaders())
		}
		close(unblock)
		settle()
		b.close(t)
		synctest.Wait()
	})
}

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
			if since := s.LastContact.Sub(cut); s.State == "leader" || s.LastContact.IsZero() || since < 0 ||
				since > time.Second {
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
