// Package checks runs the cluster checks that the API serves at /v1/cluster/checks. It probes the ports, clock and
// sandbox of every member, summarizes the nodes, and collects the checks that other components provide.
package checks

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// probeTimeout limits one probe of a member.
const probeTimeout = 3 * time.Second

// Peers queries any member.
type Peers interface {
	Stats(ctx context.Context, m fleet.Member) (apiv1.RaftStats, error)
	Time(ctx context.Context, m fleet.Member) (time.Time, error)
}

// Zone checks the edge zone.
type Zone interface {
	CheckDelegation(ctx context.Context) fleet.Check
	CheckRecordSets() fleet.Check
}

// Checker runs the cluster checks.
type Checker struct {
	Member fleet.MemberID
	State  *state.Store
	Health *observability.Health
	Peers  Peers
	Zone   Zone
	// The remaining fields are the checks of other components. Backups is nil unless backups are scheduled.
	KEK                func(context.Context) fleet.Check
	Disk, Backups, CAs func() fleet.Check
	Releases, Consul   func() []fleet.Check
}

// Run runs all checks from this member's point of view and returns the results in display order.
func (k *Checker) Run(ctx context.Context) []fleet.Check {
	out := []fleet.Check{k.checkHealth(), k.KEK(ctx), k.Disk(), k.Zone.CheckDelegation(ctx)}
	if k.Backups != nil {
		out = append(out, k.Backups())
	}
	members := k.State.Read().Members()
	results := make([][]fleet.Check, len(members))
	var wg sync.WaitGroup // sequential probes of unreachable members would exceed the caller's timeout
	for i, other := range members {
		wg.Go(func() { results[i] = k.checkMember(ctx, other) })
	}
	wg.Wait()
	out = append(out, slices.Concat(results...)...)
	out = append(out, k.checkNodes(), k.Zone.CheckRecordSets(), k.CAs())
	return slices.Concat(out, k.Releases(), k.Consul())
}

// checkHealth reports this member's readiness, as served by /readyz.
func (k *Checker) checkHealth() fleet.Check {
	c := fleet.Check{Name: "health of " + string(k.Member), State: fleet.CheckOK, Detail: "ready"}
	failing := k.Health.Ready()
	for i, name := range slices.Sorted(maps.Keys(failing)) {
		if i == 0 {
			c.State, c.Detail = fleet.CheckFail, name+": "+failing[name]
			continue
		}
		c.Detail += "; " + name + ": " + failing[name]
	}
	return c
}

// checkMember probes the ports, clock and sandbox of a member.
func (k *Checker) checkMember(ctx context.Context, other fleet.Member) []fleet.Check {
	ports := fleet.Check{
		Name: "ports of " + string(other.ID), State: fleet.CheckOK, Detail: "raft, api and nats accept connections",
	}
	probes := []struct{ name, addr string }{{"raft", other.Raft}, {"api", other.API}, {"nats", other.NATS}}
	closed := make([]string, len(probes))
	var clock, sandbox fleet.Check
	var wg sync.WaitGroup
	for i, p := range probes {
		wg.Go(func() {
			conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", p.addr)
			if err != nil {
				closed[i] = p.name + " " + p.addr
				return
			}
			_ = conn.Close()
		})
	}
	wg.Go(func() { clock = k.checkClock(ctx, other) })
	wg.Go(func() { sandbox = k.checkSandbox(ctx, other) })
	wg.Wait()
	closed = slices.DeleteFunc(closed, func(s string) bool { return s == "" })
	if len(closed) > 0 {
		ports.State, ports.Detail = fleet.CheckFail, fmt.Sprintf(
			"%s cannot be reached from %s: check that the member is running and that the firewall allows these ports",
			strings.Join(closed, ", "), k.Member)
	}
	return []fleet.Check{ports, clock, sandbox}
}

// checkClock compares the clock of a member with the local clock.
func (k *Checker) checkClock(ctx context.Context, other fleet.Member) fleet.Check {
	c := fleet.Check{
		Name: "clock of " + string(other.ID), State: fleet.CheckWarn, Detail: "unknown: the member's API is unreachable",
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	remote, err := k.Peers.Time(ctx, other)
	if err != nil {
		return c
	}
	skew := time.Since(remote).Truncate(time.Second)
	c.State, c.Detail = fleet.CheckOK, fmt.Sprintf("skew is within %s", max(skew.Abs(), time.Second))
	if skew.Abs() > fleet.MaxClockSkew {
		c.State, c.Detail = fleet.CheckFail,
			fmt.Sprintf("off by %s from %s (limit %s): synchronize both clocks with NTP", skew, k.Member, fleet.MaxClockSkew)
	}
	return c
}

// checkNodes warns about nodes that are locked, are not up or have a skewed clock.
func (k *Checker) checkNodes() fleet.Check {
	c := fleet.Check{Name: "edge nodes", State: fleet.CheckOK}
	var up, all int
	var problems []string
	for _, n := range k.State.Read().Nodes() {
		if !n.Identity.RevokedAt.IsZero() {
			continue
		}
		all++
		switch {
		case n.Lock != nil:
			problems = append(problems,
				fmt.Sprintf("%s is locked because its identity is in use on two machines: see fleetctl node show %[1]s",
					n.ID))
		case n.Observed.State != fleet.NodeUp:
			problems = append(problems, fmt.Sprintf("%s is %s", n.ID, n.Observed.State))
		case n.Observed.ClockSkew != "":
			problems = append(problems, fmt.Sprintf("the clock of %s is off by %s: synchronize it with NTP", n.ID,
				n.Observed.ClockSkew))
		default:
			up++
		}
	}
	c.Detail = fmt.Sprintf("%d of %d are up with a synchronized clock", up, all)
	if len(problems) > 0 {
		c.State = fleet.CheckWarn
		c.Detail += "; " + strings.Join(problems, "; ")
	}
	return c
}

// checkSandbox returns the result of a member's sandbox probe.
func (k *Checker) checkSandbox(ctx context.Context, other fleet.Member) fleet.Check {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c := fleet.Check{State: fleet.CheckWarn, Detail: "unknown: the member's API did not report it"}
	if s, err := k.Peers.Stats(ctx, other); err == nil && s.Sandbox.State != "" {
		c = s.Sandbox
	}
	c.Name = "sandbox of " + string(other.ID)
	return c
}
