package consensus_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

const testTimeout = 20 * time.Second

// listFSM records every command and panics on "undecodable".
type listFSM struct {
	mu       sync.Mutex
	commands []string
	restored int
	// blocked, if set, blocks Apply until it is closed.
	blocked chan struct{}
}

func (f *listFSM) Apply(l *raft.Log) any {
	if string(l.Data) == "undecodable" {
		panic("command of unknown type")
	}
	f.mu.Lock()
	blocked := f.blocked
	f.mu.Unlock()
	if blocked != nil {
		<-blocked
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.commands = append(f.commands, string(l.Data))
	return len(f.commands)
}

func (f *listFSM) all() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.commands)
}

func (f *listFSM) contains(command string) func() bool {
	return func() bool { return slices.Contains(f.all(), command) }
}

func (f *listFSM) Snapshot() (raft.FSMSnapshot, error) { return listSnapshot(f.all()), nil }

func (f *listFSM) Restore(r io.ReadCloser) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.commands, f.restored = nil, f.restored+1
	return json.NewDecoder(r).Decode(&f.commands)
}

type listSnapshot []string

func (s listSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := json.NewEncoder(sink).Encode([]string(s)); err != nil {
		return err
	}
	return sink.Close()
}

func (listSnapshot) Release() {}

// member is a running member of a test cluster.
type member struct {
	*consensus.Node
	fsm     *listFSM
	tel     *observability.Telemetry
	options consensus.Options
}

// testCA issues identities, by default for cluster c1.
type testCA struct {
	cluster fleet.ClusterID
	ca      *mtls.CA
}

func newTestCA(t *testing.T) testCA {
	t.Helper()
	ca, err := mtls.NewCA("members", time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return testCA{"c1", ca}
}

// identity writes an identity to disk and opens it. Node identities use the same CA, so only their name distinguishes
// them from members.
func (a testCA) identity(t *testing.T, id string, node bool) *mtls.Source {
	t.Helper()
	key, err := mtls.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	var cert []byte
	if node {
		cert, err = a.ca.SignNode(a.cluster, fleet.NodeID(id), key.Public(), time.Now())
	} else {
		cert, err = a.ca.SignMember(a.cluster, fleet.MemberID(id), key.Public(), time.Now())
	}
	if err != nil {
		t.Fatal(err)
	}
	keyPEM, err := mtls.EncodeKey(key)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	if err := mtls.WriteIdentity(certFile, keyFile, cert, keyPEM); err != nil {
		t.Fatal(err)
	}
	src, err := mtls.OpenSource(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	return src
}

func (a testCA) serverTLS(src *mtls.Source) *tls.Config {
	return mtls.ServerTLS(src, a.ca.Pool(), mtls.MembersOnly(a.cluster))
}

func (a testCA) clientTLS(src *mtls.Source) *tls.Config {
	return mtls.ClientTLS(src, a.ca.Pool(), mtls.MemberServerName(a.cluster), mtls.MembersOnly(a.cluster))
}

// options returns options for a loopback member. The port is chosen by the first Open and reused on restart.
func (a testCA) options(t *testing.T, id string) consensus.Options {
	t.Helper()
	src := a.identity(t, id, false)
	return consensus.Options{
		Dir: filepath.Join(t.TempDir(), "raft"), Member: fleet.MemberID(id), Bind: "127.0.0.1:0",
		ServerTLS: a.serverTLS(src), ClientTLS: a.clientTLS(src),
		// Longer than the default so that a leader retains its lease on a busy machine.
		ElectionTimeout: 500 * time.Millisecond, HeartbeatTimeout: 500 * time.Millisecond,
	}
}

// start opens a member with a fresh state machine and stops it when the test ends.
func start(t *testing.T, o consensus.Options) *member {
	t.Helper()
	m, err := tryStart(o)
	if err != nil {
		t.Fatal(err)
	}
	m.options.Bind = m.Addr()
	t.Cleanup(func() { m.crash(t) })
	return m
}

func tryStart(o consensus.Options) (*member, error) {
	m := &member{fsm: &listFSM{}, tel: observability.Discard()}
	o.FSM, o.Telemetry = m.fsm, m.tel
	n, err := consensus.Open(o)
	m.Node, m.options = n, o
	return m, err
}

func (m *member) crash(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), testTimeout)
	defer cancel()
	if err := m.Crash(ctx); err != nil {
		t.Errorf("stop %s: %v", m.options.Member, err)
	}
}

// cluster starts members m1, m2, and so on. On return, m1 is the leader and all members have the full configuration.
func cluster(t *testing.T, size int, change func(*consensus.Options)) []*member {
	t.Helper()
	a := newTestCA(t)
	var ms []*member
	for i := range size {
		o := a.options(t, fmt.Sprintf("m%d", i+1))
		if change != nil {
			change(&o)
		}
		ms = append(ms, start(t, o))
	}
	if err := ms[0].Bootstrap(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "m1 leads", ms[0].IsLeader)
	for _, m := range ms[1:] {
		join(t, ms[0], m)
	}
	apply(t, ms[0], "first")
	for _, m := range ms {
		eventually(t, "every member has the first command", m.fsm.contains("first"))
	}
	return ms
}

func join(t *testing.T, leader, m *member) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if err := leader.AddVoter(ctx, m.options.Member, m.Addr()); err != nil {
		t.Fatal(err)
	}
}

func apply(t *testing.T, m *member, command string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if _, _, err := m.Apply(ctx, []byte(command)); err != nil {
		t.Fatalf("apply %q: %v", command, err)
	}
}

// leaderOf waits for a leader among ms that can commit.
func leaderOf(t *testing.T, ms ...*member) *member {
	t.Helper()
	var leader *member
	eventually(t, "a leader is elected", func() bool {
		for _, m := range ms {
			if m.IsLeader() && m.Barrier(t.Context()) == nil {
				leader = m
				return true
			}
		}
		return false
	})
	return leader
}

func without(ms []*member, excluded *member) []*member {
	return slices.DeleteFunc(slices.Clone(ms), func(m *member) bool { return m == excluded })
}

var eventually = testenv.Poller{Timeout: testTimeout, Interval: 5 * time.Millisecond}.Eventually

func mustContain(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("error %q does not contain %q", err, part)
		}
	}
}
