package faulttest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Fault is a kind of fault.
type Fault string

// Faults of the in-process cluster. Each has a duration and a victim, which is the leader in half of the steps.
const (
	// Crash kills the victim and restarts it afterwards.
	Crash Fault = "crash"
	// CrashAt kills the victim at a failpoint.
	CrashAt Fault = "crash at"
	// Stop shuts the victim down gracefully and restarts it afterwards.
	Stop Fault = "graceful stop"
	// CrashAll kills all members and restarts them in random order.
	CrashAll Fault = "crash all"
	// Pause stalls all traffic to and from the victim.
	Pause Fault = "pause"
	// Isolate refuses all traffic to and from the victim.
	Isolate Fault = "isolate"
	// Split partitions the largest possible minority, including the victim, from the rest.
	Split Fault = "split"
	// StallInbound stalls only traffic to the victim, and StallOutbound only traffic from it.
	StallInbound  Fault = "inbound stall"
	StallOutbound Fault = "outbound stall"
	// Flap partitions and reconnects the victim several times per second.
	Flap Fault = "flap"
	// FlapInbound and FlapOutbound flap in one direction only.
	FlapInbound  Fault = "inbound flap"
	FlapOutbound Fault = "outbound flap"
	// SlowNet delays all traffic to and from the victim.
	SlowNet Fault = "slow network"
	// SlowDisk delays each of the victim's appends.
	SlowDisk Fault = "slow disk"
	// DiskError fails an append without storing it. DiskErrorAfterWrite fails an append but stores it. The victim is
	// restarted afterwards.
	DiskError           Fault = "disk error"
	DiskErrorAfterWrite Fault = "disk error after write"
	// Clock shifts the victim's clock by up to five hours in either direction.
	Clock Fault = "clock jump"
	// Resize removes the victim from the Raft configuration and adds it back.
	Resize Fault = "remove and re-add"
	// Snap makes the victim take a snapshot.
	Snap Fault = "snapshot"
)

// One sequence of processFaults and one of sideFaults run concurrently.
var (
	processFaults = []Fault{
		Crash, CrashAt, CrashAt, Stop, CrashAll, Pause, Isolate, Split, StallInbound, StallOutbound, Flap, FlapInbound,
		FlapOutbound, SlowNet,
	}
	sideFaults = []Fault{SlowDisk, DiskError, DiskErrorAfterWrite, Clock, Snap, Resize}
)

// amounts holds the minimum and maximum of Step.By for each fault that uses it.
var amounts = map[Fault][2]time.Duration{
	Clock: {-5 * time.Hour, 5 * time.Hour}, SlowDisk: {5 * time.Millisecond, 400 * time.Millisecond},
	SlowNet: {5 * time.Millisecond, 200 * time.Millisecond},
}

// Step is one fault of a plan.
type Step struct {
	Fault Fault
	// After is the delay before the fault, and For its duration.
	After, For time.Duration
	// Leader selects the current leader as the victim. Otherwise Victim is the victim's index.
	Leader bool
	Victim int
	// At is the failpoint for CrashAt or the identity file for KillDuringRenewal. By is the clock offset or the added
	// latency. Under is the concurrent fault for Replace.
	At    Failpoint
	By    time.Duration
	Under Fault
	// Order is a permutation of the member indexes. It is the restart order for CrashAll, and selects the other members
	// that Split and Replace affect.
	Order []int
}

func (s Step) String() string {
	victim := fmt.Sprintf("member %d", s.Victim+1)
	if s.Leader {
		victim = "the leader"
	}
	out := fmt.Sprintf("after %s: %s of %s for %s", s.After, s.Fault, victim, s.For)
	if s.Fault == CrashAt {
		out += " " + string(s.At)
	}
	if s.By != 0 {
		out += fmt.Sprintf(" by %s", s.By)
	}
	if s.Fault == CrashAll {
		out += fmt.Sprintf(", started in order %v", s.Order)
	}
	return out
}

// Plan is the fault schedule and workload derived from a seed.
type Plan struct {
	Seed    uint64
	Size    int
	Clients int
	Length  time.Duration
	// Process holds process and network faults, and Side holds disk, clock, snapshot and membership faults. The two
	// sequences run concurrently.
	Process, Side []Step
}

// NewPlan returns the plan for a seed.
func NewPlan(seed uint64) Plan {
	rng := rand.New(rand.NewPCG(seed, 1))
	p := Plan{Seed: seed, Size: 3, Clients: 5, Length: 12 * time.Second}
	if rng.IntN(4) == 0 {
		p.Size = 5
	}
	p.Process = randomSteps(rng, p, processFaults)
	p.Side = randomSteps(rng, p, sideFaults)
	return p
}

func randomSteps(rng *rand.Rand, p Plan, faults []Fault) (out []Step) {
	between := func(lo, hi time.Duration) time.Duration {
		return (lo + time.Duration(rng.Int64N(int64(hi-lo)))).Truncate(time.Millisecond)
	}
	for at := time.Duration(0); ; {
		s := Step{
			Fault: faults[rng.IntN(len(faults))], After: between(100*time.Millisecond, 1500*time.Millisecond),
			For:    between(200*time.Millisecond, 3*time.Second),
			Leader: rng.IntN(2) == 0, Victim: rng.IntN(p.Size), At: Failpoints[rng.IntN(len(Failpoints))],
			Order: rng.Perm(p.Size),
		}
		if by, ok := amounts[s.Fault]; ok {
			s.By = between(by[0], by[1])
		}
		if at += s.After + s.For; at > p.Length {
			return out
		}
		out = append(out, s)
	}
}

// runSteps injects the faults in sequence.
func (c *Cluster) runSteps(ctx context.Context, steps []Step) {
	for _, s := range steps {
		if sleep(ctx, s.After) != nil {
			return
		}
		victim := c.members[c.ids[s.Victim]]
		if s.Leader {
			victim = c.members[c.leader()]
		}
		c.logf("%s: %s", victim.id, s)
		c.inject(ctx, s, victim)
		c.logf("%s: end of %s", victim.id, s.Fault)
	}
}

// inject applies one fault and reverts it. A clock offset is the exception: it stays in effect.
func (c *Cluster) inject(ctx context.Context, s Step, victim *member) {
	wait := func() { _ = sleep(ctx, s.For) }
	p := victim.running()
	switch s.Fault { //nolint:exhaustive // the remaining faults apply only to real processes
	case Crash:
		victim.down((*process).stop)
		wait()
		c.revive(victim)
	case CrashAt:
		if p != nil {
			p.armed.Store(&s.At)
		}
		if s.At == MidSnapshot && p != nil {
			var snap sync.WaitGroup
			snap.Go(func() { _ = p.node.Snapshot() })
			defer snap.Wait()
		}
		wait()
		if p != nil && p.dead.Load() {
			c.logf("%s: was killed %s", victim.id, s.At)
		}
		c.revive(victim)
	case Stop:
		victim.down((*process).shutdown)
		wait()
		c.revive(victim)
	case CrashAll:
		var wg sync.WaitGroup
		for _, id := range c.ids {
			wg.Go(func() { c.members[id].down((*process).stop) })
		}
		wg.Wait()
		for _, i := range s.Order {
			_ = sleep(ctx, s.For/time.Duration(len(s.Order)))
			c.revive(c.members[c.ids[i]])
		}
	case Pause, Isolate, Split, StallInbound, StallOutbound, Flap, FlapInbound, FlapOutbound, SlowNet:
		c.Net.partition(ctx, c.ids, s, victim.id)
	case SlowDisk:
		victim.disk.SetLatency(s.By)
		wait()
		victim.disk.SetLatency(0)
	case DiskError, DiskErrorAfterWrite:
		victim.disk.Fail(map[Fault]DiskFailure{DiskError: FailedNotApplied, DiskErrorAfterWrite: FailedButApplied}[s.Fault])
		wait()
		victim.disk.Fail(Healthy)
		if p := victim.running(); p != nil && p.mount.failed() {
			c.revive(victim)
		}
	case Clock:
		victim.skew.Store(int64(s.By))
		wait()
	case Resize:
		stepCtx, cancel := context.WithTimeout(ctx, s.For)
		defer cancel()
		leader := c.members[c.leader()].running()
		if leader != nil && leader.id == victim.id {
			// As in the API, a leader that is being removed first transfers leadership. The new leader then removes it.
			_ = leader.node.TransferLeadership(stepCtx, "")
			leader = c.members[c.leader()].running()
		}
		if leader != nil && leader.id != victim.id {
			err := leader.node.Remove(stepCtx, victim.id) // may fail or have an unknown outcome under a partition
			c.logf("%s: removed by %s: %v", victim.id, leader.id, err)
		}
		wait()
		c.readmit(ctx, victim.id)
	case Snap:
		if p != nil {
			_ = p.node.Snapshot() // failure is acceptable under faults
		}
	}
}

// revive restarts the member unless it is running.
func (c *Cluster) revive(m *member) {
	if err := m.up(); err != nil {
		c.fail("%w", err)
	}
}

// readmit makes one attempt to add the member as a voter through the current leader.
func (c *Cluster) readmit(ctx context.Context, id fleet.MemberID) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if leader := c.members[c.leader()].running(); leader != nil {
		if err := leader.node.AddVoter(ctx, id, string(id)); err != nil {
			c.logf("%s: failed to re-add through %s: %v", id, leader.id, err)
		}
	}
}

// Run executes the plan under a concurrent client workload and returns the clients' history.
func (p Plan) Run(c *Cluster) (*History, error) {
	h := &History{}
	nodeKeys, err := newEnrollKeys()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), p.Length)
	defer cancel()
	var wg sync.WaitGroup
	shared := &sharedToken{}
	for i := range p.Clients {
		w := &worker{
			target: target{c, c.ids, c.operator, c.Ledger, ""}, history: h, number: i, nodeKeys: nodeKeys,
			token: shared, seen: map[string]fleet.Tenant{},
			rng: rand.New(rand.NewPCG(p.Seed, uint64(100+i))),
		}
		wg.Go(func() { w.run(ctx) })
	}
	wg.Go(func() { c.runSteps(ctx, p.Process) })
	wg.Go(func() { c.runSteps(ctx, p.Side) })
	wg.Wait()
	return h, nil
}
