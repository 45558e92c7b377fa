package hosts_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"iter"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/alpn"
	"github.com/edgefleet/edgefleet/tls/certstore"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
	"github.com/edgefleet/edgefleet/tls/issuance/pebbletest"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// fixture has everything that a host needs to become active: the state machine, the manifest loop, the edge zone's DNS
// server, customer DNS, nodes on loopback and a CA. Raft and the node binary are simulated.
type fixture struct {
	*machine
	t   *testing.T
	lib *blobs.Library
	ca  *pebbletest.Pebble
	// httpPort and tlsPort are the ports of the nodes.
	httpPort, tlsPort uint16
	resolver          string

	mu           sync.Mutex
	records      map[string]string // customer CNAME records
	unresponsive map[fleet.NodeID]bool
	skew         time.Duration
}

var edgeAddrs = map[fleet.NodeID]netip.Addr{"n1": netip.MustParseAddr("127.0.0.11"), "n2": netip.MustParseAddr("127.0.0.12")}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	return newFixtureWith(t, pebble.Options{})
}

// newFixtureWith is like newFixture with custom CA options.
func newFixtureWith(t *testing.T, ca pebble.Options) *fixture {
	t.Helper()
	var nodes []fleet.Node
	for id, a := range edgeAddrs {
		nodes = append(nodes, fleet.Node{
			ID: id, Spec: fleet.NodeSpec{Group: fleet.DefaultGroup, Region: fleet.DefaultRegion, Addresses: []netip.Addr{a}},
			Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true},
		})
	}
	w := &fixture{machine: newMachine(t, nodes...), t: t, records: map[string]string{}, unresponsive: map[fleet.NodeID]bool{}}
	w.tenant(t, "acme")
	w.lib = blobs.New(w.state, w.keys)
	h := &manifests.Loop{
		State: w.state, Library: w.lib, Proposer: w.machine, Publish: func(string, []byte) error { return nil }, Now: w.now,
	}
	w.background(h.Run)
	w.background(w.acknowledge)
	w.httpPort = listenAll(t, func(l net.Listener) { _ = http.Serve(l, http.HandlerFunc(w.serveHTTP01)) })
	w.tlsPort = listenAll(t, func(l net.Listener) {
		_ = http.Serve(tls.NewListener(l, &tls.Config{
			GetCertificate: w.certificate, GetConfigForClient: w.tlsALPN01Config,
		}), http.NotFoundHandler())
	})
	zoneServer, err := dns.Listen(dns.Options{
		Listen: "127.0.0.1:0", Source: zoneSource{w.state}, Telemetry: observability.Discard(),
	})
	if err != nil {
		t.Fatal(err)
	}
	w.background(zoneServer.Run)
	w.resolver = w.startResolver(zoneServer.Addr().String())
	ca.Resolver, ca.HTTPPort, ca.TLSPort = w.resolver, int(w.httpPort), int(w.tlsPort)
	w.ca = pebbletest.Start(t, ca)
	return w
}

// background runs work until the test ends.
func (w *fixture) background(work func(context.Context) error) {
	w.t.Helper()
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error, 1)
	go func() { done <- work(ctx) }()
	w.t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			w.t.Error(err)
		}
	})
}

func (w *fixture) now() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Now().UTC().Add(w.skew)
}

func (w *fixture) setRecords(records ...fleet.Record) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range records {
		w.records[r.Name+"."] = r.Value + "."
	}
}

func (w *fixture) setUnresponsive(id fleet.NodeID, unresponsive bool) {
	w.mu.Lock()
	w.unresponsive[id] = unresponsive
	w.mu.Unlock()
}

// acknowledge simulates nodes that apply and acknowledge every committed manifest immediately.
func (w *fixture) acknowledge(ctx context.Context) error {
	for ctx.Err() == nil {
		ws := w.state.Watch(state.Manifests)
		m, ok := w.state.Read().Manifest(fleet.DefaultGroup, fleet.ManifestCerts)
		var cmd command.NodesReport
		for _, n := range w.state.Read().Nodes() {
			w.mu.Lock()
			unresponsive := w.unresponsive[n.ID]
			w.mu.Unlock()
			if r, _ := n.Observed.Manifest(fleet.ManifestCerts); !ok || unresponsive || r.Version == m.Version {
				continue
			}
			n.Observed.Manifests = []fleet.ManifestReport{{Kind: fleet.ManifestCerts, Version: m.Version, Root: m.Root}}
			cmd.Reports = append(cmd.Reports, command.NodeReport{ID: n.ID, Observed: n.Observed})
		}
		if len(cmd.Reports) > 0 {
			if _, err := w.Propose(ctx, leader.Header("nodes", w.now()), cmd); err != nil {
				return err
			}
		}
		pause, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		_ = ws.WatchCtx(pause) // a change and a timeout both start the next round
		cancel()
	}
	return nil
}

// serveHTTP01 simulates port 80 of the nodes. An unresponsive node does not have the challenge response.
func (w *fixture) serveHTTP01(rw http.ResponseWriter, r *http.Request) {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	w.mu.Lock()
	for id, a := range edgeAddrs {
		if local != nil && strings.HasPrefix(local.String(), a.String()+":") && w.unresponsive[id] {
			w.mu.Unlock()
			http.NotFound(rw, r)
			return
		}
	}
	w.mu.Unlock()
	for _, c := range w.state.Read().Challenges() {
		if c.Type == fleet.ChallengeHTTP01 && strings.HasSuffix(r.URL.Path, "/"+c.Token) && strings.Split(r.Host,
			":")[0] == string(c.Host) {
			_, _ = io.WriteString(rw, c.Response) // a write error shows as a failed validation
			return
		}
	}
	http.NotFound(rw, r)
}

// tlsALPN01Config returns the TLS configuration for a TLS-ALPN-01 validation.
func (w *fixture) tlsALPN01Config(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if !alpn.IsChallenge(hello) {
		return nil, nil
	}
	all := w.state.Read().ChallengesOf(fleet.HostName(hello.ServerName), fleet.ChallengeTLSALPN01)
	if len(all) == 0 {
		return nil, errors.New("no answer")
	}
	cert, err := alpn.Certificate(all[0].Host, all[0].Response)
	if err != nil {
		return nil, err
	}
	return alpn.Config(cert), nil
}

func (w *fixture) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c, ok := w.state.Read().Certificate(fleet.HostName(hello.ServerName))
	if !ok {
		return nil, errors.New("unknown name")
	}
	key, err := w.kek.Open(c.Key, keyring.CertKeyAAD(c.Tenant, c.Host, c.SPKI, c.Generation))
	if err != nil {
		return nil, err
	}
	private, err := x509.ParsePKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: chainDER(c.Chain), PrivateKey: private}, nil
}

// startResolver starts a recursive resolver for the customer CNAME records and the edge zone.
func (w *fixture) startResolver(authoritative string) string {
	w.t.Helper()
	handler := mdns.HandlerFunc(func(rw mdns.ResponseWriter, req *mdns.Msg) {
		m := new(mdns.Msg).SetReply(req)
		q := req.Question[0]
		name := q.Name
		for range 8 {
			w.mu.Lock()
			target := w.records[name]
			w.mu.Unlock()
			if target == "" {
				break
			}
			m.Answer = append(m.Answer, &mdns.CNAME{
				Hdr: mdns.RR_Header{Name: name, Rrtype: mdns.TypeCNAME, Class: mdns.ClassINET}, Target: target,
			})
			if name = target; q.Qtype == mdns.TypeCNAME {
				break
			}
		}
		if mdns.IsSubDomain(string(zone)+".", name) && q.Qtype != mdns.TypeCNAME {
			in, err := mdns.Exchange(new(mdns.Msg).SetQuestion(name, q.Qtype), authoritative)
			if err != nil {
				m.Rcode = mdns.RcodeServerFailure
			} else {
				m.Answer, m.Rcode = append(m.Answer, in.Answer...), in.Rcode
			}
		}
		_ = rw.WriteMsg(m) // a write error shows as a missing answer
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	p, err := net.ListenPacket("udp", l.Addr().String())
	if err != nil {
		w.t.Fatal(err)
	}
	for _, s := range []*mdns.Server{{Listener: l, Handler: handler}, {PacketConn: p, Handler: handler}} {
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		go func() { _ = s.ActivateAndServe() }()
		<-started
		w.t.Cleanup(func() { _ = s.Shutdown() })
	}
	return l.Addr().String()
}

// loop returns a host loop configured as in production. The optional wrap modifies its options.
func (w *fixture) loop(wrap func(*hosts.Options)) *hosts.Loop {
	w.t.Helper()
	tel := observability.Discard()
	ch := &hosts.Challenges{
		State: w.state, Proposer: w.machine, Fetch: w.lib.Blob, Now: w.now, Settle: time.Millisecond,
		AckTimeout: 2 * time.Second,
	}
	issuer, err := issuance.New(issuance.Options{
		Directory: w.ca.Directory, Roots: w.ca.Roots, Email: "ops@example.com", Challenges: ch, Telemetry: tel,
		Storage: certstore.New(&hosts.Accounts{State: w.state, Proposer: w.machine, Now: w.now}, w.kek),
	})
	if err != nil {
		w.t.Fatal(err)
	}
	o := hosts.Options{
		State: w.state, Proposer: w.machine, Fetch: w.lib.Blob,
		Resolver: &check.Resolver{Servers: []string{w.resolver}},
		CAs:      []hosts.CA{{Directory: w.ca.Directory, Issuer: issuer, Identity: issuer.Identity}}, Challenges: ch,
		Sealer: w.kek, Handshake: hosts.NewHandshake(w.ca.IssuerRoots(w.t), w.tlsPort), Roots: w.ca.IssuerRoots(w.t),
		Telemetry: tel, Scale: 0.01, Now: w.now,
	}
	if wrap != nil {
		wrap(&o)
	}
	l, err := hosts.New(o)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		if u := tel.Undeclared(); len(u) > 0 {
			w.t.Error(u)
		}
	})
	return l
}

// zoneSource serves the edge zone from the state.
type zoneSource struct{ state *state.Store }

func (s zoneSource) Apex() dns.Apex {
	return dns.Apex{Zone: zone, Serial: uint32(s.state.Read().Index())}
}

func (zoneSource) Zone() fleet.HostName { return zone }

func (zoneSource) Labels() iter.Seq[string] { return func(func(string) bool) {} }

func (s zoneSource) Label(label string) ([]dns.Edge, bool) {
	l, ok := s.state.Read().Label(label)
	var edges []dns.Edge
	nodes := dns.Serving(fleet.DNSSet{}, false, s.state.Read().Nodes(), nil)
	for _, c := range s.state.Read().ChallengesOfHost(l.Host) {
		nodes = dns.Without(nodes, c.ExcludedNodes(time.Now()))
	}
	for _, n := range nodes {
		edges = append(edges, dns.Edge{Addrs: n.Spec.Addresses, Weight: n.Spec.EffectiveWeight()})
	}
	return edges, ok
}

func (s zoneSource) DCV(label string) (values []string, ok, current bool) {
	v := s.state.Read()
	_, ok = v.Label(label)
	for _, c := range v.Challenges() {
		if h, _ := v.Host(c.Host); c.Type == fleet.ChallengeDNS01 && h.Desired.DCV() == label {
			values = append(values, c.Response)
		}
	}
	return values, ok, true
}

// machine is a real state machine that applies proposals directly, without Raft.
type machine struct {
	state *state.Store
	keys  *keys.Keys
	kek   *keyring.KEK

	mu   sync.Mutex
	raft *fsmtest.Log
	// down makes every proposal fail as if quorum were lost.
	down bool
	// loop receives the result of the loop's Run.
	loop chan error
	// check and checkDNS are the loop's Check and CheckDNS methods.
	check, checkDNS func(fleet.HostName)
}

// singleCA returns a configuration with one CA that uses the issuer i.
func singleCA(i hosts.Issuer) []hosts.CA {
	return []hosts.CA{{Directory: "https://ca.example/dir", Issuer: i}}
}

const zone = fleet.HostName("edge.example")

func newMachine(t testing.TB, nodes ...fleet.Node) *machine {
	t.Helper()
	kek, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	s := state.New()
	m := &machine{state: s, raft: fsmtest.NewLog(s), kek: kek, loop: make(chan error, 1)}
	cluster, err := keys.Generate("test", zone, kek, make([]byte, 32), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	token := fleet.TokenRecord{Token: fleet.Token{ID: "root", Role: fleet.RoleOperator}, Hash: make([]byte, fleet.HashBytes)}
	m.must(t, command.ClusterInit{Cluster: cluster, Member: fleet.Member{ID: "m1"}, Token: token})
	c, _ := s.Read().Cluster()
	if m.keys, err = keys.Open(c, kek); err != nil {
		t.Fatal(err)
	}
	tx := s.Write()
	for _, n := range nodes {
		tx.PutNode(n)
	}
	tx.Commit()
	return m
}

// Propose applies b.
func (m *machine) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if m.down {
		return nil, fleet.NewError(fleet.ErrUnavailable, "", "no quorum")
	}
	return m.raft.Propose(ctx, h, b)
}

func (m *machine) must(t testing.TB, b command.Body) {
	t.Helper()
	if _, err := m.Propose(t.Context(), command.Header{
		Time: time.Now().UTC(), Actor: fleet.Actor{Name: "test", Party: fleet.Vendor},
	}, b); err != nil {
		t.Fatalf("%s: %v", b.Type(), err)
	}
}

func (m *machine) tenant(t testing.TB, id fleet.TenantID) {
	t.Helper()
	m.must(t, command.TenantPut{
		Put: command.Put{Create: true}, ID: id,
		Spec: fleet.TenantSpec{Name: string(id), Form: fleet.SecurityEdge, Group: fleet.DefaultGroup},
	})
}

func (m *machine) host(t *testing.T, tenant fleet.TenantID, name fleet.HostName, label string) fleet.Host {
	t.Helper()
	m.must(t, command.HostPut{Put: command.Put{Create: true}, Name: name, Tenant: tenant, Label: label, Spec: fleet.HostSpec{
		Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.10"}},
	}})
	h, _ := m.state.Read().Host(name)
	return h
}

// wait blocks until ok is true, and fails the test with the host's status on timeout.
func (m *machine) wait(
	t *testing.T, name fleet.HostName, condition string, ok func(*state.View, fleet.Host) bool,
) fleet.Host {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for {
		ws := m.state.Watch(state.Hosts, state.Orders, state.Certificates, state.Challenges)
		v := m.state.Read()
		h, _ := v.Host(name)
		if ok(v, h) {
			return h
		}
		if ws.WatchCtx(ctx) != nil {
			t.Fatalf("%s did not reach %s: %+v, orders %+v", name, condition, h.Observed, v.OrdersOf(name))
		}
	}
}
