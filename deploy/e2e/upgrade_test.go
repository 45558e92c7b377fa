package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// previous is the member binary that supports only the older formats.
const previous = "previous/controlplane"

// buildPrevious builds a binary with the tag that emulates the previous version.
func buildPrevious(t *testing.T, program string) {
	t.Helper()
	if err := compile(t.Context(), filepath.Join(binaries, "previous"), "-tags", "previous", "../../"+program); err != nil {
		t.Fatal(err)
	}
}

// upgradeCluster is a cluster of three members that all start on the previous build.
type upgradeCluster struct {
	t       *testing.T
	members []*member
}

func newUpgradeCluster(t *testing.T) *upgradeCluster {
	t.Helper()
	u := &upgradeCluster{t: t}
	for _, id := range []string{"m1", "m2", "m3"} {
		m := newMember(t, id)
		m.build = previous
		u.members = append(u.members, m)
		if id == "m1" {
			m.configure("raft_timeout: 500ms")
			m.initialize()
			m.start()
			continue
		}
		m.kek = u.members[0].kek
		m.configure("raft_timeout: 500ms")
		if r := m.controlplane("join", "--address", u.members[0].at(8440), "--token", u.members[0].must("cluster", "join-token")); r.code != fleet.ExitOK {
			t.Fatal(r.stderr)
		}
		m.launch()
		u.await("three members vote", func() bool { return u.voters() == len(u.members) })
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
	c, err := client.New(client.Options{Addrs: addrs, CACert: read(u.t, first.path("api-ca.crt")), Token: first.token(), Timeout: 20 * time.Second})
	if err != nil {
		u.t.Fatal(err)
	}
	return c
}

func (u *upgradeCluster) await(condition string, ok func() bool) {
	u.t.Helper()
	await(u.t, condition, func() bool {
		for _, m := range u.members {
			if m.cmd != nil && m.cmd.ProcessState == nil && !m.running() {
				u.t.Fatalf("member %s exited: %s", m.id, m.log)
			}
		}
		return ok()
	})
}

// status returns one member's view of the cluster.
func (u *upgradeCluster) status(m *member, query ...string) apiv1.ClusterStatus {
	u.t.Helper()
	path := "/v1/cluster"
	if len(query) > 0 {
		path += "?" + query[0]
	}
	s, err := client.Get[apiv1.ClusterStatus](u.t.Context(), u.client(m.at(8440)), path, nil)
	if err != nil {
		return apiv1.ClusterStatus{} // still starting
	}
	return s
}

// voters returns the number of voters, or 0 if any member reports no leader.
func (u *upgradeCluster) voters() int {
	n := 0
	for i, m := range u.members {
		s, seen := u.status(m), 0
		for _, member := range s.Members {
			if member.Suffrage == "voter" && s.Leader != "" {
				seen++
			}
		}
		if n = seen; i > 0 && n != seen || seen == 0 {
			return 0
		}
	}
	return n
}

// upgrade restarts one member with the current build.
func (u *upgradeCluster) upgrade(m *member) {
	u.t.Helper()
	m.stop()
	m.build = ""
	m.launch()
	u.await("member "+m.id+" reports the new format and votes", func() bool {
		if u.voters() != len(u.members) {
			return false
		}
		for _, other := range u.members {
			s := u.status(other)
			if i := slices.IndexFunc(s.Members, func(x apiv1.MemberStatus) bool { return string(x.ID) == m.id }); i < 0 || s.Members[i].Format != 2 {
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
				if _, err := client.Post[fleet.Tenant](context.WithoutCancel(ctx), cl, "/v1/tenants", apiv1.TenantCreate{ID: id}); err == nil {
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

// createTwice sends the same request twice with one idempotency key and returns the second result.
func (u *upgradeCluster) createTwice(id fleet.TenantID) error {
	u.t.Helper()
	var err error
	for range 2 {
		_, err = u.client().Raw(u.t.Context(), http.MethodPost, "/v1/tenants", nil, apiv1.TenantCreate{ID: id}, client.Key("key-of-"+string(id)))
	}
	return err
}

func TestControlPlane_RollingUpgrade(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three members twice")
	}
	t.Parallel()
	buildPrevious(t, "controlplane/cmd/controlplane")
	u := newUpgradeCluster(t)
	m1, m2, m3 := u.members[0], u.members[1], u.members[2]
	n, err := cluster{member: m1}.enroll(m1.must("node", "join-token"), "n1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	stop := u.startLoad()

	u.upgrade(m2)
	m1.must("cluster", "transfer-leader", "--to", "m2")
	u.await("the upgraded member leads", func() bool { return u.status(m1).Leader == "m2" })
	if s := u.status(m2); s.Format != 1 || !slices.Equal(s.OlderMembers, []fleet.MemberID{"m1", "m3"}) {
		t.Errorf("during the upgrade: format %d, older members %v", s.Format, s.OlderMembers)
	}
	if r := run(t, "fleetctl", append(m1.env(), "FLEETCTL_ADDR="+m2.at(8440)), "cluster", "status"); !strings.Contains(r.stdout, "upgrade blocked by older members: m1,m3") {
		t.Errorf("cluster status output: %s", r.stdout)
	}
	m1.fleetctl("node", "unlock", "n1").expectError(t, fleet.ExitConflict, "node_unlock needs log format 2", "the members m1, m3 understand 1", "upgrade them")
	if err := u.createTwice("held"); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("repeated request before all members support idempotency keys: got %v, want ErrConflict", err)
	}
	u.renew(n, "node_renew")
	u.restoreWithPrevious("", fleet.ExitOK)

	// An old member is killed and must catch up with entries written by the new leader.
	if err := m3.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = m3.cmd.Wait() // always fails after SIGKILL
	m3.launch()
	u.await("the member that was killed is back", func() bool { return u.voters() == len(u.members) && u.status(m3).Applied >= u.status(m2).Applied })

	u.upgrade(m3)
	u.upgrade(m1)
	u.await("every member supports the new format", func() bool {
		return !slices.ContainsFunc(u.members, func(m *member) bool { return u.status(m).Format != 2 })
	})
	m1.fleetctl("node", "unlock", "n1").expectError(t, fleet.ExitConflict, "node n1 is not locked")
	if err := u.createTwice("open"); err != nil {
		t.Errorf("repeated request was not replayed: %v", err)
	}
	u.renew(n, "node_rotate")
	u.checkConsistent(stop())
	u.restoreWithPrevious("this member is older than the cluster: upgrade it", fleet.ExitFailure)

	// A downgrade must fail with a clear error.
	m3.stop()
	m3.build = previous
	r := m3.controlplane("run")
	if r.code == fleet.ExitOK || !strings.Contains(r.stderr, "this member is older than the cluster: upgrade it") {
		t.Errorf("previous build on a new log: %d %s", r.code, r.stderr)
	}
}

// renew renews a node's certificate and checks that the audit log records the given operation.
func (u *upgradeCluster) renew(n *node, operation string) {
	u.t.Helper()
	key, err := mtls.NewKey()
	if err != nil {
		u.t.Fatal(err)
	}
	csr, err := mtls.CSR(key)
	if err != nil {
		u.t.Fatal(err)
	}
	request, err := mtls.SignRenewal(n.source.Certificate(), n.Cluster, n.Node, csr, time.Now())
	if err != nil {
		u.t.Fatal(err)
	}
	resp, err := client.Post[fleet.EnrollResponse](u.t.Context(), u.client(), "/v1/edge/renew", request)
	if err != nil {
		u.t.Fatal(err)
	}
	keyPEM, err := mtls.EncodeKey(key)
	if err != nil {
		u.t.Fatal(err)
	}
	dir := u.t.TempDir()
	cert, keyFile := filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")
	if err := mtls.WriteIdentity(cert, keyFile, []byte(resp.Certificate), keyPEM); err != nil {
		u.t.Fatal(err)
	}
	if n.source, err = mtls.OpenSource(cert, keyFile); err != nil {
		u.t.Fatal(err)
	}
	if r := u.members[0].fleetctl("audit", "list", "--object", "node/"+string(n.Node)); !strings.Contains(r.stdout, operation) {
		u.t.Errorf("no %s in the audit log: %s", operation, r.stdout)
	}
}

// restoreWithPrevious takes a snapshot from an upgraded leader and checks the result of restoring it with the previous
// build.
func (u *upgradeCluster) restoreWithPrevious(wantErr string, code int) {
	u.t.Helper()
	first, file := u.members[0], filepath.Join(u.t.TempDir(), "edgefleet.snapshot")
	first.must("cluster", "snapshot", "save", file)
	other := newMember(u.t, "m1")
	other.build, other.kek = previous, first.kek
	other.configure()
	r := other.controlplane("init", "--from-snapshot", file, "--recovery-key", first.path("recovery.key"), "--yes")
	if r.code != code || !strings.Contains(r.stderr, wantErr) {
		u.t.Errorf("restore with the previous build: %d %s", r.code, r.stderr)
	}
}

// checkConsistent verifies that no acknowledged write was lost and that all members have the same state.
func (u *upgradeCluster) checkConsistent(acknowledged []fleet.TenantID) {
	u.t.Helper()
	tenants, err := client.All[fleet.Tenant](u.t.Context(), u.client(), "/v1/tenants", nil)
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
			s := u.status(m, "hash=true")
			hashes, indexes = append(hashes, s.StateHash), append(indexes, fmt.Sprint(s.Applied))
		}
		return len(slices.Compact(hashes)) == 1 && hashes[0] != "" && len(slices.Compact(indexes)) == 1
	})
}
