package controlplane_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// testTimeout is a generous limit for waits.
const testTimeout = 90 * time.Second

// cluster is an in-process control plane with real Raft storage, TLS, NATS and DNS.
type cluster struct {
	t       *testing.T
	kek     string
	token   string
	cacert  []byte
	members []*runningMember
}

type runningMember struct {
	config controlplane.Config
	cancel context.CancelFunc
	done   chan error
}

// newConfig returns a member configuration with a unique loopback address.
func newConfig(t *testing.T, id string, kek string) controlplane.Config {
	t.Helper()
	ip := testenv.LoopbackIP()
	dir := t.TempDir()
	path := filepath.Join(dir, "controlplane.yaml")
	text := fmt.Sprintf(`data_dir: %s/data
member: %s
cluster_zone: edge.example
advertise: %s
api_listen: %[3]s:8440
raft_listen: %[3]s:8441
nats_listen: %[3]s:8442
nats_route_listen: %[3]s:8443
dns_listen: %[3]s:8053
admin_listen: %[3]s:8444
kek_file: %[4]s
resolvers: ["%[3]s:8053"]
raft_timeout: 500ms
audit_retain: 100
log_level: error
`, dir, id, ip, kek)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := controlplane.LoadConfig(path)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// start creates a cluster of n voters.
func start(t *testing.T, n int) *cluster {
	t.Helper()
	return startWith(t, n, func(*controlplane.Config) {})
}

// startWith is like start but modifies the first member's configuration.
func startWith(t *testing.T, n int, change func(*controlplane.Config)) *cluster {
	t.Helper()
	c := &cluster{t: t, kek: filepath.Join(t.TempDir(), "kek")}
	first := newConfig(t, "m1", c.kek)
	change(&first)
	out, err := controlplane.Init(t.Context(), first)
	if err != nil {
		t.Fatal(err)
	}
	c.token = out.Token
	if c.cacert, err = os.ReadFile(out.CACert); err != nil {
		t.Fatal(err)
	}
	c.run(first)
	for i := 2; i <= n; i++ {
		c.join(newConfig(t, fmt.Sprintf("m%d", i), c.kek))
	}
	c.await("all members are voters", func() bool {
		s, err := c.client().GetCluster(t.Context(), client.ClusterOptions{})
		voters := 0
		for _, m := range s.Members {
			if m.Suffrage == "voter" {
				voters++
			}
		}
		return err == nil && s.Leader != "" && voters == n
	})
	return c
}

func (c *cluster) join(cfg controlplane.Config) {
	c.t.Helper()
	var tok apiv1.JoinTokenCreated
	c.await("a join token is created", func() bool {
		var err error
		tok, err = c.client().CreateJoinToken(c.t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
		return err == nil && tok.Secret != "" // the response to a retry after an election omits the secret
	})
	if _, err := controlplane.Join(c.t.Context(), cfg, tok.Secret, c.members[0].config.APIListen); err != nil {
		c.t.Fatal(err)
	}
	c.run(cfg)
}

func (c *cluster) run(cfg controlplane.Config) *runningMember {
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.t.Context()))
	r := &runningMember{config: cfg, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- controlplane.Run(ctx, cfg, c.t.Output()) }()
	c.members = append(c.members, r)
	c.t.Cleanup(func() { r.stop(c.t) })
	return r
}

func (r *runningMember) stop(t *testing.T) {
	r.cancel()
	select {
	case err, ok := <-r.done:
		if ok {
			close(r.done)
			if err != nil {
				t.Errorf("member %s: %v", r.config.Member, err)
			}
		}
	case <-time.After(testTimeout):
		t.Errorf("member %s did not stop", r.config.Member)
	}
}

// client returns a client for all members with the given token, or the operator token by default.
func (c *cluster) client(token ...string) *client.Client {
	c.t.Helper()
	o := client.Options{CACert: c.cacert, Token: c.token, Timeout: 10 * time.Second}
	if len(token) > 0 {
		o.Token = token[0]
	}
	for _, m := range c.members {
		o.Addrs = append(o.Addrs, m.config.APIListen)
	}
	return c.must(client.New(o))
}

// at returns a client for member i only.
func (c *cluster) at(i int) *client.Client {
	return c.must(client.New(client.Options{
		Addrs: []string{c.members[i].config.APIListen}, CACert: c.cacert, Token: c.token, Timeout: 10 * time.Second,
	}))
}

func (c *cluster) must(cl *client.Client, err error) *client.Client {
	if err != nil {
		c.t.Fatal(err)
	}
	return cl
}

func (c *cluster) await(desc string, ok func() bool) {
	c.t.Helper()
	eventually(c.t, desc, ok)
}

var eventually = testenv.Poller{Timeout: testTimeout, Interval: 50 * time.Millisecond}.Eventually

// leader returns the index of the leader.
func (c *cluster) leader() int {
	c.t.Helper()
	leader := -1
	c.await("a leader is elected", func() bool {
		s, err := c.client().GetCluster(c.t.Context(), client.ClusterOptions{})
		for i, m := range c.members {
			if err == nil && m.config.Member == s.Leader {
				leader = i
			}
		}
		return leader >= 0
	})
	return leader
}

func tenant(t *testing.T, c *client.Client, id fleet.TenantID) {
	t.Helper()
	if _, err := c.CreateTenant(t.Context(), apiv1.TenantCreate{ID: id}); err != nil {
		t.Fatal(err)
	}
}

func TestCluster_ThreeMembers(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	lead := c.leader()
	follower := (lead + 1) % 3

	t.Run("write through a follower", func(t *testing.T) {
		tenant(t, c.at(follower), "acme")
		got, err := c.at((lead+2)%3).GetTenant(t.Context(), "acme")
		if err != nil || got.Spec.Form != fleet.SecurityEdge {
			t.Errorf("got %+v, %v", got, err)
		}
	})
	t.Run("one audit entry per mutation", func(t *testing.T) {
		entries := auditLog(t, c.client())
		if err := fleet.VerifyAudit(entries); err != nil {
			t.Error(err)
		}
		n := 0
		for _, e := range entries {
			if e.Object == "tenant/acme" {
				n++
				if e.Source == "" || !strings.HasPrefix(e.Name, "token/") || e.RequestID == "" {
					t.Errorf("audit entry lacks the actor: %+v", e)
				}
			}
		}
		if n != 1 {
			t.Errorf("%d entries for one mutation", n)
		}
	})
	t.Run("state hashes match", func(t *testing.T) {
		c.await("equal hashes", func() bool {
			seen := map[string]bool{}
			for i := range c.members {
				s, err := c.at(i).GetCluster(t.Context(), client.ClusterOptions{Hash: true})
				if err != nil {
					return false
				}
				seen[fmt.Sprint(s.Applied, s.StateHash)] = true
			}
			return len(seen) == 1
		})
	})
	t.Run("concurrent overlapping claims", func(t *testing.T) {
		c.checkConcurrentClaims(t)
	})
	t.Run("leader failover and rejoin", func(t *testing.T) {
		c.members[lead].stop(t)
		c.await("a write is accepted", func() bool {
			_, err := c.client().CreateTenant(t.Context(), apiv1.TenantCreate{ID: "after"})
			return err == nil || errors.Is(err, fleet.ErrConflict)
		})
		old := c.members[lead].config
		c.members = append(c.members[:lead], c.members[lead+1:]...)
		r := c.run(old)
		cl := c.must(client.New(client.Options{Addrs: []string{r.config.APIListen}, CACert: c.cacert, Token: c.token}))
		c.await("the restarted member has the write", func() bool {
			err := cl.Do(t.Context(), http.MethodGet, "/v1/tenants/after", url.Values{"consistency": {"stale"}}, nil, nil)
			return err == nil
		})
	})
	t.Run("no quorum", func(t *testing.T) {
		for _, m := range c.members[1:] {
			m.stop(t)
		}
		one := c.at(0)
		c.await("the loss of quorum is detected", func() bool {
			_, err := one.CreateTenant(t.Context(), apiv1.TenantCreate{ID: "nobody"})
			return errors.Is(err, fleet.ErrUnavailable) && strings.Contains(err.Error(), "no leader")
		})
		if err := one.Do(t.Context(), http.MethodGet, "/v1/tenants/acme", url.Values{"consistency": {"stale"}}, nil,
			nil); err != nil {
			t.Errorf("stale read: %v", err)
		}
		aged := url.Values{"consistency": {"stale"}, "max_age": {"1ms"}}
		if err := one.Do(t.Context(), http.MethodGet, "/v1/tenants/acme", aged, nil, nil); !errors.Is(err,
			fleet.ErrUnavailable) || !strings.Contains(err.Error(), "last had contact with the leader") {
			t.Errorf("stale read with a short max_age: %v", err)
		}
		aged.Set("max_age", "1h")
		if err := one.Do(t.Context(), http.MethodGet, "/v1/tenants/acme", aged, nil, nil); err != nil {
			t.Errorf("stale read with a long max_age: %v", err)
		}
	})
}

func auditLog(t *testing.T, c *client.Client) []fleet.AuditEntry {
	t.Helper()
	all, err := c.ListAuditEntries(t.Context(), client.AuditFilter{})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestCluster_TenantIsolation(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	op := c.client()
	tenant(t, op, "red")
	tenant(t, op, "blue")
	created, err := op.CreateToken(t.Context(), "red", apiv1.TokenCreate{})
	if err != nil {
		t.Fatal(err)
	}
	red := c.client(created.Secret)
	host := apiv1.HostCreate{Name: "API.Red.Example.", Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}}
	h, err := red.CreateHost(t.Context(), "red", host)
	if err != nil {
		t.Fatal(err)
	}
	if h.Name != "api.red.example" || h.Spec.Mode != fleet.ModeMonitoring || len(h.Records) != 2 {
		t.Errorf("host is %+v", h)
	}
	for desc, call := range map[string]func() error{
		"another tenant's hosts": func() error {
			return red.Do(t.Context(), http.MethodGet, "/v1/tenants/blue/hosts", nil, nil, nil)
		},
		"unknown tenant": func() error {
			return red.Do(t.Context(), http.MethodGet, "/v1/tenants/green/hosts", nil, nil, nil)
		},
		"another tenant's events": func() error {
			return red.Do(t.Context(), http.MethodGet, "/v1/tenants/blue/events", nil, nil, nil)
		},
		"another tenant's event tail": func() error {
			return red.Do(t.Context(), http.MethodGet, "/v1/tenants/blue/events:tail", nil, nil, nil)
		},
	} {
		if err := call(); !errors.Is(err, fleet.ErrNotFound) {
			t.Errorf("%s: got %v, want not found", desc, err)
		}
	}
	for desc, call := range map[string]func() error{
		"list tenants": func() error { return red.Do(t.Context(), http.MethodGet, "/v1/tenants", nil, nil, nil) },
		"update node": func() error {
			return red.Do(t.Context(), http.MethodPatch, "/v1/nodes/n1", nil, map[string]any{"cordoned": true}, nil)
		},
		"create join token": func() error {
			return red.Do(t.Context(), http.MethodPost, "/v1/join-tokens", nil,
				apiv1.JoinTokenCreate{Kind: fleet.JoinNode}, nil)
		},
		"node poll": func() error {
			return red.Do(t.Context(), http.MethodPost, "/v1/edge/poll", nil,
				fleet.Report{Node: "n1", Manifests: []fleet.ManifestReport{}}, nil)
		},
	} {
		if err := call(); !errors.Is(err, fleet.ErrDenied) {
			t.Errorf("%s: got %v, want denied", desc, err)
		}
	}
	for _, e := range auditLog(t, red) {
		if e.Tenant != "red" {
			t.Errorf("red sees %s of %q", e.Object, e.Tenant)
		}
	}
	if err := op.Do(t.Context(), http.MethodDelete, "/v1/tenants/red/tokens/"+string(created.ID), nil, nil, nil); err != nil {
		t.Fatal(err)
	}
	if err := red.Do(t.Context(), http.MethodGet, "/v1/whoami", nil, nil, nil); !errors.Is(err, fleet.ErrUnauthenticated) {
		t.Errorf("a revoked token: got %v", err)
	}
}

func TestCluster_RestartWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	tenant(t, c.client(), "acme")
	for i := range c.members {
		c.await("every member has the tenant", func() bool {
			err := c.at(i).Do(t.Context(), http.MethodGet, "/v1/tenants/acme", url.Values{"consistency": {"stale"}}, nil, nil)
			return err == nil
		})
	}
	for _, m := range c.members {
		m.stop(t)
	}
	leftovers := []string{
		c.members[1].config.DataDir + "/drill-1/data", c.members[1].config.DataDir + "/upload-2",
		c.members[1].config.DataDir + "/backup-3",
	}
	for _, dir := range leftovers { // temporary files of a killed member, which may contain keys
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	alone := c.run(c.members[1].config)
	cl := c.must(client.New(client.Options{Addrs: []string{alone.config.APIListen}, CACert: c.cacert, Token: c.token}))
	c.await("a stale read succeeds", func() bool {
		err := cl.Do(t.Context(), http.MethodGet, "/v1/tenants/acme", url.Values{"consistency": {"stale"}}, nil, nil)
		return err == nil
	})
	if _, err := cl.GetTenant(t.Context(), "acme"); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("a linearizable read: %v", err)
	}
	c.await("/readyz reports no leader", func() bool { return strings.Contains(readyz(t, alone), "no leader") })
	for _, dir := range leftovers {
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s was not removed: %v", dir, err)
		}
	}
	q := new(dns.Msg)
	q.SetQuestion("edge.example.", dns.TypeSOA)
	if a, err := dns.ExchangeContext(t.Context(), q, alone.config.DNSListen); err != nil ||
		a.Rcode != dns.RcodeSuccess || len(a.Answer) == 0 {
		t.Errorf("the zone: %v, %v", a, err)
	}
	c.run(c.members[0].config)
	c.await("/readyz reports ready with a second member", func() bool {
		return strings.Contains(readyz(t, alone), `"ready":true`)
	})
}

// readyz returns a member's /readyz body, or "" if the request fails.
func readyz(t *testing.T, r *runningMember) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+r.config.AdminListen+"/readyz", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return ""
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		return ""
	}
	return string(b)
}

func TestJoin_UnreachableMemberNotAdmitted(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	cfg := newConfig(t, "m2", c.kek)
	tok, err := c.client().CreateJoinToken(t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := controlplane.Join(t.Context(), cfg, tok.Secret, c.members[0].config.APIListen); err != nil {
		t.Fatal(err)
	}
	identity := filepath.Join(cfg.DataDir, "identity")
	src, err := mtls.OpenSource(filepath.Join(identity, "member.crt"), filepath.Join(identity, "member.key"))
	if err != nil {
		t.Fatal(err)
	}
	roots, err := mtls.PoolFromPEM(c.cacert)
	if err != nil {
		t.Fatal(err)
	}
	cl := c.must(client.New(client.Options{
		Addrs: []string{c.members[0].config.APIListen}, TLS: mtls.ClientTLS(src, roots, "", nil),
	}))
	s, err := c.client().GetCluster(t.Context(), client.ClusterOptions{})
	if err != nil || len(s.Members) != 2 {
		t.Fatalf("members %+v, %v", s.Members, err)
	}
	// The new member is not running, so its Raft port is closed.
	err = cl.Do(t.Context(), http.MethodPost, "/v1/cluster/announce", nil, s.Members[1].Member, nil)
	if !errors.Is(err, fleet.ErrConflict) || !strings.Contains(err.Error(), "the Raft port of member m2") {
		t.Errorf("the announcement: %v", err)
	}
	tenant(t, c.client(), "acme")
	c.members[0].stop(t)
	waiting := c.run(cfg)
	c.await("the member waits for the state", func() bool {
		return strings.Contains(readyz(t, waiting), "waiting for the cluster")
	})
	waiting.stop(t) // must exit cleanly
	c.run(c.members[0].config)
	c.run(cfg)
	c.await("the reachable member is promoted", func() bool {
		s, err := c.client().GetCluster(t.Context(), client.ClusterOptions{})
		return err == nil && len(s.Members) == 2 && s.Members[1].Suffrage == "voter"
	})
}

func TestCluster_BusRecoversFromPortConflict(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	first := c.members[0]
	c.await("the member is ready", func() bool { return strings.Contains(readyz(t, first), `"ready":true`) })
	// A single member has no routes, so another process can take the route port.
	squatter, err := net.Listen("tcp", first.config.NATSRouteListen)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = squatter.Close() }()
	c.join(newConfig(t, "m2", c.kek))
	c.await("/readyz reports the bus failure", func() bool { return strings.Contains(readyz(t, first), `"bus"`) })
	if err := squatter.Close(); err != nil {
		t.Fatal(err)
	}
	c.await("the member is ready again", func() bool { return strings.Contains(readyz(t, first), `"ready":true`) })
}

func TestJoin_CleansUpOnFailure(t *testing.T) {
	for _, existed := range []bool{true, false} {
		cfg := newConfig(t, "m2", "/nowhere")
		if existed {
			if err := os.Mkdir(cfg.DataDir, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 {
			if _, err := controlplane.Join(t.Context(), cfg, "efm1.id.secret.pin", cfg.APIListen); !errors.Is(err,
				fleet.ErrUnavailable) {
				t.Errorf("existed %v: %v", existed, err)
			}
		}
		entries, err := os.ReadDir(cfg.DataDir)
		if len(entries) > 0 || (err == nil) != existed {
			t.Errorf("existed %v: directory contains %v, %v", existed, entries, err)
		}
	}
}

func TestRemove_PreservesQuorum(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	lead := c.leader()
	live, dead := c.members[(lead+1)%3], c.members[(lead+2)%3]
	dead.stop(t)
	remove := func(r *runningMember) error {
		return c.at(lead).Do(t.Context(), http.MethodDelete, "/v1/cluster/members/"+string(r.config.Member), nil, nil, nil)
	}
	if err := remove(live); !errors.Is(err, fleet.ErrConflict) ||
		!strings.Contains(err.Error(), string(dead.config.Member)+" cannot be reached") {
		t.Errorf("removing a member needed for quorum = %v, want ErrConflict", err)
	}
	tenant(t, c.at(lead), "acme")
	if err := remove(dead); err != nil {
		t.Errorf("removing the stopped member: %v", err)
	}
	tenant(t, c.at(lead), "after")
}
