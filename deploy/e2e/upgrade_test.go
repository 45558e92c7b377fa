package e2e_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// future is the member binary of the simulated next release, in which node_unlock requires log format 2.
const future = "future/controlplane"

// buildFuture builds binaries with the tag that simulates the next release.
func buildFuture(t *testing.T, packages ...string) {
	t.Helper()
	for _, p := range packages {
		if err := compile(t.Context(), filepath.Join(binaries, "future"), "-tags", "future", "../../"+p); err != nil {
			t.Fatal(err)
		}
	}
}

// upgradeCluster is a cluster of three members that all start on the current build.
type upgradeCluster struct {
	t       *testing.T
	members []*member
}

func newUpgradeCluster(t *testing.T) *upgradeCluster {
	t.Helper()
	u := &upgradeCluster{t: t}
	for _, id := range []string{"m1", "m2", "m3"} {
		m := newMember(t, id)
		u.members = append(u.members, m)
		if id == "m1" {
			m.configure("raft_timeout: 500ms")
			m.initialize()
			m.start()
			continue
		}
		m.kek = u.members[0].kek
		m.configure("raft_timeout: 500ms")
		if r := m.controlplane("join", "--address", u.members[0].at(8440), "--token",
			u.members[0].must("cluster", "join-token")); r.code != fleet.ExitOK {
			t.Fatal(r.stderr)
		}
		m.launch()
		u.await("three members are voters", func() bool { return u.voters() == len(u.members) })
	}
	return u
}

// client returns an operator client for the given addresses, or for all members.
func (u *upgradeCluster) client(addrs ...string) *client.Client {
	u.t.Helper()
	if len(addrs) == 0 {
		for _, m := range u.members {
			addrs = append(addrs, m.at(8440))
		}
	}
	first := u.members[0]
	c, err := client.New(client.Options{
		Addrs: addrs, CACert: read(u.t, first.path("api-ca.crt")), Token: first.token(), Timeout: 20 * time.Second,
	})
	if err != nil {
		u.t.Fatal(err)
	}
	return c
}

func (u *upgradeCluster) await(condition string, ok func() bool) {
	u.t.Helper()
	eventually(u.t, condition, func() bool {
		for _, m := range u.members {
			if m.launched() && !m.running() {
				u.t.Fatalf("member %s exited: %s", m.id, m.log)
			}
		}
		return ok()
	})
}

// status returns one member's view of the cluster.
func (u *upgradeCluster) status(m *member, o client.ClusterOptions) apiv1.ClusterStatus {
	u.t.Helper()
	s, err := u.client(m.at(8440)).GetCluster(u.t.Context(), o)
	if err != nil {
		return apiv1.ClusterStatus{} // still starting
	}
	return s
}

// voters returns the number of voters, or 0 if the members disagree or one reports no leader.
func (u *upgradeCluster) voters() int {
	n := 0
	for i, m := range u.members {
		s, seen := u.status(m, client.ClusterOptions{}), 0
		for _, member := range s.Members {
			if member.Suffrage == "voter" && s.Leader != "" {
				seen++
			}
		}
		if seen == 0 || i > 0 && seen != n {
			return 0
		}
		n = seen
	}
	return n
}

// upgrade restarts one member with the future build.
func (u *upgradeCluster) upgrade(m *member) {
	u.t.Helper()
	m.stop()
	m.build = future
	m.launch()
	u.await("member "+m.id+" reports the new format and votes", func() bool {
		if u.voters() != len(u.members) {
			return false
		}
		for _, other := range u.members {
			s := u.status(other, client.ClusterOptions{})
			if i := slices.IndexFunc(s.Members, func(x apiv1.MemberStatus) bool {
				return string(x.ID) == m.id
			}); i < 0 || s.Members[i].Format != 2 {
				return false
			}
		}
		return true
	})
}

// startLoad writes continuously until stop is called. stop returns the acknowledged tenants.
func (u *upgradeCluster) startLoad() (stop func() []fleet.TenantID) {
	ctx, cancel := context.WithCancel(u.t.Context())
	u.t.Cleanup(cancel)
	var mu sync.Mutex
	var done sync.WaitGroup
	var acknowledged []fleet.TenantID
	for w := range 2 {
		cl := u.client()
		done.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				id := fleet.TenantID(fmt.Sprintf("load-%d-%d", w, i))
				if _, err := cl.CreateTenant(context.WithoutCancel(ctx), apiv1.TenantCreate{ID: id}); err == nil {
					mu.Lock()
					acknowledged = append(acknowledged, id)
					mu.Unlock()
				}
				select {
				case <-ctx.Done():
				case <-time.After(50 * time.Millisecond):
				}
			}
		})
	}
	return func() []fleet.TenantID {
		cancel()
		done.Wait()
		return acknowledged
	}
}

func TestControlPlane_RollingUpgrade(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three members twice")
	}
	t.Parallel()
	buildFuture(t, "controlplane/cmd/controlplane")
	u := newUpgradeCluster(t)
	m1, m2, m3 := u.members[0], u.members[1], u.members[2]
	if _, err := (cluster{member: m1}).enroll(m1.must("node", "join-token"), "n1", time.Now()); err != nil {
		t.Fatal(err)
	}
	stop := u.startLoad()

	u.upgrade(m2)
	m1.must("cluster", "transfer-leader", "--to", "m2")
	u.await("the upgraded member is the leader", func() bool { return u.status(m1, client.ClusterOptions{}).Leader == "m2" })
	if s := u.status(m2, client.ClusterOptions{}); s.Format != 1 ||
		!slices.Equal(s.OlderMembers, []fleet.MemberID{"m1", "m3"}) {
		t.Errorf("during the upgrade: format %d, older members %v", s.Format, s.OlderMembers)
	}
	if r := run(t, "fleetctl", append(m1.env(), "FLEETCTL_ADDR="+m2.at(8440)), "cluster",
		"status"); !strings.Contains(r.stdout, "upgrade blocked by older members: m1,m3") {
		t.Errorf("cluster status output: %s", r.stdout)
	}
	m1.fleetctl("node", "unlock", "n1").expectError(t, fleet.ExitConflict, "node_unlock requires log format 2",
		"members m1, m3 do not support")
	u.restoreWithCurrent()

	// An old member is killed and must catch up with entries written by the new leader.
	kill(t, m3)
	m3.launch()
	u.await("the killed member has rejoined", func() bool {
		return u.voters() == len(u.members) && u.status(m3, client.ClusterOptions{}).Applied >= u.status(m2,
			client.ClusterOptions{}).Applied
	})

	u.upgrade(m3)
	u.upgrade(m1)
	u.await("every member supports the new format", func() bool {
		return !slices.ContainsFunc(u.members, func(m *member) bool {
			return u.status(m, client.ClusterOptions{}).Format != 2
		})
	})
	m1.fleetctl("node", "unlock", "n1").expectError(t, fleet.ExitConflict, "node n1 is not locked")
	u.checkConsistent(stop())

	// A downgrade must fail with a clear error.
	m3.stop()
	m3.build = ""
	r := m3.controlplane("run")
	if r.code == fleet.ExitOK || !strings.Contains(r.stderr, "this member is older than the cluster: upgrade it") {
		t.Errorf("current build on a newer log: %d %s", r.code, r.stderr)
	}
}

// restoreWithCurrent checks that the current build can restore a snapshot that an upgraded leader has taken.
func (u *upgradeCluster) restoreWithCurrent() {
	u.t.Helper()
	first, file := u.members[0], filepath.Join(u.t.TempDir(), "edgefleet.snapshot")
	first.must("cluster", "snapshot", "save", file)
	other := newMember(u.t, "m1")
	other.kek = first.kek
	other.configure()
	r := other.controlplane("init", "--from-snapshot", file, "--recovery-key", first.path("recovery.key"), "--yes")
	if r.code != fleet.ExitOK {
		u.t.Errorf("restore with the current build: %d %s", r.code, r.stderr)
	}
}

// checkConsistent verifies that no acknowledged write was lost and that all members have the same state.
func (u *upgradeCluster) checkConsistent(acknowledged []fleet.TenantID) {
	u.t.Helper()
	tenants, err := u.client().ListTenants(u.t.Context())
	if err != nil {
		u.t.Fatal(err)
	}
	exists := map[fleet.TenantID]bool{}
	for _, tenant := range tenants {
		exists[tenant.ID] = true
	}
	for _, id := range acknowledged {
		if !exists[id] {
			u.t.Errorf("acknowledged tenant %s was lost", id)
		}
	}
	if len(acknowledged) < 50 {
		u.t.Errorf("got %d acknowledged writes, want at least 50", len(acknowledged))
	}
	u.await("all members have the same state", func() bool {
		var hashes, indexes []string
		for _, m := range u.members {
			s := u.status(m, client.ClusterOptions{Hash: true})
			hashes, indexes = append(hashes, s.StateHash), append(indexes, fmt.Sprint(s.Applied))
		}
		return len(slices.Compact(hashes)) == 1 && hashes[0] != "" && len(slices.Compact(indexes)) == 1
	})
}
