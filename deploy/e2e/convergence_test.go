package e2e_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// portProxy is a TCP proxy for one port that can be blocked.
type portProxy struct {
	t              *testing.T
	listen, target string
	// wrap optionally replaces both connections. Set it only while the proxy is blocked.
	wrap func(in, out net.Conn) (net.Conn, net.Conn, error)

	mu       sync.Mutex
	listener net.Listener
	conns    map[net.Conn]bool
	wg       sync.WaitGroup
}

func newPortProxy(t *testing.T, listen, target string) *portProxy {
	t.Helper()
	g := &portProxy{t: t, listen: listen, target: target, conns: map[net.Conn]bool{}}
	g.unblock()
	t.Cleanup(g.block)
	return g
}

// unblock starts accepting connections.
func (g *portProxy) unblock() {
	g.t.Helper()
	l, err := net.Listen("tcp", g.listen)
	if err != nil {
		g.t.Fatal(err)
	}
	g.mu.Lock()
	g.listener = l
	g.mu.Unlock()
	g.wg.Go(func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			g.wg.Go(func() { g.forward(l, in) })
		}
	})
}

// block refuses new connections and closes existing ones.
func (g *portProxy) block() {
	g.mu.Lock()
	if g.listener != nil {
		_ = g.listener.Close()
	}
	g.listener = nil
	for c := range g.conns {
		_ = c.Close()
	}
	g.mu.Unlock()
	g.wg.Wait()
}

// forward copies in both directions until either side closes.
func (g *portProxy) forward(l net.Listener, in net.Conn) {
	defer func() { _ = in.Close() }()
	out, err := net.Dial("tcp", g.target)
	if err != nil {
		return
	}
	defer func() { _ = out.Close() }()
	g.mu.Lock()
	open := g.listener == l
	if open {
		g.conns[in], g.conns[out] = true, true
	}
	g.mu.Unlock()
	if !open {
		return
	}
	node, member := in, out
	if g.wrap != nil {
		if node, member, err = g.wrap(in, out); err != nil {
			node, member = in, out // closing in ends both copies immediately
			_ = in.Close()
		}
	}
	g.wg.Go(func() {
		_, _ = io.Copy(member, node)
		_ = out.Close()
	})
	_, _ = io.Copy(node, member)
	g.mu.Lock()
	delete(g.conns, in)
	delete(g.conns, out)
	g.mu.Unlock()
}

// runningEdge is a running supervisor and its worker.
type runningEdge struct {
	*edge
	process *localfleet.Process
	log     *buffer
}

func (e *runningEdge) start(token string) {
	e.t.Helper()
	e.process = e.spawn(token, e.log)
}

func (e *runningEdge) stop() {
	e.t.Helper()
	terminate(e.t, e.process, 30*time.Second)
	if code := e.process.ExitCode(); code != 0 || e.t.Failed() {
		e.t.Errorf("node %s exited with code %d:\n%s", e.id, code, e.log)
	}
}

// kill sends SIGKILL to the supervisor and the worker.
func (e *runningEdge) kill(t *testing.T) {
	t.Helper()
	if children := e.process.Children(); len(children) != 1 {
		t.Fatalf("supervisor has children %v, want one worker", children)
	}
	if err := e.process.KillTree(); err != nil {
		t.Fatal(err)
	}
}

// series returns the current samples from an admin listener, keyed by metric name and sorted labels.
func series(t *testing.T, address string) map[string]float64 {
	t.Helper()
	out := map[string]float64{}
	res, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		return out // not listening yet
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if i := strings.LastIndexByte(line, ' '); i > 0 && !strings.HasPrefix(line, "#") {
			if v, err := strconv.ParseFloat(strings.TrimSpace(line[i:]), 64); err == nil {
				out[line[:i]] = v
			}
		}
	}
	return out
}

func (e *runningEdge) metric(t *testing.T, name string) float64 { return series(t, e.at(9180))[name] }

// proxiedCluster is a single member that two nodes reach through port proxies, with one active host. It uses the CA,
// customer DNS and origin of the shared fleet.
type proxiedCluster struct {
	*member
	host             fleet.HostName
	api, nats        *portProxy
	operator, tenant *client.Client
	edges            []*runningEdge
	clients          []edgeClient
}

const proxiedTenant fleet.TenantID = "apart"

// newProxiedCluster starts a proxiedCluster that marks a node down after reapAfter. host must be unique among the
// tests.
func newProxiedCluster(t *testing.T, f *devFleet, host fleet.HostName, reapAfter string) *proxiedCluster {
	t.Helper()
	inside := testenv.LoopbackIP()
	d := &proxiedCluster{member: newMember(t, "m1"), host: host}
	d.resolver = f.CustomerDNS
	d.configure("cluster_zone: edge.apart", "api_listen: "+inside+":8440", "nats_listen: "+inside+":8442",
		"edge_https_port: 8443", "reap_after: "+reapAfter,
		"trusted_edge_roots_file: "+f.ACMERoots,
		fmt.Sprintf("acme: {directory: %q, ca_file: %q, email: ops@edge.apart}", f.acmeDirectory(t),
			filepath.Join(f.dir, "pebble/ca.pem")))
	d.api, d.nats = newPortProxy(t, d.at(8440), inside+":8440"), newPortProxy(t, d.at(8442), inside+":8442")
	d.initialize()
	d.start()
	tc := &tls.Config{RootCAs: loadPool(t, d.path("api-ca.crt")), ServerName: d.ip, MinVersion: tls.VersionTLS13}
	connect := func(token string) *client.Client {
		c, err := client.New(client.Options{
			Addrs: []string{inside + ":8440"}, Token: token, TLS: tc, Timeout: 10 * time.Second,
		})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	d.operator = connect(d.token())
	in := apiv1.TenantCreate{
		ID: proxiedTenant, Name: "Apart", Form: fleet.SecurityEdge,
		AllowedOrigins: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	}
	if _, err := d.operator.CreateTenant(t.Context(), in); err != nil {
		t.Fatal(err)
	}
	d.tenant = connect(d.must("token", "create", "--tenant", string(proxiedTenant)))
	for _, id := range []string{"n1", "n2"} {
		d.enroll(t, d.prepareNode(t, id))
		d.clients = append(d.clients, newEdgeClient(t, host, d.edges[len(d.edges)-1].ip, loadPool(t, f.ACMERoots)))
	}
	d.awaitNodes(t)
	if o := d.protect(t, f, host); o.Challenge != fleet.ChallengeHTTP01 {
		t.Errorf("challenge %q", o.Challenge)
	}
	return d
}

// prepareNode configures a node without starting it.
func (d *proxiedCluster) prepareNode(t *testing.T, id string) *runningEdge {
	t.Helper()
	e := &runningEdge{edge: newEdge(t, id, d.member), log: &buffer{}}
	e.configure("poll_interval: 20s", "heartbeat_interval: 1s", "drain_timeout: 3s", "log_level: warn")
	return e
}

// enroll starts a node with a new join token.
func (d *proxiedCluster) enroll(t *testing.T, e *runningEdge) {
	t.Helper()
	e.start(d.must("node", "join-token"))
	t.Cleanup(e.stop)
	d.edges = append(d.edges, e)
}

// awaitNodes waits until every node is serving.
func (d *proxiedCluster) awaitNodes(t *testing.T) {
	t.Helper()
	eventually(t, "every node is up", func() bool {
		ns, err := d.operator.ListNodes(t.Context(), client.NodeFilter{})
		return err == nil && len(ns) == len(d.edges) && !slices.ContainsFunc(ns,
			func(n apiv1.NodeView) bool { return !n.Observed.Serving })
	})
}

// acmeDirectory returns the ACME directory URL. The CA's address follows the origin's.
func (f *devFleet) acmeDirectory(t *testing.T) string {
	t.Helper()
	origin, err := netip.ParseAddrPort(strings.TrimPrefix(f.Origin, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	return "https://" + netip.AddrPortFrom(origin.Addr().Next(), 14000).String() + "/dir"
}

// claim adds a host for the tenant.
func (d *proxiedCluster) claim(t *testing.T, f *devFleet, name fleet.HostName) {
	t.Helper()
	in := apiv1.HostCreate{Name: string(name), Origins: []fleet.Origin{{URL: f.Origin}}, Mode: fleet.ModeBlock}
	if _, err := d.tenant.CreateHost(t.Context(), proxiedTenant, in); err != nil {
		t.Fatal(err)
	}
}

// pointDNS creates A records for both nodes, as for an apex domain, and the ownership proof. The certificate is then
// issued by HTTP-01.
func (d *proxiedCluster) pointDNS(t *testing.T, f *devFleet, name fleet.HostName) {
	t.Helper()
	h, err := d.tenant.GetHost(t.Context(), proxiedTenant, name)
	if err != nil {
		t.Fatal(err)
	}
	f.setDNS(t, name.ProofName(), "TXT", h.Records[1].Value)
	f.setDNS(t, string(name), "A", d.edges[0].ip, d.edges[1].ip)
}

// protect adds a host and waits until it is active.
func (d *proxiedCluster) protect(t *testing.T, f *devFleet, name fleet.HostName) fleet.HostObserved {
	t.Helper()
	d.claim(t, f, name)
	d.pointDNS(t, f, name)
	return d.awaitActive(t, name)
}

// awaitActive waits until the host is active.
func (d *proxiedCluster) awaitActive(t *testing.T, name fleet.HostName) fleet.HostObserved {
	t.Helper()
	var last apiv1.HostView
	defer func() {
		if t.Failed() {
			t.Logf("%s: %+v", name, last.Observed)
		}
	}()
	eventually(t, string(name)+" is active", func() bool {
		h, err := d.tenant.GetHost(t.Context(), proxiedTenant, name)
		last = h
		return err == nil && isActive(h.Observed)
	})
	return last.Observed
}

// addRule adds a rule that blocks a unique word and returns a request path that matches it.
func (d *proxiedCluster) addRule(t *testing.T) (path string) {
	t.Helper()
	word := marker("forbidden")
	spec := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: word, AttackType: fleet.AttackCustom, Comment: "convergence"}
	if _, err := d.tenant.CreateRule(t.Context(), proxiedTenant, apiv1.RuleCreate{Spec: spec}); err != nil {
		t.Fatal(err)
	}
	return "/?say=" + word
}

// rulesetStatus returns the deployment status of the tenant's rules.
func (d *proxiedCluster) rulesetStatus(t *testing.T) (apiv1.RulesetStatus, error) {
	return d.tenant.GetRulesetStatus(t.Context(), proxiedTenant, client.RulesetStatusOptions{})
}

// awaitLive waits until every node runs a ruleset newer than before.
func (d *proxiedCluster) awaitLive(t *testing.T, before fleet.Version) {
	t.Helper()
	var last apiv1.RulesetStatus
	defer func() {
		if t.Failed() {
			t.Logf("status: %+v; before: %+v", last, before)
		}
	}()
	eventually(t, "the rules are live on 2/2 nodes", func() bool {
		s, err := d.rulesetStatus(t)
		last = s
		return err == nil && s.Version.Compare(before) > 0 && s.Nodes == 2 && s.Live == 2 && len(s.Waiting) == 0
	})
	for _, e := range d.edges {
		if got := e.metric(t, `edgefleet_node_manifest_generation{kind="ruleset"}`); got != float64(last.Version.Generation) {
			t.Errorf("%s serves generation %v, status reports %d", e.id, got, last.Version.Generation)
		}
	}
}

// converge adds a rule and verifies that every node enforces it as soon as the status reports it live.
func (d *proxiedCluster) converge(t *testing.T) (path string) {
	t.Helper()
	before, err := d.rulesetStatus(t)
	if err != nil {
		t.Fatal(err)
	}
	path = d.addRule(t)
	d.awaitLive(t, before.Version)
	for _, v := range d.clients {
		v.expect(t, http.StatusForbidden, path)
	}
	return path
}

// blobs returns how many blobs each edge fetched by a transport.
func (d *proxiedCluster) blobs(t *testing.T, transport string) (n []float64) {
	t.Helper()
	for _, e := range d.edges {
		n = append(n, e.metric(t, fmt.Sprintf(`edgefleet_node_blobs_total{result="ok",transport=%q}`, transport)))
	}
	return n
}

// checkTransport verifies that run makes the nodes fetch no blobs over the blocked transport, and at least one if the
// open transport is HTTPS. Over NATS, small changes are inlined with their manifests.
func (d *proxiedCluster) checkTransport(t *testing.T, open, blocked string, run func()) {
	t.Helper()
	before, blockedBefore := d.blobs(t, open), d.blobs(t, blocked)
	run()
	after, blockedAfter := d.blobs(t, open), d.blobs(t, blocked)
	for i := range after {
		if open == "https" && after[i] <= before[i] || blockedAfter[i] != blockedBefore[i] {
			t.Errorf("%s fetched %v blobs by %s and %v by %s", d.edges[i].id, after[i]-before[i], open,
				blockedAfter[i]-blockedBefore[i], blocked)
		}
	}
}

// awaitConnected waits until every node's NATS connection gauge equals want.
func (d *proxiedCluster) awaitConnected(t *testing.T, want float64) {
	t.Helper()
	for _, e := range d.edges {
		eventually(t, fmt.Sprintf("%s is connected: %v", e.id, want), func() bool {
			got, ok := series(t, e.at(9180))["edgefleet_node_session_connected"]
			return ok && got == want
		})
	}
}

func TestConvergence(t *testing.T) {
	t.Parallel()
	d := newProxiedCluster(t, sharedFleet(t), "www.apart.example", "4s")
	var paths []string
	ok := t.Run("NATS only", func(t *testing.T) {
		d.api.block()
		defer d.api.unblock()
		d.awaitConnected(t, 1)
		d.checkTransport(t, "nats", "https", func() { paths = append(paths, d.converge(t)) })
	})
	ok = ok && t.Run("HTTPS only", func(t *testing.T) {
		d.nats.block()
		defer d.nats.unblock()
		d.awaitConnected(t, 0)
		d.checkTransport(t, "https", "nats", func() { paths = append(paths, d.converge(t)) })
		d.checkStayUp(t, 6*time.Second)
	})
	ok = ok && t.Run("both transports blocked", func(t *testing.T) {
		d.testIsolation(t, paths)
	})
	ok = ok && t.Run("data manifest covers node traffic", d.testDataManifest)
	if !ok {
		t.Fatal("later steps depend on the failed step")
	}
}

// checkStayUp keeps changing rules for longer than reap_after and verifies that no node was marked down.
func (d *proxiedCluster) checkStayUp(t *testing.T, during time.Duration) {
	t.Helper()
	start := time.Now()
	for time.Since(start) < during {
		d.converge(t)
	}
	ns, err := d.operator.ListNodes(t.Context(), client.NodeFilter{})
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range ns {
		if n.Observed.State != fleet.NodeUp || n.Observed.Since.After(start) {
			t.Errorf("%s is %s since %s: it was marked down although it reports over HTTPS", n.ID, n.Observed.State,
				n.Observed.Since)
		}
	}
}

// testIsolation blocks both transports, restarts a node and reconnects. paths are the paths that existing rules block.
func (d *proxiedCluster) testIsolation(t *testing.T, paths []string) {
	t.Helper()
	d.awaitConnected(t, 1)
	before, err := d.rulesetStatus(t)
	if err != nil {
		t.Fatal(err)
	}
	d.api.block()
	d.nats.block()
	d.awaitConnected(t, 0)
	late := d.addRule(t)
	page := marker("alone")
	d.checkLastKnownGood(t, page+"-before", paths, late)
	for _, e := range d.edges {
		eventually(t, e.id+" has spooled the events", func() bool { return e.metric(t, "edgefleet_spool_events") > 0 })
	}
	d.edges[0].kill(t)
	d.edges[0].start("")
	eventually(t, "the killed node serves again", func() bool {
		status, _, err := d.clients[0].get(t.Context(), "https", "/")
		return err == nil && status == http.StatusOK
	})
	d.checkLastKnownGood(t, page+"-after", paths, late)

	d.api.unblock()
	d.nats.unblock()
	d.awaitLive(t, before.Version)
	for i, v := range d.clients {
		v.expect(t, http.StatusForbidden, late)
		for _, when := range []string{"-before", "-after"} {
			at := page + when + d.edges[i].id
			eventually(t, "the event of "+at, func() bool {
				e, ok := eventOf(t, d.tenant, proxiedTenant, at)
				return ok && string(e.NodeID) == d.edges[i].id
			})
		}
	}
}

// checkLastKnownGood verifies that every node serves, blocks an attack and the given paths, and does not yet block
// late.
func (d *proxiedCluster) checkLastKnownGood(t *testing.T, page string, paths []string, late string) {
	t.Helper()
	for i, v := range d.clients {
		v.expect(t, http.StatusOK, "/")
		v.expect(t, http.StatusOK, late)
		v.expect(t, http.StatusForbidden, attack(page+d.edges[i].id))
		for _, p := range paths {
			v.expect(t, http.StatusForbidden, p)
		}
	}
}
