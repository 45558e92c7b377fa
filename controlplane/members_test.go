package controlplane_test

import (
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// suffrage returns a member's suffrage, or "" if it is not in the cluster.
func (c *cluster) suffrage(id fleet.MemberID) string {
	p, err := c.client().ListMembers(c.t.Context())
	if err != nil {
		return "unknown"
	}
	for _, m := range p {
		if m.ID == id {
			return m.Suffrage
		}
	}
	return ""
}

func (c *cluster) remove(id fleet.MemberID) {
	c.t.Helper()
	if err := c.client().Do(c.t.Context(), http.MethodDelete, "/v1/cluster/members/"+string(id), nil, nil, nil); err != nil {
		c.t.Fatalf("remove %s: %v", id, err)
	}
}

func TestMembers_ChangeUnderLoad(t *testing.T) {
	c := start(t, 3)
	w := c.write("w", c.at(1), c.at(2))
	standby := newConfig(t, "standby", c.kek)
	standby.Nonvoter = true
	c.join(standby)
	c.await("the standby receives the state", func() bool {
		return c.suffrage("standby") == "nonvoter" && strings.Contains(readyz(t, c.members[3]), `"ready":true`)
	})
	w.progress()

	// Remove the leader. It transfers leadership and exits when it learns of its removal.
	removed := c.members[0]
	if _, err := c.client().TransferLeader(t.Context(), apiv1.LeaderTransfer{To: removed.config.Member}); err != nil {
		t.Fatal(err)
	}
	c.members = c.members[1:]
	w.progress()
	c.remove(removed.config.Member)
	if s := c.suffrage(removed.config.Member); s != "" {
		t.Errorf("removed member is still a %s", s)
	}
	select {
	case err := <-removed.done:
		close(removed.done)
		if !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), "with a new token") {
			t.Errorf("removed member exited with %v, want ErrDenied", err)
		}
	case <-time.After(testTimeout):
		t.Error("removed member did not exit")
	}
	w.progress()

	// The removed member's certificate is rejected.
	identity := filepath.Join(removed.config.DataDir, "identity")
	src, err := mtls.OpenSource(filepath.Join(identity, "member.crt"), filepath.Join(identity, "member.key"))
	if err != nil {
		t.Fatal(err)
	}
	roots, err := mtls.PoolFromPEM(c.cacert)
	if err != nil {
		t.Fatal(err)
	}
	old := c.must(client.New(client.Options{
		Addrs: []string{c.members[0].config.APIListen}, TLS: mtls.ClientTLS(src, roots, "", nil),
	}))
	for what, call := range map[string]func() error{
		"announce": func() error {
			return old.Do(t.Context(), http.MethodPost, "/v1/cluster/announce", nil,
				fleet.Member{ID: removed.config.Member}, nil)
		},
		"stats": func() error { return old.Do(t.Context(), http.MethodGet, "/v1/cluster/stats", nil, nil, nil) },
	} {
		if err := call(); !errors.Is(err, fleet.ErrDenied) {
			t.Errorf("%s: %v", what, err)
		}
	}

	// The replacement reuses the ID with a new directory and certificate.
	next := newConfig(t, string(removed.config.Member), c.kek)
	c.join(next)
	c.await("the replacement is promoted", func() bool { return c.suffrage(next.Member) == "voter" })
	if err := old.Do(t.Context(), http.MethodGet, "/v1/cluster/stats", nil, nil, nil); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("request with the old certificate = %v, want ErrDenied", err)
	}
	w.progress()
	w.stopAndVerify(c)
	if s := c.suffrage("standby"); s != "nonvoter" {
		t.Errorf("the standby became a %s", s)
	}
	var healthy []fleet.MemberID
	c.await("all members are healthy", func() bool {
		p, err := c.client().ListMembers(t.Context())
		healthy = nil
		for _, m := range p {
			if m.Health != nil && m.Health.Healthy {
				healthy = append(healthy, m.ID)
			}
		}
		return err == nil && len(healthy) == 4
	})
}

func TestAutopilot_PromotesAfterStabilization(t *testing.T) {
	t.Parallel()
	// If the new member were a voter, every write would need both members.
	c := startWith(t, 1, func(first *controlplane.Config) { first.Autopilot.Stabilization = time.Hour })
	newcomer := newConfig(t, "m2", c.kek)
	c.join(newcomer)
	c.await("the new member is healthy", func() bool {
		p, err := c.at(0).ListMembers(t.Context())
		return err == nil && len(p) == 2 && p[1].Suffrage == "nonvoter" && p[1].Health != nil && p[1].Health.Healthy
	})
	c.members[1].stop(t)
	tenant(t, c.at(0), "while-it-is-away")
	if s := c.suffrage("m2"); s != "nonvoter" {
		t.Errorf("new member is a %s, want nonvoter", s)
	}

	// Only the stabilization time prevents the promotion.
	first := c.members[0]
	first.stop(t)
	first.config.Autopilot.Stabilization = 10 * time.Millisecond
	c.members = nil
	c.run(first.config)
	c.await("m1 is the leader again", func() bool { return c.suffrage("m1") == "voter" })
	tenant(t, c.at(0), "before-it-is-back")
	c.run(newcomer)
	c.await("the new member is promoted", func() bool { return c.suffrage("m2") == "voter" })
}

func TestMembers_ReplaceFailedMember(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	lead := c.leader()
	removed := c.members[(lead+1)%3]
	removed.stop(t)
	c.members = append(c.members[:(lead+1)%3], c.members[(lead+1)%3+1:]...)
	w := c.write("w", c.at(0), c.at(1))
	w.progress()

	c.join(newConfig(t, "m4", c.kek))
	c.await("the replacement is promoted", func() bool { return c.suffrage("m4") == "voter" })
	if s := c.suffrage(removed.config.Member); s != "voter" {
		t.Errorf("failed member is a %q before removal, want voter", s)
	}
	c.remove(removed.config.Member)
	if s := c.suffrage(removed.config.Member); s != "" {
		t.Errorf("removed member is still a %s", s)
	}
	w.progress()
	w.stopAndVerify(c)

	// With three live voters again, the cluster tolerates another failure.
	old := c.members[1]
	old.stop(t)
	c.members = []*runningMember{c.members[0], c.members[2]}
	tenant(t, c.client(), "with-the-successor")

	// The removed member is rejected when it restarts.
	restarted := c.run(removed.config)
	c.members = c.members[:2]
	select {
	case err := <-restarted.done:
		close(restarted.done)
		if !errors.Is(err, fleet.ErrDenied) {
			t.Errorf("restarted member exited with %v, want ErrDenied", err)
		}
	case <-time.After(testTimeout):
		t.Error("restarted member did not exit")
	}
}

func TestAutopilot_RemovesOnlyDeadMembers(t *testing.T) {
	t.Parallel()
	c := startWith(t, 1, func(first *controlplane.Config) {
		first.Autopilot.RemoveDead, first.Autopilot.DeadAfter, first.Autopilot.MinQuorum = true, 2*time.Second, 1
	})
	noAPI := newConfig(t, "m2", c.kek)
	_, port, err := net.SplitHostPort(noAPI.APIListen)
	if err != nil {
		t.Fatal(err)
	}
	noAPI.APIListen = net.JoinHostPort(newConfig(t, "m9", c.kek).Advertise, port) // not the advertised address
	noAPI.Nonvoter = true
	dead := newConfig(t, "m3", c.kek)
	dead.Nonvoter = true
	c.join(dead)
	c.join(noAPI)
	members := func() map[fleet.MemberID]string {
		s, err := c.at(0).GetCluster(t.Context(), client.ClusterOptions{})
		if err != nil {
			return nil
		}
		out := map[fleet.MemberID]string{}
		for _, m := range s.Members {
			out[m.ID] = m.Suffrage
		}
		return out
	}
	c.await("both nonvoters have joined", func() bool {
		m := members()
		return m["m2"] == "nonvoter" && m["m3"] == "nonvoter"
	})
	c.members[1].stop(t)
	c.await("the dead member is removed", func() bool { m := members(); return m != nil && m["m3"] == "" })
	if m := members(); m["m2"] != "nonvoter" {
		t.Errorf("a member with a reachable Raft port was removed: %v", m)
	}
}
