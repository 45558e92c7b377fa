package controlplane

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// probeTimeout limits one probe of a member.
const probeTimeout = 3 * time.Second

// Free disk space thresholds. Below criticalFreeBytes there is no room for another log segment, events and a snapshot,
// so writes are about to fail.
const (
	lowFreeBytes      = 1 << 30
	criticalFreeBytes = 64 << 20
)

// checks runs the cluster checks from this member's point of view.
func (m *member) checks(ctx context.Context) []fleet.Check {
	z := m.zone
	out := []fleet.Check{m.checkHealth(), m.checkKEK(ctx), m.checkDisk(), m.resolver.CheckDelegation(ctx, z.Zone(), z.Servers())}
	if m.backups != nil {
		out = append(out, m.backups.Check())
	}
	members := m.state.Read().Members()
	results := make([][]fleet.Check, len(members))
	var wg sync.WaitGroup // sequential probes of unreachable members would exceed the caller's timeout
	for i, other := range members {
		wg.Go(func() { results[i] = m.checkMember(ctx, other) })
	}
	wg.Wait()
	return append(append(append(out, slices.Concat(results...)...), m.checkNodes(), m.checkDNSSets(), m.checkCAs()), append(m.releases.Check(), m.checkConsul()...)...)
}

// checkHealth reports this member's readiness, as served by /readyz.
func (m *member) checkHealth() fleet.Check {
	c := fleet.Check{Name: "health of " + string(m.config.Member), State: fleet.CheckOK, Detail: "ready"}
	failing := m.tel.Health.Ready()
	for i, name := range slices.Sorted(maps.Keys(failing)) {
		if i == 0 {
			c.State, c.Detail = fleet.CheckFail, name+": "+failing[name]
			continue
		}
		c.Detail += "; " + name + ": " + failing[name]
	}
	return c
}

func (m *member) checkDisk() fleet.Check {
	c := fleet.Check{Name: "disk of " + string(m.config.Member), State: fleet.CheckOK}
	available, err := freeBytes(m.config.DataDir)
	if err != nil {
		c.State, c.Detail = fleet.CheckFail, err.Error()
		return c
	}
	c.Detail = fmt.Sprintf("%d MiB free at %s", available>>20, m.config.DataDir)
	switch {
	case available < criticalFreeBytes:
		c.State = fleet.CheckFail
		c.Detail += ": free disk space now and restart the member; writes fail when the disk is full"
	case available < lowFreeBytes:
		c.State = fleet.CheckWarn
		c.Detail += fmt.Sprintf(": free disk space; writes may fail below %d MiB", criticalFreeBytes>>20)
	}
	return c
}

// freeBytes returns the available space on the file system of dir.
func freeBytes(dir string) (uint64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("stat file system of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// checkMember probes the ports, clock and sandbox of a member.
func (m *member) checkMember(ctx context.Context, other fleet.Member) []fleet.Check {
	ports := fleet.Check{Name: "ports of " + string(other.ID), State: fleet.CheckOK, Detail: "raft, api and nats accept connections"}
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
	wg.Go(func() { clock = m.checkClock(ctx, other) })
	wg.Go(func() { sandbox = m.checkSandbox(ctx, other) })
	wg.Wait()
	closed = slices.DeleteFunc(closed, func(s string) bool { return s == "" })
	if len(closed) > 0 {
		ports.State, ports.Detail = fleet.CheckFail, fmt.Sprintf("%s cannot be reached from %s: check that the member is running and that the firewall allows these ports", strings.Join(closed, ", "), m.config.Member)
	}
	return []fleet.Check{ports, clock, sandbox}
}

func (m *member) checkClock(ctx context.Context, other fleet.Member) fleet.Check {
	c := fleet.Check{Name: "clock of " + string(other.ID), State: fleet.CheckWarn, Detail: "unknown: the member's API is unreachable"}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+other.API+"/v1/openapi.json", http.NoBody)
	if err != nil {
		return c
	}
	res, err := m.forward.RoundTrip(req)
	if err != nil {
		return c
	}
	_ = res.Body.Close()
	remote, err := http.ParseTime(res.Header.Get("Date"))
	if err != nil {
		return c
	}
	skew := time.Since(remote).Truncate(time.Second)
	c.State, c.Detail = fleet.CheckOK, fmt.Sprintf("skew is within %s", max(skew.Abs(), time.Second))
	if skew.Abs() > fleet.MaxClockSkew {
		c.State, c.Detail = fleet.CheckFail, fmt.Sprintf("off by %s from %s (limit %s): synchronize both clocks with NTP", skew, m.config.Member, fleet.MaxClockSkew)
	}
	return c
}

func (m *member) checkNodes() fleet.Check {
	c := fleet.Check{Name: "edge nodes", State: fleet.CheckOK}
	var up, all int
	var problems []string
	for _, n := range m.state.Read().Nodes() {
		if !n.Identity.RevokedAt.IsZero() {
			continue
		}
		all++
		switch {
		case n.Lock != nil:
			problems = append(problems, fmt.Sprintf("%s is locked because its identity is in use on two machines: see fleetctl node show %[1]s", n.ID))
		case n.Observed.State != fleet.NodeUp:
			problems = append(problems, fmt.Sprintf("%s is %s", n.ID, n.Observed.State))
		case n.Observed.ClockSkew != "":
			problems = append(problems, fmt.Sprintf("the clock of %s is off by %s: synchronize it with NTP", n.ID, n.Observed.ClockSkew))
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
func (m *member) checkSandbox(ctx context.Context, other fleet.Member) fleet.Check {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c := fleet.Check{State: fleet.CheckWarn, Detail: "unknown: the member's API did not report it"}
	if s, err := m.stats(ctx, other); err == nil && s.Sandbox.State != "" {
		c = s.Sandbox
	}
	c.Name = "sandbox of " + string(other.ID)
	return c
}
