package controlplane_test

import (
	"context"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/discovery/consultest"
	"github.com/edgefleet/edgefleet/fleet"
)

// withConsul enables member discovery through Consul in cfg.
func withConsul(cfg controlplane.Config, address string) controlplane.Config {
	cfg.Consul.Address = address
	cfg.Consul.TTL = 5 * time.Second
	cfg.RetryJoin = []string{"consul", cfg.Advertise + ":1"} // the static address is unreachable
	cfg.ReapAfter = time.Second
	return cfg
}

func TestConsul(t *testing.T) {
	t.Parallel()
	s := consultest.Start(t)
	c := &cluster{t: t, kek: filepath.Join(t.TempDir(), "kek")}
	first := withConsul(newConfig(t, "m1", c.kek), s.Address)
	out, err := controlplane.Init(t.Context(), first)
	if err != nil {
		t.Fatal(err)
	}
	c.token = out.Token
	c.cacert, err = os.ReadFile(out.CACert)
	check(t, err)
	c.run(first)
	c.leader()
	const members, edges = "edgefleet-controlplane", "edgefleet-edge"
	health := func(service string, want map[string]string) {
		t.Helper()
		c.await(service+" has the expected health", func() bool { return maps.Equal(s.Health(service), want) })
	}

	t.Run("join through Consul", func(t *testing.T) {
		health(members, map[string]string{"m1": "passing"})
		s.Register("unknown", members, strings.Split(s.Address, ":")[0], 8500) // not a member, so the CA pin rejects it
		tok, err := c.client().CreateJoinToken(t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
		if err != nil {
			t.Fatal(err)
		}
		second := withConsul(newConfig(t, "m2", c.kek), s.Address)
		var mu sync.Mutex
		var lines []string
		joined, err := controlplane.JoinDiscovered(t.Context(), second, tok.Secret, func(line string) {
			mu.Lock()
			defer mu.Unlock()
			lines = append(lines, line)
		})
		if err != nil || joined != out.Cluster {
			t.Fatal(err, lines)
		}
		if text := strings.Join(lines, "\n"); strings.Contains(text, strings.Split(tok.Secret, ".")[2]) {
			t.Errorf("progress output contains the token: %s", text)
		}
		s.Deregister("unknown")
		c.run(second)
		health(members, map[string]string{"m1": "passing", "m2": "passing"})
	})

	m := c.enroll("n1", "198.51.100.1", 0)
	beat, stop := c.startHeartbeats(m)
	t.Run("node health follows heartbeats", func(t *testing.T) {
		health(edges, map[string]string{"n1": "passing"})
		leaders, _, err := s.API.Health().Service(members, "leader", true, nil)
		if err != nil || len(leaders) != 1 {
			t.Errorf("%d leaders: %v", len(leaders), err)
		}
		cordon := func(on bool) {
			t.Helper()
			check(t, c.client().Do(t.Context(), http.MethodPatch, "/v1/nodes/n1", nil, apiv1.NodePatch{Cordoned: &on},
				nil, client.IfMatchAny()))
		}
		cordon(true)
		health(edges, map[string]string{"n1": "maintenance"})
		cordon(false)
		health(edges, map[string]string{"n1": "passing"})
		stop()
		health(edges, map[string]string{"n1": "critical"})
		beat()
		health(edges, map[string]string{"n1": "passing"})
	})

	tenant(t, c.client(), "acme")
	services := func() []fleet.ResolvedOrigin {
		h, err := c.client().GetHost(t.Context(), "acme", "www.acme.example")
		if err != nil {
			return nil
		}
		return h.Services
	}
	resolved := func(state fleet.ConditionState, reason string, want ...string) {
		t.Helper()
		var got []fleet.ResolvedOrigin
		defer func() {
			if t.Failed() {
				t.Logf("%+v", got)
			}
		}()
		c.await("the host has the discovered instances", func() bool {
			got = services()
			var urls []string
			for _, s := range got {
				for _, i := range s.Instances {
					urls = append(urls, i.URL)
				}
			}
			return len(got) == 1 && got[0].Condition.State == state && got[0].Condition.Reason == reason &&
				slices.Equal(urls, want)
		})
	}
	t.Run("service origin", func(t *testing.T) {
		if _, err := c.client().CreateHost(t.Context(), "acme",
			apiv1.HostCreate{
				Name: "www.acme.example", Origins: []fleet.Origin{{URL: "consul://web?scheme=https"}},
			}); err != nil {
			t.Fatal(err)
		}
		resolved(fleet.ConditionWaiting, fleet.ReasonOriginUnresolved)
		s.Register("w1", "web", "203.0.113.7", 8443)
		resolved(fleet.ConditionTrue, "", "https://203.0.113.7:8443")
		s.Register("w1", "web", "203.0.113.8", 8443)
		s.Register("w2", "web", "10.0.0.1", 8443)
		resolved(fleet.ConditionFalse, fleet.ReasonOriginRejected, "https://203.0.113.8:8443")
		if r := services()[0].Rejected; len(r) != 1 || !strings.Contains(r[0].Reason, "--allow-origin 10.0.0.0/8") {
			t.Errorf("rejected instances: %+v", r)
		}
		allow := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		check(t, c.client().Do(t.Context(), http.MethodPatch, "/v1/tenants/acme", nil,
			apiv1.TenantUpdate{AllowedOrigins: &allow}, nil, client.IfMatchAny()))
		resolved(fleet.ConditionTrue, "", "https://10.0.0.1:8443", "https://203.0.113.8:8443")
		s.Deregister("w2")
		resolved(fleet.ConditionTrue, "", "https://203.0.113.8:8443")
		s.Deregister("w1")
		resolved(fleet.ConditionFalse, fleet.ReasonOriginNoInstance, "https://203.0.113.8:8443")
	})

	t.Run("Consul outage", func(t *testing.T) {
		s.Kill()
		c.await("the check reports a warning", func() bool {
			p, err := c.client().CheckCluster(t.Context())
			return err == nil && slices.ContainsFunc(p, func(k fleet.Check) bool {
				return k.Name == "consul" && k.State == fleet.CheckWarn && strings.Contains(k.Detail,
					"traffic and writes are unaffected")
			})
		})
		tenant(t, c.client(), "meanwhile")
		resolved(fleet.ConditionFalse, fleet.ReasonOriginNoInstance, "https://203.0.113.8:8443")
		res, err := http.Get("http://" + first.AdminListen + "/readyz")
		if err != nil || res.StatusCode != http.StatusOK {
			t.Errorf("not ready: %v %v", res, err)
		} else {
			_ = res.Body.Close()
		}
		s.Launch()
		health(members, map[string]string{"m1": "passing", "m2": "passing"})
		health(edges, map[string]string{"n1": "passing"})
		s.Register("w1", "web", "203.0.113.9", 8443)
		resolved(fleet.ConditionTrue, "", "https://203.0.113.9:8443")
	})

	t.Run("deregistration", func(t *testing.T) {
		stop()
		check(t, c.client().Do(t.Context(), http.MethodDelete, "/v1/nodes/n1", nil, nil, nil, client.IfMatchAny()))
		health(edges, map[string]string{})
		lead := c.leader()
		other := c.members[1-lead]
		other.stop(t)
		health(members, map[string]string{string(c.members[lead].config.Member): "passing"})
	})
}

// startHeartbeats starts sending heartbeats for a node. stop pauses them and beat resumes them.
func (c *cluster) startHeartbeats(m testNode) (beat, stop func()) {
	cl := c.node(m, 0)
	var group sync.WaitGroup
	end := func() {}
	beat = func() {
		ctx, cancel := context.WithCancel(c.t.Context())
		end = cancel
		group.Go(func() {
			for ctx.Err() == nil {
				_, _ = cl.Internal().Poll(ctx, reportOf(m.Node)) // retried by the loop
				select {
				case <-ctx.Done():
				case <-time.After(100 * time.Millisecond):
				}
			}
		})
	}
	stop = func() { end(); group.Wait() }
	c.t.Cleanup(stop)
	beat()
	return beat, stop
}
