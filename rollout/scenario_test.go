package rollout_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

var update = flag.Bool("update", false, "rewrite the expected output in testdata")

// TestScenarios runs the files in testdata. Each has commands that start with "> ", followed by their expected output.
func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scenarios found", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			var got strings.Builder
			s := &scenario{simulation: newSimulation(fleet.DefaultRolloutPolicy())}
			for line := range strings.Lines(string(want)) {
				command, ok := strings.CutPrefix(line, "> ")
				if !ok {
					if strings.HasPrefix(line, "#") {
						got.WriteString(line)
					}
					continue
				}
				got.WriteString(line)
				for _, output := range s.run(t, strings.Fields(command)) {
					got.WriteString(output + "\n")
				}
				if s.violation != nil {
					t.Fatalf("after %q: %v", line, s.violation)
				}
			}
			if *update {
				if err := os.WriteFile(file, []byte(got.String()), 0o600); err != nil {
					t.Fatal(err)
				}
				return
			}
			if got.String() != string(want) {
				t.Errorf("output differs; rerun with -update if this is intended\n%s", got.String())
			}
		})
	}
}

type scenario struct {
	*simulation
	start time.Time
	// hang marks nodes that make no progress. bad marks nodes whose next step fails.
	hang, bad map[fleet.NodeID]bool
}

func (s *scenario) run(t *testing.T, args []string) []string {
	t.Helper()
	verb, args := args[0], args[1:]
	node := func() fleet.NodeID { return fleet.NodeID(args[0]) }
	switch verb {
	case "fleet": // SIZE... (one per region)
		var sizes []int
		for _, a := range args {
			sizes = append(sizes, number(t, a))
		}
		policy := fleet.DefaultRolloutPolicy()
		s.simulation, s.start, s.hang, s.bad = newSimulation(policy, sizes...), noon, map[fleet.NodeID]bool{},
			map[fleet.NodeID]bool{}
	case "plan":
		return describe(s.plan())
	case "patches":
		s.usePatchPlan()
	case "system": // NODE OS
		s.node(node()).Observed.Supervisor.System.OS = strings.Join(args[1:], " ")
	case "emergency":
		s.rollout.Policy, s.rollout.Emergency = s.rollout.Policy.ForEmergency(), true
	case "window": // OWNER FROM_HOUR TO_HOUR
		s.rollout.Policy.Windows = append(s.rollout.Policy.Windows,
			fleet.Window{Owner: fleet.Party(args[0]), From: 60 * number(t, args[1]), To: 60 * number(t, args[2])})
	case "label":
		s.node(node()).Spec.Labels = fleet.NodeLabels{"tier": args[1]}
	case "canary-of": // TIER
		s.rollout.Policy.Waves[0].Labels = fleet.NodeLabels{"tier": args[0]}
	case "unavailable":
		s.rollout.Policy.MaxUnavailable = number(t, args[0])
	case "throttle": // MAX_UNAVAILABLE BAKE_MINUTES
		c, err := s.snapshot().Throttle(fleet.Pace{MaxUnavailable: number(t, args[0]), Bake: 60 * number(t, args[1])})
		if err != nil {
			return []string{"rejected: " + err.Error()}
		}
		return s.apply(c)
	case "client-owned":
		s.group.Spec.Form = fleet.Hybrid
	case "allow-outage":
		s.rollout.Policy.AllowOutage = true
	case "withdrawn":
		s.listed = ""
	case "stable":
		s.stable = fleet.ListedRelease{Version: args[0], Digest: fleet.DigestOf([]byte(args[0]))}
	case "waits":
		return []string{"waits: " + s.snapshot().WaitReason(s.now)}
	case "verdict":
		v := s.rollout.Verdicts[len(s.rollout.Verdicts)-1]
		return []string{fmt.Sprintf("wave %d: %s; self baseline: %t", v.Wave, v.Result, v.SelfBaseline)}
	case "run":
		d, err := time.ParseDuration(args[0])
		if err != nil {
			t.Fatal(err)
		}
		return s.advanceTime(d)
	case "leaderless": // DURATION
		d, err := time.ParseDuration(args[0])
		if err != nil {
			t.Fatal(err)
		}
		s.now = s.now.Add(d)
		s.leaderSince = s.now
	case "hang":
		s.hang[node()] = true
	case "heal":
		delete(s.hang, node())
	case "fail":
		s.bad[node()] = true
	case "crash":
		s.crashed[node()] = true
	case "down", "up":
		s.node(node()).Observed.State = fleet.NodeState(verb)
	case "mute": // the supervisor reports, but the node serves no clients
		s.node(node()).Observed.Serving = false
	case "revoke":
		s.node(node()).Identity.RevokedAt = s.now
	case "cordon":
		s.node(node()).Spec.Cordoned = true
	case "silence", "sound":
		s.unreachable = verb == "silence"
	case "freeze": // OWNER DURATION
		d, err := time.ParseDuration(args[1])
		if err != nil {
			t.Fatal(err)
		}
		s.freezes = []fleet.Freeze{{ID: "f1", Owner: fleet.Party(args[0]), Reason: "an incident", Expires: s.now.Add(d)}}
	case "pin": // VERSION
		s.freezes = []fleet.Freeze{
			{ID: "f1", Owner: fleet.Client, Reason: "pinned", Except: args[0], Expires: s.now.Add(time.Hour)},
		}
	case "failing": // FAULTS per 10,000 recent requests on each node
		s.recent = fleet.HealthMetrics{Requests: 10_000, Faults: uint64(number(t, args[0]))}
	case "traffic": // PROFILE of the updated workers
		s.updated = map[string]fleet.HealthMetrics{
			"healthy": healthy, "none": {},
			"errors": {
				Requests: 10_000, Errors: 110, InternalErrors: 100, Blocked: 500, CPU: 10, Latency: healthy.Latency,
			},
			"blocksnothing": {Requests: 10_000, Errors: 10, CPU: 10, Latency: healthy.Latency},
			"blocksall":     {Requests: 10_000, Errors: 10, Blocked: 9_000, CPU: 10, Latency: healthy.Latency},
			"slow": {
				Requests: 10_000, Errors: 10, Blocked: 500, CPU: 10, Latency: []uint64{0, 0, 0, 0, 0, 0, 0, 0, 9_000, 1_000},
			},
			"memory":     healthy.Add(fleet.HealthMetrics{Memory: 1 << 30}),
			"goroutines": healthy.Add(fleet.HealthMetrics{Goroutines: 20_000}),
			"findsall":   healthy.Add(fleet.HealthMetrics{Detected: 9_000}),
			"handshakes": healthy.Add(fleet.HealthMetrics{TLSFailures: 2_000}),
			"tail":       healthy.Add(fleet.HealthMetrics{Latency: []uint64{11: 500}}),
			"cpu":        {Requests: 10_000, Errors: 10, Blocked: 500, CPU: 30, Latency: healthy.Latency},
		}[args[0]]
	default:
		waves := 0
		if len(args) > 0 {
			waves = number(t, args[0])
		}
		output, err := s.do(rollout.Action(verb), waves)
		if err != nil {
			return []string{"rejected: " + err.Error()}
		}
		return output
	}
	return nil
}

// advanceTime simulates d in steps of ten seconds. Each node takes one step at a time.
func (s *scenario) advanceTime(d time.Duration) (output []string) {
	for end := s.now.Add(d); s.now.Before(end) && s.violation == nil; s.now = s.now.Add(10 * time.Second) {
		for _, n := range s.nodes {
			if !s.hang[n.ID] && s.stepNode(n.ID, s.bad[n.ID]) {
				delete(s.bad, n.ID)
			}
		}
		for _, line := range s.settle() {
			output = append(output, fmt.Sprintf("%s %s", time.Time{}.Add(s.now.Sub(s.start)).Format("15:04:05"), line))
		}
	}
	return output
}

func describe(p rollout.Plan) (lines []string) {
	wave := -1
	for _, t := range p.NodeUpdates {
		if t.Wave != wave {
			wave = t.Wave
			lines = append(lines, fmt.Sprintf("wave %d:", wave))
		}
		lines[len(lines)-1] += " " + string(t.Node)
	}
	for _, l := range p.Skipped {
		lines = append(lines, fmt.Sprintf("skipped %s: %s", l.Node, l.Reason))
	}
	for _, b := range p.Blockers {
		lines = append(lines, "blocked: "+b)
	}
	return append(lines, fmt.Sprintf("expected: %s", time.Duration(p.ExpectedSeconds)*time.Second))
}

func number(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}
