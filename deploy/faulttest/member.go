package faulttest

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/membership"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Failpoint is a point in the code at which a member can be killed.
type Failpoint string

// Failpoints of the in-process cluster.
const (
	// BeforeApply is between committing an entry and applying it to the FSM. AfterApply is right after it is applied.
	BeforeApply Failpoint = "before apply"
	AfterApply  Failpoint = "after apply"
	// MidSnapshot is during the write of a snapshot.
	MidSnapshot Failpoint = "mid-snapshot"
	// BeforePublish is between committing manifests and publishing them to the nodes.
	BeforePublish Failpoint = "between commit and publish"
)

// Failpoints lists all failpoints of the in-process cluster.
var Failpoints = []Failpoint{BeforeApply, AfterApply, MidSnapshot, BeforePublish}

// settleTime exceeds the maximum latency of an append on a slow disk.
const settleTime = 600 * time.Millisecond

// member is the state of a member that persists across restarts.
type member struct {
	id      fleet.MemberID
	cluster *Cluster
	disk    *Disk
	// skew is the member's clock offset in nanoseconds.
	skew atomic.Int64

	// lock serializes starts and stops. It is a channel because goroutines blocked on a mutex would stop the fake
	// clock.
	lock chan struct{}
	run  atomic.Pointer[process] // nil while the member is down
}

// process is one run of a member, from start to stop or crash.
type process struct {
	*member
	mount *mount
	store *state.Store
	node  *consensus.Node
	tel   *observability.Telemetry
	raft  server.Consensus
	// api is set once the member has the cluster record.
	api atomic.Pointer[api.API]

	dead   atomic.Bool
	armed  atomic.Pointer[Failpoint]
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func (m *member) now() time.Time { return time.Now().Add(time.Duration(m.skew.Load())) }

// start starts a process from the member's disk. m.lock must be held.
func (m *member) start() error {
	p := &process{member: m, store: state.New(), tel: observability.Discard()}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.mount = m.disk.mount(func() { p.failpoint(MidSnapshot) })
	m.cluster.Ledger.Restarted(m.id)
	node, err := consensus.OpenOn(consensus.Options{
		Member: m.id, FSM: &recordingFSM{FSM: fsm.New(p.store), process: p}, Telemetry: p.tel,
		SnapshotThreshold: 48, SnapshotInterval: time.Second, TrailingLogs: 24, VerifyEvery: 16,
	}, consensus.Seams{
		Stream: m.cluster.Net.Join(m.id), Logs: p.mount, Stable: p.mount, Snapshots: p.mount, Applied: m.disk.applied,
	})
	if err != nil {
		m.cluster.Net.Leave(m.id)
		return fmt.Errorf("start %s: %w", m.id, err)
	}
	p.node, p.raft = node, membership.NewRaft(membership.RaftOptions{Node: node, Member: m.id})
	p.wg.Go(p.serve)
	m.run.Store(p)
	return nil
}

// serve waits for the cluster record, sets up keys and the API, and runs the leader loops whenever the member is the
// leader.
func (p *process) serve() {
	for {
		ws := p.store.Watch(state.Clusters)
		if _, ok := p.store.Read().Cluster(); ok {
			break
		}
		if ws.WatchCtx(p.ctx) != nil {
			return
		}
	}
	rec, _ := p.store.Read().Cluster()
	k, err := keys.Open(rec, p.cluster.kek)
	if err != nil {
		p.cluster.fail("open keys of %s: %v", p.id, err)
		return
	}
	segments, err := audit.Open(audit.Options{
		Dir: filepath.Join(p.cluster.dir, string(p.id)), State: p.store, Telemetry: p.tel,
		Fetch: func(context.Context, fleet.AuditSegment) ([]byte, error) { return nil, ErrConnBroken },
	})
	if err != nil {
		p.cluster.fail("open audit segments of %s: %v", p.id, err)
		return
	}
	p.wg.Go(func() { _ = segments.Run(p.ctx) }) // runs until the process stops
	lib := blobs.New(p.store, k)
	alive := nodes.New(nodes.Options{State: p.store, Proposer: p.raft, Now: p.now})
	p.api.Store(api.New(api.Options{
		Member: p.id, State: p.store, Consensus: p.raft, Keys: k, Library: lib, Report: alive.Report,
		SupervisorReport: alive.ReportSupervisor, Audit: segments,
		Checks:       func(context.Context) []fleet.Check { return nil },
		PointsToEdge: func(context.Context, fleet.Host) (bool, error) { return false, nil },
		Recheck:      func(fleet.HostName) {},
		Forward:      &forwardTransport{cluster: p.cluster, from: p.id, process: p},
		Telemetry:    p.tel, Now: p.now, ClientCAs: x509.NewCertPool(),
	}))
	err = p.node.RunLeader(p.ctx, func(ctx context.Context) error {
		p.cluster.Ledger.RecordLeader(p.id, p.node.Stats().Term)
		loop := &manifests.Loop{State: p.store, Library: lib, Proposer: manifestProposer{p}, Publish: p.publish, Now: p.now}
		var loops sync.WaitGroup
		loops.Go(func() { runWithRestart(ctx, loop.Run) })
		loops.Go(func() { runWithRestart(ctx, alive.Run) })
		loops.Wait()
		return nil
	})
	if err != nil && !errors.Is(err, fleet.ErrUnavailable) {
		p.cluster.fail("run leader loops of %s: %v", p.id, err)
	}
}

// runWithRestart restarts a failed loop after one second, like a real member.
func runWithRestart(ctx context.Context, run func(context.Context) error) {
	for ctx.Err() == nil {
		_ = run(ctx) // usually fails for lack of a quorum
		_ = sleep(ctx, time.Second)
	}
}

// manifestProposer triggers the BeforePublish failpoint after each successful proposal.
type manifestProposer struct{ *process }

func (h manifestProposer) Propose(ctx context.Context, header command.Header, b command.Body) (any, error) {
	out, err := h.raft.Propose(ctx, header, b)
	if err == nil {
		h.failpoint(BeforePublish)
	}
	return out, err
}

// publish stands in for the NATS bus. It passes each published manifest to the ledger for validation.
func (p *process) publish(_ string, data []byte) error {
	if p.dead.Load() {
		return errKilled
	}
	var set fleet.ManifestSet
	if err := json.Unmarshal(data, &set); err != nil {
		return err
	}
	for _, signed := range set.Manifests {
		p.cluster.recordPublished(p.id, signed)
	}
	return nil
}

// failpoint kills the process if the given failpoint is armed.
func (p *process) failpoint(at Failpoint) {
	if armed := p.armed.Load(); armed != nil && *armed == at && p.armed.CompareAndSwap(armed, nil) {
		p.kill()
	}
}

// kill simulates a crash: the process can no longer write to disk or use the network. Call stop to clean up.
func (p *process) kill() {
	if p.dead.Swap(true) {
		return
	}
	p.mount.kill()
	p.cluster.Net.Leave(p.id)
	p.cancel()
}

// stop kills the process and waits for its goroutines.
func (p *process) stop() {
	p.kill()
	// On shutdown, Raft never responds to requests that arrived during a log write. Wait for the write to finish.
	time.Sleep(settleTime)
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	if err := p.node.Crash(ctx); err != nil && !errors.Is(err, ErrConnBroken) {
		p.cluster.fail("stop %s: %v", p.id, err)
	}
	p.wg.Wait()
	p.checkLog()
}

// checkLog fails the run if the member detected that its log differs from the leader's. No fault in this harness alters
// written entries.
func (p *process) checkLog() {
	if reason := p.tel.Health.Ready()["raft_log"]; strings.Contains(reason, "differ from the leader's") {
		p.cluster.fail("log of %s: %s", p.id, reason)
	}
}

// shutdown stops the member gracefully.
func (p *process) shutdown() {
	p.cancel()
	p.wg.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	_ = p.node.Close(ctx) // if the leadership transfer fails, the others hold an election
	p.checkLog()
	p.dead.Store(true)
	p.mount.kill()
}

// running returns the member's process, or nil while it is down.
func (m *member) running() *process { return m.run.Load() }

// down stops the member's process with the given function.
func (m *member) down(stop func(*process)) {
	m.lock <- struct{}{}
	defer func() { <-m.lock }()
	m.downLocked(stop)
}

// downLocked is like down, but m.lock must be held.
func (m *member) downLocked(stop func(*process)) {
	if p := m.run.Swap(nil); p != nil {
		stop(p)
	}
}

// up restarts the member unless it is running with a working disk.
func (m *member) up() error {
	m.lock <- struct{}{}
	defer func() { <-m.lock }()
	if p := m.running(); p != nil && !p.dead.Load() && !p.mount.failed() {
		p.armed.Store(nil)
		return nil
	}
	m.downLocked((*process).stop)
	return m.start()
}

// recordingFSM records every applied entry in the ledger and triggers the apply failpoints. It does not support
// batching.
type recordingFSM struct {
	raft.FSM
	process *process
}

// Apply implements raft.FSM.
func (m *recordingFSM) Apply(l *raft.Log) any {
	m.process.failpoint(BeforeApply)
	out := m.FSM.Apply(l)
	m.process.cluster.Ledger.Applied(m.process.id, m.process.store.Read(), false)
	m.process.mount.setApplied(l.Index)
	m.process.failpoint(AfterApply)
	return out
}

// Restore implements raft.FSM.
func (m *recordingFSM) Restore(rc io.ReadCloser) error {
	before := m.process.store.Read().Index()
	if err := m.FSM.Restore(rc); err != nil {
		return err
	}
	m.process.cluster.logf("%s: restored snapshot at index %d, was at index %d", m.process.id,
		m.process.store.Read().Index(), before)
	m.process.cluster.Ledger.Applied(m.process.id, m.process.store.Read(), true)
	return nil
}

// errConnRefused means that the connection was refused, so the request was not sent.
var errConnRefused = errors.New("connection refused")

// forwardTransport carries API requests between members in memory, subject to network faults.
type forwardTransport struct {
	cluster *Cluster
	from    fleet.MemberID
	process *process
}

// RoundTrip implements http.RoundTripper.
func (w *forwardTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	to := fleet.MemberID(r.URL.Host)
	if err := w.cluster.Net.Transmit(r.Context(), w.from, to); err != nil {
		return nil, err
	}
	leaf, ca, err := w.cluster.certificate(w.from)
	if err != nil {
		return nil, err
	}
	in := r.Clone(r.Context())
	in.RequestURI, in.RemoteAddr = r.URL.RequestURI(), "192.0.2.1:1"
	in.TLS = &tls.ConnectionState{
		PeerCertificates: []*x509.Certificate{leaf}, VerifiedChains: [][]*x509.Certificate{{leaf, ca}},
	}
	res, err := w.cluster.members[to].handle(in)
	if err != nil {
		return nil, err
	}
	if w.process.dead.Load() {
		return nil, errKilled
	}
	return res, w.cluster.Net.Transmit(r.Context(), to, w.from)
}

// handle serves a request on the member. An error simulates a broken connection.
func (m *member) handle(r *http.Request) (*http.Response, error) {
	p := m.running()
	if p == nil || p.dead.Load() || p.api.Load() == nil {
		return nil, errConnRefused
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)() // the connection breaks when the process dies
	r = r.WithContext(ctx)
	rec := httptest.NewRecorder()
	done := make(chan struct{})
	p.wg.Go(func() {
		defer close(done)
		p.api.Load().ServeHTTP(rec, r)
	})
	select {
	case <-done:
	case <-r.Context().Done():
		return nil, context.Cause(r.Context())
	}
	if p.dead.Load() {
		return nil, ErrConnBroken
	}
	return rec.Result(), nil
}

// response is an API response as seen by a client.
type response struct {
	status    int
	requestID string
	// replayed reports that the change had already been made with the same idempotency key.
	replayed bool
	body     []byte
}

// call sends a client's request to a member.
func (c *Cluster) call(
	ctx context.Context, rng *rand.Rand, to fleet.MemberID, token string, q request, body any,
) (response, error) {
	var b []byte
	if body != nil {
		var err error
		if b, err = json.Marshal(body); err != nil {
			return response{}, err
		}
	}
	r, err := http.NewRequestWithContext(ctx, q.method, "https://"+string(to)+q.path, bytes.NewReader(b))
	if err != nil {
		return response{}, err
	}
	r.RequestURI, r.RemoteAddr = r.URL.RequestURI(), "192.0.2.2:1"
	r.Header.Set("Content-Type", "application/json")
	for name, value := range map[string]string{"If-Match": q.match, "Idempotency-Key": q.key} {
		if value != "" {
			r.Header.Set(name, value)
		}
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	if err := sleep(ctx, time.Duration(rng.IntN(2000))*time.Microsecond); err != nil {
		return response{}, err
	}
	res, err := c.members[to].handle(r)
	if err != nil {
		return response{}, err
	}
	defer func() { _ = res.Body.Close() }()
	out := response{
		status: res.StatusCode, requestID: res.Header.Get("X-Request-Id"),
		replayed: res.Header.Get("Idempotency-Replayed") == "true",
	}
	out.body, err = io.ReadAll(res.Body)
	return out, err
}
