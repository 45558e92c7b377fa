package faulttest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Faults that apply only to real processes.
const (
	// Freeze sends SIGSTOP to the victim, followed by SIGCONT.
	Freeze Fault = "freeze"
	// WipeNATS kills the victim, deletes its JetStream data and restarts it.
	WipeNATS Fault = "JetStream data loss"
	// FullDisk fills the victim's disk, then frees the space and restarts it.
	FullDisk Fault = "full disk"
)

// Twelve consecutive seeds cover all firstFaults. Most plans add one of secondFaults, and the pairing changes every
// twelve seeds. restartOrders lists the permutations of three members.
var (
	firstFaults = []Fault{
		KillDuringRestore, CrashAll, Freeze, Replace, WipeNATS, KillDuringSnapshot, FullDisk, CrashAll,
		KillDuringRenewal, Replace, FlapOutbound, FlapInbound,
	}
	secondFaults  = []Fault{Freeze, StallOutbound, Split, Crash, Flap, SlowNet, Isolate}
	restartOrders = [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}}
)

// NewProcessPlan returns the plan for a seed and three real processes. The faults rotate with the seed, so twelve
// consecutive seeds cover all of them. Timing, victim and duration are random.
func NewProcessPlan(seed uint64) Plan {
	rng := rand.New(rand.NewPCG(seed, 4))
	p := Plan{Seed: seed, Size: 3, Clients: 4, Length: 3500 * time.Millisecond}
	for _, faults := range [][]Fault{firstFaults, secondFaults} {
		s := Step{
			Fault: faults[seed%uint64(len(faults))], After: time.Duration(100+rng.IntN(300)) * time.Millisecond,
			For: time.Duration(400+rng.IntN(1200)) * time.Millisecond, Leader: rng.IntN(3) > 0, Victim: rng.IntN(p.Size),
			Order: restartOrders[rng.IntN(len(restartOrders))],
		}
		switch s.Fault { //nolint:exhaustive // the other faults need no parameters
		case CrashAll: // three of the six restart orders; seed+6 uses the other three
			p.Length = 7 * time.Second
			for n := range uint64(3) {
				s.After, s.For, s.Order = 1300*time.Millisecond, 600*time.Millisecond, restartOrders[3*(seed/6%2)+n]
				p.Process = append(p.Process, s)
			}
			return p
		case Replace:
			s.Under, p.Length = concurrentFaults[rng.IntN(len(concurrentFaults))], 5*time.Second
		case KillDuringRenewal:
			s.At = renewalFailpoints[rng.IntN(len(renewalFailpoints))]
		case SlowNet:
			s.By = time.Duration(5+rng.IntN(150)) * time.Millisecond
		}
		p.Process = append(p.Process, s)
	}
	return p
}

// RunOn executes the plan against real processes under a concurrent client workload. It returns the clients' history
// and each member's final state as read from its data directory.
func (p Plan) RunOn(ctx context.Context, c *Processes) (*History, []MemberState, error) {
	h, shared := &History{}, &sharedToken{}
	nodeKeys, err := newEnrollKeys()
	if err != nil {
		return h, nil, err
	}
	steps := p.Process
	if steps[0].Fault == KillDuringRestore {
		if err := c.killDuringRestore(ctx, steps[0]); err != nil {
			return h, nil, fmt.Errorf("%s: %w", KillDuringRestore, err)
		}
		steps = steps[1:]
	}
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { defer cancel(); h.waitForOutcomes(work, p.Length) })
	for i := range p.Clients {
		w := &worker{
			target: target{c, c.ids, c.operator, c.Ledger, fmt.Sprintf("s%d-", p.Seed)}, history: h, number: i,
			seen: map[string]fleet.Tenant{}, nodeKeys: nodeKeys, token: shared, seed: p.Seed,
			rng: rand.New(rand.NewPCG(p.Seed, uint64(100+i))),
		}
		wg.Go(func() { w.run(work) })
	}
	var stepErr error
	wg.Go(func() { stepErr = c.runSteps(work, steps) })
	wg.Wait()
	c.Net.Heal()
	if stepErr != nil {
		return h, nil, stepErr
	}
	states, err := c.quiesce(ctx)
	return h, states, err
}

// MinKnownOutcomes is the minimum number of operations with a known outcome for a history to be meaningful.
const MinKnownOutcomes = 5

// waitForOutcomes waits for length, then for up to one more minute until the history has MinKnownOutcomes.
func (h *History) waitForOutcomes(ctx context.Context, length time.Duration) {
	const interval = 100 * time.Millisecond
	_ = sleep(ctx, length) // returns early if ctx is done
	for range time.Minute / interval {
		if known, _ := h.Counts(); known >= MinKnownOutcomes || sleep(ctx, interval) != nil {
			return
		}
	}
}

// runSteps injects the faults in sequence. A fault that has started is reverted even if ctx is done.
func (p *Processes) runSteps(ctx context.Context, steps []Step) error {
	for _, s := range steps {
		if sleep(ctx, s.After) != nil {
			return nil
		}
		victim := p.members[p.ids[s.Victim]]
		if s.Leader {
			victim = p.leader(ctx, victim)
		}
		p.logf("%s: %s", victim.id, s)
		if err := p.inject(ctx, s, victim); err != nil {
			return fmt.Errorf("%s of %s: %w", s.Fault, victim.id, err)
		}
		p.logf("%s: end of %s", victim.id, s.Fault)
		// these two can miss the kill point, so they record success themselves
		if s.Fault != KillDuringRenewal && s.Fault != KillDuringSnapshot {
			p.recordInjected(s.Fault)
		}
	}
	return nil
}

func (p *Processes) recordInjected(f Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.injected[f]++
}

// MissedFaults returns the firstFaults that were never injected successfully.
func (p *Processes) MissedFaults() (out []Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range firstFaults {
		if p.injected[f] == 0 && !slices.Contains(out, f) {
			out = append(out, f)
		}
	}
	return out
}

// leader returns the leader according to any reachable member, or fallback if none reports one.
func (p *Processes) leader(ctx context.Context, fallback *realMember) *realMember {
	for _, id := range p.ids {
		if s, err := p.status(ctx, id); err == nil && s.Leader != "" {
			return p.members[s.Leader]
		}
	}
	return fallback
}

func (p *Processes) inject(ctx context.Context, s Step, m *realMember) error {
	detached := context.WithoutCancel(ctx)
	wait := func() { _ = sleep(ctx, s.For) }
	switch s.Fault { //nolint:exhaustive // network faults are handled by the default case
	case Crash:
		p.down(m)
		wait()
	case Freeze:
		p.signal(m, syscall.SIGSTOP)
		wait()
		p.signal(m, syscall.SIGCONT)
	case WipeNATS:
		p.down(m)
		if err := os.RemoveAll(filepath.Join(m.data, "nats")); err != nil {
			return err
		}
		wait()
	case CrashAll:
		for _, id := range p.ids {
			p.down(p.members[id])
		}
		for _, i := range s.Order {
			if err := p.up(detached, p.members[p.ids[i]]); err != nil {
				return err
			}
			_ = sleep(ctx, s.For/6)
		}
	case FullDisk:
		return p.fillDisk(ctx, s, m)
	case Replace:
		return p.replace(ctx, s, m)
	case KillDuringRenewal:
		return p.killDuringRenewal(ctx, s, m)
	case KillDuringSnapshot:
		return p.killDuringSnapshot(ctx, m)
	default:
		p.Net.partition(ctx, p.ids, s, m.id)
	}
	return p.up(detached, m)
}

// fillDisk fills the member's disk for the step's duration, then recovers as the runbook describes.
func (p *Processes) fillDisk(ctx context.Context, s Step, m *realMember) error {
	if !p.SmallDisks {
		p.logf("%s: skipping full disk: mounting a tmpfs requires root", m.id)
		return nil
	}
	ballast := filepath.Join(m.data, "ballast")
	f, err := os.OpenFile(ballast, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	for chunk := make([]byte, 1<<20); len(chunk) > 0; {
		if _, err = f.Write(chunk); err != nil {
			chunk = chunk[:len(chunk)/2] // halve the chunk until no byte is free
		}
	}
	if err := f.Close(); err != nil {
		return err
	}
	if !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	_ = sleep(ctx, s.For)
	if s.Victim%2 == 0 { // also restart with a full disk, which may fail until space is freed
		p.down(m)
		if err := p.up(context.WithoutCancel(ctx), m); err != nil {
			return err
		}
		_ = sleep(ctx, s.For)
	}
	if err := os.Remove(ballast); err != nil {
		return err
	}
	p.down(m)
	return p.up(context.WithoutCancel(ctx), m)
}

// quiesce starts any stopped member and waits for all states to converge. It then kills all members at once, reads
// their states from disk and restarts them.
func (p *Processes) quiesce(ctx context.Context) ([]MemberState, error) {
	for _, id := range p.ids {
		if err := p.up(ctx, p.members[id]); err != nil {
			return nil, err
		}
	}
	var last string
	stable := 0
	if err := p.await(ctx, "all members to converge", func(ctx context.Context) error {
		state, err := p.commonState(ctx)
		if err != nil || state != last {
			stable, last = 0, state
			return errors.Join(err, fmt.Errorf("%w: state changed to %s", fleet.ErrUnavailable, state))
		}
		if stable++; stable < 4 {
			return fmt.Errorf("%w: state is not stable yet", fleet.ErrUnavailable)
		}
		return nil
	}); err != nil {
		return nil, err
	}
	var wg sync.WaitGroup
	for _, id := range p.ids {
		wg.Go(func() { p.down(p.members[id]) })
	}
	wg.Wait()
	var out []MemberState
	for _, id := range p.ids {
		s, err := OpenSolo(id, filepath.Join(p.members[id].data, "raft"), p.Ledger)
		if err != nil {
			return nil, fmt.Errorf("open data directory of %s: %w", id, err)
		}
		out = append(out, s.State())
		if err := s.Close(ctx); err != nil {
			return nil, err
		}
	}
	for _, id := range p.ids {
		if err := p.up(ctx, p.members[id]); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// commonState returns the index and hash that all members share. It fails if they differ, if a member is not a voter,
// or if there is no leader.
func (p *Processes) commonState(ctx context.Context) (string, error) {
	var state string
	for i, id := range p.ids {
		s, err := p.status(ctx, id)
		if err != nil {
			return "", err
		}
		voters := 0
		for _, m := range s.Members {
			if m.Suffrage == "voter" {
				voters++
			}
		}
		got := fmt.Sprintf("index %d, hash %s", s.Applied, s.StateHash)
		switch {
		case s.Leader == "" || voters != len(p.ids):
			return "", fmt.Errorf("%w: %s reports %d voters, leader %q", fleet.ErrUnavailable, id, voters, s.Leader)
		case i > 0 && got != state:
			return "", fmt.Errorf("%w: %s is at %s, %s at %s", fleet.ErrUnavailable, p.ids[0], state, id, got)
		}
		state = got
	}
	return state, nil
}
