package e2e_test

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// service restarts a member whenever it is killed, like systemd, until the test ends.
type service struct {
	*member
	mu    sync.Mutex
	kills int
}

func supervise(t *testing.T, m *member) *service {
	t.Helper()
	s := &service{member: m}
	m.log = &buffer{}
	start := func() {
		p, err := localfleet.Start(program("controlplane", nil, m.log, "run", "--config", m.file()))
		if err != nil {
			t.Error(err)
			return
		}
		m.process = &memberProcess{Process: p}
	}
	start()
	done, stopping := make(chan struct{}), false
	go func() {
		defer close(done)
		for {
			err := m.process.Wait()
			s.mu.Lock()
			if stopping {
				if err != nil {
					t.Errorf("member %s exited: %v\n%s", m.id, err, m.log)
				}
				s.mu.Unlock()
				return
			}
			s.kills++
			start()
			s.mu.Unlock()
		}
	}()
	t.Cleanup(func() {
		s.mu.Lock()
		stopping = true
		err := m.process.Signal(syscall.SIGINT)
		s.mu.Unlock()
		if err != nil {
			t.Error(err)
		}
		<-done
	})
	return s
}

func (s *service) killCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.kills
}

// startDrillCluster starts three members in two regions with drills enabled.
func startDrillCluster(t *testing.T) []*service {
	t.Helper()
	first := newMember(t, "m1")
	first.configure("drills: true", "region: eu-west", "raft_timeout: 500ms",
		"backup: {destination: 'file://"+filepath.Join(first.dir, "backups")+"'}")
	first.initialize()
	all := []*service{supervise(t, first)}
	for id, region := range map[string]string{"m2": "eu-west", "m3": "eu-east"} {
		m := newMember(t, id)
		m.kek = first.kek
		m.configure("drills: true", "raft_timeout: 500ms", "region: "+region)
		var token string
		add := func(region string) {
			eventually(t, "a join token is created", func() bool {
				r := first.fleetctl("cluster", "add", id, "--region", region)
				token = strings.TrimSpace(r.stdout)
				return r.code == 0
			})
		}
		add("elsewhere")
		m.controlplane("join", "--token", token, "--address", first.at(8440)).expectError(t, fleet.ExitFailure,
			"for region elsewhere")
		add(region)
		if r := m.controlplane("join", "--token", token, "--address", first.at(8440)); r.code != 0 {
			t.Fatal(r.stderr)
		}
		all = append(all, supervise(t, m))
	}
	eventually(t, "three members are voters", func() bool {
		s, err := first.client().GetCluster(t.Context(), client.ClusterOptions{})
		voters := 0
		for _, m := range s.Members {
			if m.Suffrage == "voter" {
				voters++
			}
		}
		return err == nil && s.Leader != "" && voters == 3
	})
	return all
}

const chapterDrills = "Run drills"

func TestDrills_LoseNoWrites(t *testing.T) {
	if testing.Short() {
		t.Skip("kills members")
	}
	t.Parallel()
	all := startDrillCluster(t)
	var addrs []string
	for _, m := range all {
		addrs = append(addrs, m.at(8440))
	}
	env := append(all[0].env(), "FLEETCTL_ADDR="+strings.Join(addrs, ","))
	ctl := func(args ...string) result { return run(t, "fleetctl", env, args...) }
	drill := func(args ...string) fleet.Drill {
		t.Helper()
		r := ctl(append([]string{"drill", "run", "-o", "json"}, args...)...)
		var d fleet.Drill
		if err := json.Unmarshal([]byte(r.stdout), &d); err != nil || r.code != 0 || d.State != fleet.DrillPassed ||
			d.EndedAt.IsZero() {
			t.Fatalf("drill %v: %d %s %s (%v)", args, r.code, r.stdout, r.stderr, err)
		}
		return d
	}
	kills := func() (n int) {
		for _, m := range all {
			n += m.killCount()
		}
		return n
	}
	status := func() (s apiv1.ClusterStatus) {
		t.Helper()
		eventually(t, "a leader is elected", func() bool {
			return json.Unmarshal([]byte(ctl("cluster", "status", "-o", "json").stdout), &s) == nil && s.Leader != ""
		})
		return s
	}
	book := openRunbook(t) // these commands come from the runbook
	before := status()
	book.markExecuted(chapterDrills, "fleetctl drill run leader-loss")
	leaderLoss := drill("leader-loss", "--yes")
	if leaderLoss.RTO <= 0 || leaderLoss.RPO != 0 || leaderLoss.Lost != 0 || leaderLoss.Acknowledged < 70 ||
		!strings.HasPrefix(leaderLoss.Detail, "1 of 1") || kills() != 1 {
		t.Errorf("%d killed, %+v", kills(), leaderLoss)
	}
	s := status()
	if s.Term <= before.Term { // the restarted member may have been re-elected
		t.Errorf("leader %s was killed, but the term is still %d", leaderLoss.Target, s.Term)
	}
	book.markExecuted(chapterDrills, "fleetctl drill run region-loss --members m2")
	regionLoss := drill("region-loss", "--members", string(s.Leader), "--yes")
	if regionLoss.Target != string(s.Leader) || regionLoss.Lost != 0 || regionLoss.RPO != 0 || kills() != 2 {
		t.Errorf("%d killed, %+v", kills(), regionLoss)
	}
	book.markExecuted(chapterDrills, "fleetctl drill run region-loss --region eu-east")
	if regionLoss = drill("region-loss", "--region", "eu-east", "--yes"); regionLoss.Target != "m3" ||
		regionLoss.Lost != 0 || regionLoss.RPO != 0 || kills() != 3 {
		t.Errorf("%d killed, %+v", kills(), regionLoss)
	}
	status()
	ctl("drill", "run", "region-loss", "--members", "m1,m2", "--yes").expectError(t, fleet.ExitConflict,
		"1 of 3 voters left", "would lose quorum")
	ctl("drill", "run", "region-loss", "--region", "eu-west", "--yes").expectError(t, fleet.ExitConflict,
		"killing m1, m2 would lose quorum (1 of 3 voters left)", "--lose-majority")
	ctl("drill", "run", "region-loss", "--region", "nowhere", "--yes").expectError(t, fleet.ExitNotFound, "eu-east, eu-west")
	book.markExecuted(chapterDrills, "fleetctl drill run region-loss --region eu-west --lose-majority")
	if regionLoss = drill("region-loss", "--region", "eu-west", "--lose-majority",
		"--yes"); regionLoss.Target != "m1,m2" || regionLoss.Lost != 0 ||
		!strings.Contains(regionLoss.Detail, "2 of 2") || kills() != 5 {
		t.Errorf("%d killed, %+v", kills(), regionLoss)
	}
	status()
	ctl("drill", "run", "region-loss", "--members", "m9", "--yes").expectError(t, fleet.ExitNotFound, "m9")
	ctl("drill", "run", "region-loss", "--members", "m1").expectError(t, fleet.ExitUsage, "--yes")
	book.markExecuted(chapterDrills, "fleetctl drill run restore")
	if restored := drill("restore"); restored.RTO <= 0 || restored.Detail == "" {
		t.Errorf("%+v", restored)
	}
	if kills() != 5 {
		t.Errorf("got %d kills after the restore drill, want 5", kills())
	}
	book.markExecuted(chapterDrills, "fleetctl drill list")
	r := ctl("drill", "list")
	if lines := strings.Split(strings.TrimSpace(r.stdout), "\n"); r.code != 0 || len(lines) != 6 ||
		strings.Contains(r.stdout, "running") {
		t.Errorf("%s %s", r.stdout, r.stderr)
	}
	if left := book.pending[chapterDrills]; len(left) > 0 {
		t.Errorf("runbook commands not executed: %q", left)
	}
}

func TestDrills_RequireOptIn(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.fleetctl("drill", "run", "leader-loss", "--yes").expectError(t, fleet.ExitConflict, "0 of 1 voters left")
	var d fleet.Drill
	if err := c.client().Do(t.Context(), "POST", "/v1/drills", nil,
		apiv1.DrillCreate{Kind: fleet.DrillLeaderLoss, Target: "m1", LoseMajority: true}, &d); err != nil {
		t.Fatal(err)
	}
	err := c.client().Do(t.Context(), "POST", "/v1/cluster/members/m1/crash", nil, apiv1.MemberCrash{Drill: d.ID}, nil)
	if err == nil || !strings.Contains(err.Error(), "drills: true") || !c.running() {
		t.Errorf("%v", err)
	}
}
