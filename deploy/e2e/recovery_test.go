package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// loadedFleet is a dedicated fleet under continuous traffic, for tests that disrupt the control plane.
type loadedFleet struct {
	*devFleet
	t        *testing.T
	control  devfleet.Control
	clients  []edgeClient
	recovery string
	// page identifies the last attack sent by checkPropagation.
	page string
	// stop ends the traffic. requests counts all requests, and failed describes those that failed.
	stop     context.CancelFunc
	done     sync.WaitGroup
	requests atomic.Int64
	mu       sync.Mutex
	failed   []string
}

func newLoadedFleet(t *testing.T, flags ...string) *loadedFleet {
	t.Helper()
	home := t.TempDir()
	f, err := startFleet(filepath.Join(home, "home"), append([]string{"--members", "3", "--nodes", "2"}, flags...)...)
	if err != nil {
		t.Fatal(err)
	}
	d := &loadedFleet{
		devFleet: f, t: t, control: devfleet.Control{Dir: f.dir}, clients: f.edgeClients(t, f.Host),
		recovery: filepath.Join(home, "recovery.key"),
	}
	t.Cleanup(func() {
		if err := f.stop(); err != nil {
			t.Error(err)
		}
	})
	write(t, d.recovery, string(read(t, d.data("m1")+"/recovery.key")))
	ctx, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	d.stop = stop
	t.Cleanup(func() { stop(); d.done.Wait() })
	for _, v := range d.clients {
		d.done.Go(func() { d.sendTraffic(ctx, v) })
	}
	return d
}

func (d *loadedFleet) data(member string) string { return filepath.Join(d.dir, "data", member) }
func (d *loadedFleet) config(member string) string {
	return filepath.Join(d.dir, "config", member+".yaml")
}

// sendTraffic sends requests until ctx is done. Each must reach the origin.
func (d *loadedFleet) sendTraffic(ctx context.Context, v edgeClient) {
	for ctx.Err() == nil {
		status, body, err := v.get(context.WithoutCancel(ctx), "https", "/visit")
		if err != nil || status != http.StatusOK || !strings.Contains(body, "saw GET /visit") {
			d.mu.Lock()
			d.failed = append(d.failed, fmt.Sprintf("%s: %d %v %.100q", v.edge, status, err, body))
			d.mu.Unlock()
		}
		d.requests.Add(1)
		select {
		case <-ctx.Done():
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (d *loadedFleet) env() []string {
	var addrs []string
	for _, m := range d.Members {
		addrs = append(addrs, m.API)
	}
	return []string{"FLEETCTL_ADDR=" + strings.Join(addrs, ","), "FLEETCTL_CACERT=" + d.CACert, "FLEETCTL_TOKEN=" + d.Token}
}

// ctl retries a fleetctl command until it succeeds and returns its output.
func (d *loadedFleet) ctl(args ...string) string {
	d.t.Helper()
	var last result
	eventually(d.t, "fleetctl "+strings.Join(args, " "), func() bool {
		last = run(d.t, "fleetctl", d.env(), args...)
		return last.code == 0
	})
	return strings.TrimSpace(last.stdout)
}

// must runs a controlplane command that must succeed.
func (d *loadedFleet) must(args ...string) result {
	d.t.Helper()
	r := run(d.t, "controlplane", nil, args...)
	if r.code != 0 {
		d.t.Fatalf("controlplane %v: %d %s", args, r.code, r.stderr)
	}
	return r
}

func (d *loadedFleet) do(verb string, members ...string) {
	d.t.Helper()
	for _, m := range members {
		if err := d.control.Do(d.t.Context(), verb, m); err != nil {
			d.t.Fatal(err)
		}
	}
}

// join rejoins a member with an empty data directory.
func (d *loadedFleet) join(member string) {
	d.t.Helper()
	d.must("join", "--config", d.config(member), "--token", d.ctl("cluster", "join-token"), "--address", d.Members[0].API)
	d.do("start", member)
}

func (d *loadedFleet) status() apiv1.ClusterStatus {
	d.t.Helper()
	var s apiv1.ClusterStatus
	if err := json.Unmarshal([]byte(d.ctl("cluster", "status", "-o", "json")), &s); err != nil {
		d.t.Fatal(err)
	}
	return s
}

// checkPropagation adds a rule and sends an attack. It waits until every node runs the rule in an incarnation later
// than before and the attack's event has arrived.
func (d *loadedFleet) checkPropagation(before uint64) (incarnation uint64) {
	d.t.Helper()
	word := marker("forbidden")
	spec := fleet.RuleSpec{
		Kind: fleet.RuleRegex, Pattern: word, AttackType: fleet.AttackCustom, Comment: "after the data loss",
	}
	tenant := d.tenant(d.t)
	eventually(d.t, "a rule is added", func() bool {
		_, err := tenant.CreateRule(d.t.Context(), d.Tenant, apiv1.RuleCreate{Spec: spec})
		return err == nil
	})
	var last apiv1.RulesetStatus
	eventually(d.t, "the rule is live on every node", func() bool {
		var err error
		last, err = tenant.GetRulesetStatus(d.t.Context(), d.Tenant, client.RulesetStatusOptions{})
		return err == nil && last.Version.Incarnation > before && last.Nodes == len(d.clients) &&
			last.Live == last.Nodes && len(last.Waiting) == 0
	})
	for _, v := range d.clients {
		v.expect(d.t, http.StatusForbidden, "/?say="+word)
	}
	d.page = marker("attack")
	d.clients[0].expect(d.t, http.StatusForbidden, attack(d.page))
	eventually(d.t, "the event arrives", func() bool { _, ok := eventOf(d.t, tenant, d.Tenant, d.page); return ok })
	return last.Version.Incarnation
}

// checkTraffic stops the traffic and verifies that no request failed.
func (d *loadedFleet) checkTraffic() {
	d.t.Helper()
	d.stop()
	d.done.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	if n := d.requests.Load(); len(d.failed) > 0 || n < 100 {
		d.t.Errorf("%d of %d requests failed: %.5v", len(d.failed), n, d.failed)
	}
}

func TestDisasterRecovery_NoFailedRequests(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	d := newLoadedFleet(t)
	file := filepath.Join(t.TempDir(), "edgefleet.snapshot")
	d.ctl("cluster", "snapshot", "save", file)
	if out := d.ctl("cluster", "snapshot", "inspect", file); !strings.Contains(out, "state hash") ||
		!regexp.MustCompile(`(?m)^nodes +2$`).MatchString(out) {
		t.Errorf("inspect output:\n%s", out)
	}

	// Lose every member and its disk. Only the snapshot, the KEK and the recovery key remain.
	d.do("kill", "m1", "m2", "m3")
	for _, m := range d.Members {
		if err := os.RemoveAll(d.data(m.ID)); err != nil {
			t.Fatal(err)
		}
	}
	wrong := filepath.Join(t.TempDir(), "wrong.yaml")
	write(t, wrong, strings.ReplaceAll(string(read(t, d.config("m1"))), "m1.kek", "nobody.kek"))
	run(t, "controlplane", nil, "init", "--config", wrong, "--from-snapshot", file, "--recovery-key", d.recovery,
		"--yes").expectError(t, fleet.ExitNotFound, "from escrow")
	if _, err := os.Stat(d.data("m1")); !os.IsNotExist(err) {
		t.Errorf("failed init left a data directory: %v", err)
	}
	out := d.must("init", "--config", d.config("m1"), "--from-snapshot", file, "--recovery-key", d.recovery, "--yes").stdout
	var e struct {
		StateHash string `json:"state_hash"`
	}
	if err := json.Unmarshal([]byte(d.ctl("cluster", "snapshot", "inspect", file, "-o", "json")), &e); err != nil ||
		e.StateHash == "" || !strings.Contains(out, e.StateHash) {
		t.Errorf("init did not print the snapshot's state hash %q: %v\n%s", e.StateHash, err, out)
	}
	d.do("start", "m1")
	restored := d.checkPropagation(1)
	d.join("m2")
	d.join("m3")
	eventually(t, "three members are voters", func() bool {
		s, voters := d.status(), 0
		for _, m := range s.Members {
			if m.Suffrage == "voter" {
				voters++
			}
		}
		return voters == 3
	})
	d.ctl("audit", "verify")
	// A new event reveals to the joined members that they are missing earlier events.
	d.clients[0].expect(t, http.StatusForbidden, attack(marker("later")))
	for _, m := range d.Members[1:] {
		memberClient := d.client(t, d.TenantToken, m.API)
		eventually(t, m.ID+" has fetched the event from before it joined", func() bool {
			_, ok := eventOf(t, memberClient, d.Tenant, d.page)
			return ok
		})
	}

	// Lose two of three members permanently.
	d.do("kill", "m2", "m3")
	d.do("kill", "m1")
	peers := "m1=" + strings.Replace(d.Members[0].API, ":8440", ":8441", 1)
	if r := run(t, "controlplane", nil, "recover", "--config", d.config("m1"), "--peers", peers, "--recovery-key",
		d.recovery); r.code != fleet.ExitFailure || !strings.Contains(r.stderr, "Excluded members: [m2 m3]") ||
		!strings.Contains(r.stderr, "no terminal for confirmation: use --yes") {
		t.Errorf("recover without --yes: %d %s", r.code, r.stderr)
	}
	d.must("recover", "--config", d.config("m1"), "--peers", peers, "--recovery-key", d.recovery, "--yes")
	d.do("start", "m1")
	if recovered := d.checkPropagation(restored); recovered <= restored {
		t.Errorf("incarnation %d after %d", recovered, restored)
	}
	if s := d.status(); len(s.Members) != 1 || s.Leader != "m1" {
		t.Errorf("members %+v", s.Members)
	}
	d.ctl("audit", "verify")

	// A restore into the running cluster discards later changes.
	d.ctl("cluster", "snapshot", "restore", file, "--recovery-key", d.recovery, "--yes")
	eventually(t, "the rules match the snapshot", func() bool {
		rules, err := d.tenant(t).ListRules(t.Context(), d.Tenant, client.RuleFilter{})
		for _, r := range rules {
			if r.Spec.Comment == "after the data loss" {
				return false
			}
		}
		return err == nil
	})
	d.checkPropagation(restored + 1)
	d.checkTraffic()
}
