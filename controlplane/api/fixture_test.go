package api_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// testTimeout is a generous limit for conditions that are normally met quickly.
const testTimeout = 2 * time.Minute

// fixture is a cluster with real TLS, state machines and stores. A shared log replaces Raft.
type fixture struct {
	t       *testing.T
	log     *sharedLog
	cluster fleet.ClusterRecord
	keys    *keys.Keys
	// kek holds the active key and a newer key.
	kek *keyring.KEK
	// memberKEKs overrides the keys that each member reports. By default a member has all of them.
	memberKEKs atomic.Pointer[func(fleet.MemberID) ([]string, error)]
	operator   string
	recovery   ed25519.PrivateKey
	members    []*member
	// pointing and pointingErr set the result of the DNS check for every host.
	pointing    atomic.Bool
	pointingErr atomic.Bool
	reports     chan fleet.Report
	// originOutages overrides the origin outages that nodes report.
	originOutages func(fleet.HostName) (map[fleet.NodeID][]fleet.EjectedOrigin, []fleet.NodeID)
	// uninspected is the count that nodes report for every host.
	uninspected fleet.Uninspected
}

type member struct {
	id      fleet.MemberID
	addr    string
	api     *api.API
	server  *http.Server
	state   *state.Store
	events  *events.Store
	usage   *usage.Store
	library *blobs.Library
	audit   *audit.Log
	logs    *logBuffer
	tel     *observability.Telemetry
	crashes atomic.Int32
}

// sharedLog adds leadership and fault injection to the log that all members share.
type sharedLog struct {
	mu     sync.Mutex
	raft   *fsmtest.Log
	leader fleet.MemberID
	fail   error
	// readIndex, if set, replaces ReadIndex.
	readIndex func() (uint64, error)
	// settled, if set, replaces Settled.
	settled func(fleet.MemberID) error
	// beforePropose, if set, runs before every proposal and can fail it.
	beforePropose func(fleet.MemberID) error
	members       []*replica
	// staleVoters are Raft voters that are no longer in the state.
	staleVoters map[fleet.MemberID]bool
}

type replica struct {
	log     *sharedLog
	id      fleet.MemberID
	state   *state.Store
	machine *fsmtest.Replica
	// lastContactMS is the time since the last leader contact, or nil if there was none.
	lastContactMS *int64
}

func (r *replica) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	if r.log.fail != nil {
		return nil, r.log.fail
	}
	if r.log.beforePropose != nil {
		if err := r.log.beforePropose(r.id); err != nil {
			return nil, err
		}
	}
	if r.log.leader != r.id {
		return nil, fleet.NewError(fleet.ErrUnavailable, "", "%s is not the leader", r.id)
	}
	return r.log.raft.Propose(ctx, h, b)
}

func (r *replica) ReadIndex(context.Context) (uint64, error) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	if r.log.readIndex != nil {
		return r.log.readIndex()
	}
	return r.state.Read().Index(), nil
}

func (r *replica) WaitCaughtUp(context.Context) error {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	if r.log.settled != nil {
		return r.log.settled(r.id)
	}
	return nil
}

func (r *replica) Leader() (fleet.MemberID, bool) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	return r.log.leader, r.log.leader == r.id
}

func (r *replica) Status() (term, index uint64) { return 1, r.state.Read().Index() }

func (r *replica) Suffrage() (map[fleet.MemberID]string, error) {
	s := map[fleet.MemberID]string{}
	for _, m := range r.log.members {
		s[m.id] = "voter"
	}
	return s, nil
}

func (*replica) Admit(_ context.Context, _ fleet.MemberID, _ string, known func() error) error {
	return known()
}

func (r *replica) Remove(_ context.Context, id fleet.MemberID, retire func() error) error {
	err := retire()
	if err == nil {
		r.log.mu.Lock()
		defer r.log.mu.Unlock()
		delete(r.log.staleVoters, id)
	}
	return err
}

// TransferLeadership makes the given member the leader, if any.
func (r *replica) TransferLeadership(_ context.Context, to fleet.MemberID) error {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	if to != "" {
		r.log.leader = to
	}
	return nil
}

// stats returns the replica's Raft role and configured last contact.
func (r *replica) stats() apiv1.RaftStats {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	if r.log.leader == r.id {
		return apiv1.RaftStats{Member: r.id, State: "leader"}
	}
	return apiv1.RaftStats{Member: r.id, State: "follower", LastContactMS: r.lastContactMS}
}

// cutOff sets a member's time since leader contact in milliseconds. nil means never.
func (f *fixture) cutOff(i int, ms *int64) {
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	f.log.members[i].lastContactMS = ms
}

// lag pauses or resumes a member's log application.
func (f *fixture) lag(i int, lags bool) {
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	f.log.members[i].machine.SetPaused(lags)
}

func (f *fixture) lead(id fleet.MemberID) {
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	f.log.leader = id
}

// propose commits a command directly, like the leader's loops.
func (f *fixture) propose(b command.Body) {
	f.t.Helper()
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	_, err := f.log.raft.Propose(f.t.Context(),
		command.Header{Time: time.Now().UTC(), Actor: fleet.Actor{Name: "test", Party: fleet.Vendor}}, b)
	if err != nil {
		f.t.Fatalf("%s: %v", b.Type(), err)
	}
}

// finishDeletions completes pending host deletions, like the leader's deletion loop.
func (f *fixture) finishDeletions() {
	f.t.Helper()
	for _, h := range f.members[0].state.Read().HostsDeleting() {
		f.propose(command.HostDelete{Name: h.Name, Tenant: h.Tenant})
	}
}

// open starts a cluster of n members with m1 as the leader and one operator token.
func open(t *testing.T, n int, change ...func(*http.Server)) *fixture {
	t.Helper()
	f := &fixture{t: t, log: &sharedLog{raft: fsmtest.NewLog()}, reports: make(chan fleet.Report, 16)}
	kek := twoKEKs(t)
	f.kek = kek
	recovery, private, err := ed25519.GenerateKey(rand.Reader)
	must(t, err)
	f.recovery = private
	f.cluster, err = keys.Generate("c-test", "edge.example", kek, recovery, time.Now())
	must(t, err)
	f.keys, err = keys.Open(f.cluster, kek)
	must(t, err)
	for i := range n {
		f.addMember(fleet.MemberID("m"+string(rune('1'+i))), change)
	}
	rec, text := api.NewToken(fleet.Token{Role: fleet.RoleOperator})
	f.operator = text
	f.propose(command.ClusterInit{Cluster: f.cluster, Member: f.members[0].record(), Token: rec})
	for _, m := range f.members[1:] {
		f.propose(command.MemberPut{Member: m.record()})
	}
	f.lead("m1")
	kek.Use(func() string {
		c, _ := f.members[0].state.Read().Cluster()
		return c.KEK()
	})
	return f
}

// twoKEKs returns a keyring with an initial and a newer key-encryption key.
func twoKEKs(t *testing.T) *keyring.KEK {
	t.Helper()
	path := filepath.Join(t.TempDir(), "kek")
	first, err := keyring.NewKEK()
	must(t, err)
	must(t, first.Save(path))
	both, err := keyring.AddKEK(path)
	must(t, err)
	return both
}

func (m *member) record() fleet.Member {
	return fleet.Member{
		ID: m.id, API: m.addr, Raft: m.addr, NATS: m.addr, NATSRoute: m.addr, DNS: m.addr, Format: command.Format,
	}
}

func (f *fixture) addMember(id fleet.MemberID, change []func(*http.Server)) {
	f.t.Helper()
	t := f.t
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	m := &member{id: id, addr: ln.Addr().String(), state: state.New(), logs: &logBuffer{}}
	m.events, err = events.Open(events.Options{Dir: t.TempDir()})
	must(t, err)
	t.Cleanup(func() { _ = m.events.Close() })
	tel, err := observability.Setup(t.Context(), observability.Options{Service: "test", LogLevel: "debug", Output: m.logs})
	must(t, err)
	m.tel = tel
	r := &replica{log: f.log, id: id, state: m.state, machine: f.log.raft.AddReplica(m.state)}
	f.log.members = append(f.log.members, r)
	ca, err := mtls.PoolFromPEM([]byte(f.cluster.MemberCA), []byte(f.cluster.NodeCA))
	must(t, err)
	m.library = blobs.New(m.state, f.keys)
	m.audit, err = audit.Open(audit.Options{
		Dir: t.TempDir(), State: m.state, Telemetry: tel,
		Fetch: func(context.Context, fleet.AuditSegment) ([]byte, error) { return nil, errors.New("no other member") },
	})
	must(t, err)
	cert := f.memberCert(id)
	m.usage = usage.New(func(name fleet.HostName) (fleet.TenantID, bool) {
		h, ok := m.state.Read().Host(name)
		return h.Tenant, ok
	}, time.Now)
	m.api = api.New(api.Options{
		Member: id, State: m.state, Consensus: r, Keys: f.keys, Library: m.library, Events: m.events,
		Usage: m.usage, Audit: m.audit,
		Files: &blobs.Files{Dir: t.TempDir(), State: m.state, Now: time.Now, Fetch: func(context.Context, fleet.Digest, io.Writer) error {
			return fleet.NewError(fleet.ErrNotFound, "digest", "no member stores the file")
		}},
		Report: func(r fleet.Report) { f.reports <- r },
		SupervisorReport: func(n fleet.NodeID, h fleet.SupervisorReport) {
			f.reports <- fleet.Report{Node: n, Supervisor: &h}
		},
		OriginOutages: func(h fleet.HostName) (map[fleet.NodeID][]fleet.EjectedOrigin, []fleet.NodeID) {
			if f.originOutages == nil {
				return nil, nil
			}
			return f.originOutages(h)
		},
		Uninspected: func(fleet.Host) fleet.Uninspected { return f.uninspected },
		Checks:      func(context.Context) []fleet.Check { return nil },
		CheckZone:   func(context.Context) []fleet.Check { return []fleet.Check{} },
		CertBudget: func() apiv1.CertBudget {
			return apiv1.CertBudget{CAs: []apiv1.CABudget{{Directory: "https://ca.example/dir", State: "ok"}}}
		},
		Zone: func() apiv1.Zone {
			return apiv1.Zone{Member: id, NameServers: []apiv1.ZoneNameServer{}, Sets: []fleet.DNSSet{}}
		}, Backups: func() fleet.BackupStatus { return fleet.BackupStatus{Member: id, Retained: []fleet.Backup{}} },
		Crash: map[bool]func(){true: func() { m.crashes.Add(1) }}[id != "m3"], // drills are disabled on m3
		PointsToEdge: func(context.Context, fleet.Host) (bool, error) {
			if f.pointingErr.Load() {
				return false, errors.New("lookup timed out")
			}
			return f.pointing.Load(), nil
		},
		ReservedNames: []fleet.HostName{"vendor.example"},
		Recheck:       func(fleet.HostName) {},
		OwnStats:      r.stats,
		Stats: func(_ context.Context, m fleet.Member) (apiv1.RaftStats, error) {
			has, err := f.kek.Names(), error(nil)
			if override := f.memberKEKs.Load(); override != nil {
				has, err = (*override)(m.ID)
			}
			return apiv1.RaftStats{Member: m.ID, State: "leader", KEKs: has}, err
		},
		Forward:   &http.Transport{TLSClientConfig: f.tls(&cert), ForceAttemptHTTP2: true},
		ClientCAs: ca, Telemetry: tel, Now: time.Now,
	})
	running, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	ended := make(chan error, 1)
	go func() { ended <- m.api.Run(running) }()
	t.Cleanup(func() {
		stop()
		must(t, <-ended)
	})
	m.server = m.api.HTTPServer(f.serverSource())
	m.server.ErrorLog = slog.NewLogLogger(tel.Logger.Handler(), slog.LevelDebug)
	for _, c := range change {
		c(m.server)
	}
	go func() { _ = m.server.ServeTLS(ln, "", "") }()
	t.Cleanup(func() { _ = m.server.Close() })
	f.members = append(f.members, m)
}

func (f *fixture) serverSource() *mtls.Source {
	f.t.Helper()
	key, err := mtls.NewKey()
	must(f.t, err)
	pem, err := f.keys.APICA.SignServer([]string{"127.0.0.1"}, key.Public(), time.Now())
	must(f.t, err)
	keyPEM, err := mtls.EncodeKey(key)
	must(f.t, err)
	dir := f.t.TempDir()
	crt, k := filepath.Join(dir, "crt"), filepath.Join(dir, "key")
	must(f.t, mtls.WriteIdentity(crt, k, pem, keyPEM))
	s, err := mtls.OpenSource(crt, k)
	must(f.t, err)
	return s
}

type signer func(key any) ([]byte, error)

func (f *fixture) certificate(sign signer) tls.Certificate {
	f.t.Helper()
	key, err := mtls.NewKey()
	must(f.t, err)
	pem, err := sign(key.Public())
	must(f.t, err)
	keyPEM, err := mtls.EncodeKey(key)
	must(f.t, err)
	c, err := tls.X509KeyPair(pem, keyPEM)
	must(f.t, err)
	return c
}

func (f *fixture) memberCert(id fleet.MemberID) tls.Certificate {
	return f.certificate(func(k any) ([]byte, error) { return f.keys.MemberCA.SignMember("c-test", id, k, time.Now()) })
}

func (f *fixture) nodeCert(id fleet.NodeID) tls.Certificate {
	return f.certificate(func(k any) ([]byte, error) { return f.keys.NodeCA.SignNode("c-test", id, k, time.Now()) })
}

// tls returns a client configuration that trusts the API CA and presents cert, if any.
func (f *fixture) tls(cert *tls.Certificate) *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: f.keys.APICA.Pool()}
	if cert != nil {
		c.Certificates = []tls.Certificate{*cert}
	}
	return c
}

// tenant creates a tenant and returns a token for it.
func (f *fixture) tenant(id fleet.TenantID, form fleet.Form) (token string) {
	f.t.Helper()
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: id, Form: form}).want(201)
	var created apiv1.TokenCreated
	f.op().call("POST", "/v1/tenants/"+string(id)+"/tokens", apiv1.TokenCreate{}).want(201).into(&created)
	return created.Secret
}

// entries returns the length of the log.
func (f *fixture) entries() int {
	return len(f.log.raft.Entries())
}

// hash returns the stored form of a secret.
func hash(secret string) []byte {
	sum := sha256.Sum256([]byte(secret))
	return sum[:]
}

// audit returns the whole audit log.
func (f *fixture) audit() []fleet.AuditEntry {
	return f.members[0].state.Read().AuditAfter("", 0, 1<<20)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var eventually = testenv.Poller{Timeout: testTimeout, Interval: 5 * time.Millisecond}.Eventually

type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}
