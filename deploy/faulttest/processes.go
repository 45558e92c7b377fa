package faulttest

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// diskMegabytes is the size of a member's tmpfs, enough for a few log segments and the JetStream streams.
const diskMegabytes = 160

// processTimeout is how long real members may take to recover on a busy machine.
const processTimeout = time.Minute

// Processes is a control plane of real processes with fault injection. Members reach each other only through proxies.
type Processes struct {
	Net    *Network
	Ledger *Ledger
	// SmallDisks reports whether each member has a tmpfs that can be filled. Mounting requires root.
	SmallDisks bool

	env      *localfleet.Env
	binary   string
	ids      []fleet.MemberID
	members  map[fleet.MemberID]*realMember
	operator string
	recovery ed25519.PrivateKey
	cluster  fleet.ClusterRecord
	http     *http.Client
	stop     context.CancelFunc

	mu       sync.Mutex
	timeline []string
	start    time.Time
	// injected counts the successful injections of each fault.
	injected map[Fault]int
}

// realMember is a member process. It listens on listenIP and advertises proxyIP.
type realMember struct {
	id                fleet.MemberID
	listenIP, proxyIP string
	config, data      string
	// mu serializes starts and stops.
	mu  sync.Mutex
	run *localfleet.Process
	// pid is a copy of run's pid that the proxies can read without taking mu.
	pidMu sync.Mutex
	pid   int
}

// StartProcesses starts a control plane of three members. The first init and join attempts are killed at times chosen
// by rng.
func StartProcesses(ctx context.Context, env *localfleet.Env, rng *rand.Rand) (_ *Processes, err error) {
	p := &Processes{
		Net: NewNetwork(0), Ledger: NewLedger(), SmallDisks: true, env: env, members: map[fleet.MemberID]*realMember{},
		injected: map[Fault]int{}, start: time.Now(),
	}
	if p.binary, err = env.Binary("controlplane"); err != nil {
		return nil, err
	}
	var proxyCtx context.Context
	proxyCtx, p.stop = context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if err != nil {
			err = errors.Join(err, p.Close())
		}
	}()
	for i := range 3 {
		if err := p.add(proxyCtx, fleet.MemberID(fmt.Sprintf("m%d", i+1))); err != nil {
			return nil, err
		}
	}
	if err := p.initialize(ctx, rng); err != nil {
		return nil, err
	}
	for _, id := range p.ids[1:] {
		if err := p.join(ctx, p.members[id], rng); err != nil {
			return nil, err
		}
	}
	states, err := p.quiesce(ctx)
	if err != nil {
		return nil, err
	}
	p.cluster, _ = states[0].View.Cluster()
	return p, nil
}

// add allocates a member's addresses, proxies and disk, and writes its configuration.
func (p *Processes) add(ctx context.Context, id fleet.MemberID) error {
	m := &realMember{id: id, data: filepath.Join(p.env.Dir, string(id))}
	var err error
	if m.listenIP, err = p.env.AllocateIP(); err != nil {
		return err
	}
	if m.proxyIP, err = p.env.AllocateIP(); err != nil {
		return err
	}
	for _, port := range []int{localfleet.PortAPI, localfleet.PortRaft, localfleet.PortNATSRoute} {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", localfleet.HostPort(m.proxyIP, port))
		if err != nil {
			return fmt.Errorf("start proxy for %s: %w", id, err)
		}
		go proxy{
			net: p.Net, member: id, from: localfleet.HostPort(m.proxyIP, port),
			to: localfleet.HostPort(m.listenIP, port), memberByPID: p.memberByPID,
		}.run(ctx, l)
	}
	if err := os.Mkdir(m.data, 0o700); err != nil {
		return fmt.Errorf("create data directory of %s: %w", id, err)
	}
	if err := syscall.Mount("tmpfs", m.data, "tmpfs", 0, fmt.Sprintf("size=%dm,mode=0700", diskMegabytes)); err != nil {
		p.SmallDisks = false
	}
	config := localfleet.NewMemberConfig(string(id), m.listenIP, "edge.example", m.data, filepath.Join(p.env.Dir, "kek"))
	config.Advertise, config.LogLevel = m.proxyIP, "warn"
	config.RaftTimeout, config.SnapshotBytes, config.AuditRetain = "500ms", 1<<20, 1_000_000
	m.config = m.data + ".yaml"
	if err := localfleet.WriteConfig(m.config, config); err != nil {
		return err
	}
	p.ids, p.members[id] = append(p.ids, id), m
	return nil
}

// memberByPID returns the running member with the given pid, or "" for other processes such as init and join.
func (p *Processes) memberByPID(pid int) fleet.MemberID {
	for _, id := range p.ids {
		m := p.members[id]
		m.pidMu.Lock()
		same := m.pid == pid && pid != 0
		m.pidMu.Unlock()
		if same {
			return id
		}
	}
	return ""
}

// wipeData empties the member's data directory, as required after a failed init or join. The KEK is stored elsewhere
// and is preserved.
func (p *Processes) wipeData(m *realMember) error {
	files, err := os.ReadDir(m.data)
	if err != nil {
		return fmt.Errorf("list data directory of %s: %w", m.id, err)
	}
	for _, f := range files {
		if err := os.RemoveAll(filepath.Join(m.data, f.Name())); err != nil {
			return fmt.Errorf("empty data directory of %s: %w", m.id, err)
		}
	}
	return nil
}

// startAndKill starts a controlplane command and kills it after a random delay.
func (p *Processes) startAndKill(ctx context.Context, rng *rand.Rand, args ...string) error {
	run, err := p.env.Start(localfleet.Command{Name: "killed-" + args[0], Path: p.binary, Args: args})
	if err != nil {
		return err
	}
	after := time.Duration(rng.IntN(400)) * time.Millisecond
	err = sleep(ctx, after)
	run.Kill()
	p.logf("%s killed after %s, if still running", args[0], after)
	return err
}

// initialize creates the cluster, after first killing one init attempt.
func (p *Processes) initialize(ctx context.Context, rng *rand.Rand) error {
	m := p.members[p.ids[0]]
	if err := p.startAndKill(ctx, rng, "init", "--config", m.config); err != nil {
		return err
	}
	if err := p.wipeData(m); err != nil {
		return err
	}
	if _, err := p.env.RunTool(ctx, "init", p.binary, "init", "--config", m.config); err != nil {
		return fmt.Errorf("init after a killed attempt: %w", err)
	}
	text, err := os.ReadFile(filepath.Join(m.data, "operator.token"))
	if err != nil {
		return fmt.Errorf("read operator token: %w", err)
	}
	p.operator = strings.TrimSpace(string(text))
	if p.recovery, err = readRecoveryKey(filepath.Join(m.data, "recovery.key")); err != nil {
		return err
	}
	pool, err := localfleet.LoadPool(filepath.Join(m.data, "api-ca.crt"))
	if err != nil {
		return err
	}
	p.http = &http.Client{
		Transport: &http.Transport{
			TLSClientConfig: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS13}, DialContext: p.dial,
		},
	}
	if err := p.up(ctx, m); err != nil {
		return err
	}
	return p.await(ctx, "the first member to become leader", func(ctx context.Context) error {
		s, err := p.status(ctx, m.id)
		if err == nil && s.Leader != m.id {
			err = fmt.Errorf("%w: leader is %q", fleet.ErrUnavailable, s.Leader)
		}
		return err
	})
}

// dial connects to a member directly, so that partitions between members do not affect clients.
func (p *Processes) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	for _, m := range p.members {
		if m.proxyIP == host {
			host = m.listenIP
		}
	}
	return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, net.JoinHostPort(host, port))
}

// join adds a member to the cluster, after first killing one join attempt.
func (p *Processes) join(ctx context.Context, m *realMember, rng *rand.Rand) error {
	args, err := p.joinArgs(ctx, m)
	if err != nil {
		return err
	}
	if err := errors.Join(p.startAndKill(ctx, rng, args...), p.wipeData(m), p.removeMember(ctx, m.id)); err != nil {
		return fmt.Errorf("killed join of %s: %w", m.id, err)
	}
	if err := p.tryJoin(ctx, m); err != nil {
		return err
	}
	return p.up(ctx, m)
}

func (p *Processes) logf(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timeline = append(p.timeline, fmt.Sprintf("%8s  ", time.Since(p.start).Truncate(time.Millisecond))+
		fmt.Sprintf(format, args...))
}

// Timeline returns the log of injected faults and other events, in order.
func (p *Processes) Timeline() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]string(nil), p.timeline...)
}

// Age returns the time since StartProcesses was called.
func (p *Processes) Age() time.Duration { return time.Since(p.start) }

// Dir returns the directory that contains the process logs.
func (p *Processes) Dir() string { return p.env.Dir }

// up starts the member unless it is running.
func (p *Processes) up(ctx context.Context, m *realMember) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.run != nil && m.run.Running() {
		return nil
	}
	run, err := p.env.Start(localfleet.Command{
		Name: string(m.id), Path: p.binary, Args: []string{"run", "--config", m.config},
	})
	if err != nil {
		return err
	}
	m.run = run
	m.pidMu.Lock()
	m.pid = run.PID()
	m.pidMu.Unlock()
	return ctx.Err()
}

// down kills a member.
func (p *Processes) down(m *realMember) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.run != nil {
		m.run.Kill()
	}
}

// Dump sends SIGQUIT to all members, which write their goroutine stacks to their logs and exit.
func (p *Processes) Dump() {
	for _, id := range p.ids {
		p.signal(p.members[id], syscall.SIGQUIT)
	}
	for _, id := range p.ids {
		if run := p.members[id].run; run != nil {
			run.WaitTimeout(settleTime)
		}
	}
}

// signal sends s to the member if it is running.
func (p *Processes) signal(m *realMember, s syscall.Signal) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.run != nil {
		_ = m.run.Signal(s) // a child of this process can always be signaled
	}
}

func (p *Processes) await(ctx context.Context, condition string, try func(context.Context) error) error {
	if err := localfleet.Until(ctx, processTimeout, 50*time.Millisecond, try); err != nil {
		return fmt.Errorf("timed out waiting for %s: %w", condition, err)
	}
	return nil
}

// call implements caller.
func (p *Processes) call(
	ctx context.Context, _ *rand.Rand, to fleet.MemberID, token string, q request, body any,
) (response, error) {
	var b []byte
	if body != nil {
		var err error
		if b, err = json.Marshal(body); err != nil {
			return response{}, err
		}
	}
	h := http.Header{"Content-Type": {"application/json"}}
	for name, value := range map[string]string{"If-Match": q.match, "Idempotency-Key": q.key} {
		if value != "" {
			h.Set(name, value)
		}
	}
	return p.send(ctx, to, token, q, h, b)
}

// send sends a request with an already encoded body.
func (p *Processes) send(
	ctx context.Context, to fleet.MemberID, token string, q request, h http.Header, body []byte,
) (response, error) {
	r, err := http.NewRequestWithContext(ctx, q.method,
		"https://"+localfleet.HostPort(p.members[to].proxyIP, localfleet.PortAPI)+q.path, bytes.NewReader(body))
	if err != nil {
		return response{}, err
	}
	if r.Header = h.Clone(); token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	// The transport retries requests that have an idempotency key. A dial error therefore proves that nothing was sent
	// only if no earlier attempt got a connection.
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	res, err := p.http.Do(r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "dial" && !connected.Load() {
		return response{}, errConnRefused
	}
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

// status returns one member's view of the cluster, including its state hash.
func (p *Processes) status(ctx context.Context, id fleet.MemberID) (s apiv1.ClusterStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	a, err := p.call(ctx, nil, id, p.operator, request{method: http.MethodGet, path: "/v1/cluster?hash=true"}, nil)
	if err != nil {
		return s, err
	}
	if a.status != http.StatusOK {
		return s, fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, id, a.status, a.body)
	}
	err = json.Unmarshal(a.body, &s)
	return s, err
}

// Close kills all members and unmounts their disks.
func (p *Processes) Close() (err error) {
	p.stop()
	for _, id := range p.ids {
		p.signal(p.members[id], syscall.SIGCONT)
		p.down(p.members[id])
		if e := syscall.Unmount(p.members[id].data, syscall.MNT_DETACH); e != nil && p.SmallDisks {
			err = errors.Join(err, fmt.Errorf("unmount the disk of %s: %w", id, e))
		}
	}
	return err
}
