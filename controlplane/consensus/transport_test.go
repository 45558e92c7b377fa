package consensus_test

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// exposition returns the Prometheus text exposition of tel.
func exposition(t *testing.T, tel *observability.Telemetry) string {
	t.Helper()
	rec := httptest.NewRecorder()
	tel.Handler().ServeHTTP(rec, httptest.NewRequestWithContext(t.Context(), "GET", "/metrics", nil))
	return rec.Body.String()
}

// scrape returns a function that reports whether any metrics line has the given prefix.
func scrape(t *testing.T, tel *observability.Telemetry) func(string) bool {
	t.Helper()
	// Strip the labels.
	var lines []string
	for line := range strings.Lines(exposition(t, tel)) {
		if open, end := strings.Index(line, "{"), strings.LastIndex(line, "}"); open > 0 && end > open {
			line = line[:open] + line[end+1:]
		}
		lines = append(lines, line)
	}
	return func(want string) bool {
		for _, line := range lines {
			if strings.HasPrefix(line, want) {
				return true
			}
		}
		return false
	}
}

// dial opens an idle connection that is closed when the test ends.
func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestStream_AcceptsOnlyMembers(t *testing.T) {
	a, sameName := newTestCA(t), newTestCA(t)
	m := start(t, a.options(t, "m1"))
	member := a.identity(t, "m2", false)
	otherCluster := testCA{"c2", a.ca}
	// The clients skip server verification so that any rejection comes from the member.
	as := func(src *mtls.Source) *tls.Config {
		c := &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}
		if src != nil {
			c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return src.Certificate(), nil
			}
		}
		return c
	}
	tests := []struct {
		name     string
		config   *tls.Config
		rejected bool
	}{
		{"cluster member", as(member), false},
		{"no client certificate", as(nil), true},
		{"node certificate from the member CA", as(a.identity(t, "m2", true)), true},
		{"member of another CA", as(sameName.identity(t, "m2", false)), true},
		{"member of another cluster with the same CA", as(otherCluster.identity(t, "m2", false)), true},
		{"plaintext client", nil, true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			conn := dial(t, m.Addr())
			if test.config != nil {
				conn = tls.Client(conn, test.config)
			}
			if err := conn.SetDeadline(time.Now().Add(testTimeout)); err != nil {
				t.Fatal(err)
			}
			// Raft closes the connection on an unknown request. A rejected client gets a TLS error first.
			_, err := conn.Write([]byte("GET / HTTP/1.1\r\n\r\n"))
			if err == nil {
				_, err = conn.Read(make([]byte, 64))
			}
			if served := errors.Is(err, io.EOF) && test.config != nil; served == test.rejected {
				t.Errorf("rejected = %v (connection error: %v)", !served, err)
			}
		})
	}
	eventually(t, "rejected connections are counted", func() bool {
		return scrape(t, m.tel)("edgefleet_raft_rejected_connections_total 5")
	})
}

func TestStream_DoesNotReplicateToImpostor(t *testing.T) {
	ms := cluster(t, 1, nil)
	// The impostor listens at the new member's address with a certificate from another CA.
	foreign := newTestCA(t)
	impostor := start(t, foreign.options(t, "m2"))
	if err := ms[0].AddNonvoter(t.Context(), "m2", impostor.Addr()); err != nil {
		t.Fatal(err)
	}
	apply(t, ms[0], "secret")
	eventually(t, "the leader tried to reach the impostor", func() bool {
		return scrape(t, impostor.tel)("edgefleet_raft_rejected_connections_total")
	})
	if impostor.fsm.contains("secret")() || impostor.Stats().LastIndex != 0 {
		t.Error("an impostor received entries")
	}
}

func TestStream_IdleClientsDoNotBlock(t *testing.T) {
	a := newTestCA(t)
	m1, m2 := start(t, a.options(t, "m1")), start(t, a.options(t, "m2"))
	for range 20 {
		dial(t, m2.Addr())
	}
	if err := m1.Bootstrap(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "m1 leads", m1.IsLeader)
	join(t, m1, m2)
	apply(t, m1, "x")
	eventually(t, "m2 follows", m2.fsm.contains("x"))
}

func TestOpen_RejectsInvalidOptions(t *testing.T) {
	a := newTestCA(t)
	good := a.options(t, "m1")
	running := start(t, a.options(t, "m2"))
	tests := []struct {
		name    string
		change  func()
		kind    error
		wantErr string
	}{
		{"missing member ID", func() { good.Member = "" }, fleet.ErrInvalid, "member"},
		{"missing directory", func() { good.Dir = "" }, fleet.ErrInvalid, "directory"},
		{
			"no client authentication", func() { good.ServerTLS = &tls.Config{MinVersion: tls.VersionTLS13} },
			fleet.ErrInvalid, "certificate",
		},
		{"missing client TLS", func() { good.ClientTLS = nil }, fleet.ErrInvalid, "TLS"},
		{"bind address without port", func() { good.Bind = "127.0.0.1" }, fleet.ErrInvalid, "host:port"},
		{"nonlocal bind address", func() { good.Bind = "192.0.2.1:0" }, fleet.ErrInvalid, "192.0.2.1"},
		{"wildcard bind without advertise address", func() { good.Bind = "0.0.0.0:0" }, fleet.ErrInvalid, "all interfaces"},
		{
			"advertise address without port", func() { good.Advertise = "m1.example.com:0" }, fleet.ErrInvalid,
			"m1.example.com:0",
		},
		{
			"election timeout below heartbeat timeout", func() { good.ElectionTimeout = time.Millisecond },
			fleet.ErrInvalid, "election timeout",
		},
		{"port in use", func() { good.Bind = running.Addr() }, fleet.ErrConflict, "in use by another process"},
		{"directory in use", func() { good.Dir = running.options.Dir }, fleet.ErrConflict, "in use by another process"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			before := good
			defer func() { good = before }()
			test.change()
			m, err := tryStart(good)
			if err == nil {
				m.crash(t)
			}
			if !errors.Is(err, test.kind) {
				t.Errorf("got %v, want %v", err, test.kind)
			}
			mustContain(t, err, test.wantErr)
		})
	}
	// Failed opens must not leave the directory locked.
	start(t, good)
}

// fakePipeline mimics Raft's pipeline. It accepts a request only after the previous response has been consumed.
type fakePipeline struct {
	requests  chan *raft.AppendEntriesResponse
	responses chan raft.AppendFuture
	closed    chan struct{}
}

func (f *fakePipeline) AppendEntries(
	_ *raft.AppendEntriesRequest, res *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	select {
	case f.requests <- res:
		return future{res: res}, nil
	case <-f.closed:
		return nil, raft.ErrPipelineShutdown
	}
}

func (f *fakePipeline) Consumer() <-chan raft.AppendFuture { return f.responses }

func (f *fakePipeline) Close() error {
	close(f.closed)
	return nil
}

func (f *fakePipeline) respond(err error, success bool) {
	for {
		select {
		case res := <-f.requests:
			res.Success = success
			select {
			case f.responses <- future{res: res, err: err}:
			case <-f.closed:
				return
			}
		case <-f.closed:
			return
		}
	}
}

type future struct {
	raft.AppendFuture
	res *raft.AppendEntriesResponse
	err error
}

func (f future) Error() error                          { return f.err }
func (f future) Response() *raft.AppendEntriesResponse { return f.res }

func TestPipeline_RejectsRequestsAfterFailure(t *testing.T) {
	for name, bad := range map[string]error{"follower rejects": nil, "connection breaks": errors.New("broken")} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakePipeline{
					requests: make(chan *raft.AppendEntriesResponse), responses: make(chan raft.AppendFuture),
					closed: make(chan struct{}),
				}
				go f.respond(bad, false)
				p := consensus.NewPipeline(f)
				if _, err := p.AppendEntries(nil, &raft.AppendEntriesResponse{}); err != nil {
					t.Fatal(err)
				}
				<-p.Consumer() // the failed response, after which Raft stops reading
				for range 5 {  // Raft may send a few more requests; a stall would deadlock the bubble
					if _, err := p.AppendEntries(nil, &raft.AppendEntriesResponse{}); err == nil {
						t.Error("broken pipeline accepted another request")
					}
				}
				if err := p.Close(); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

func TestPipeline_DrainsInFlightRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakePipeline{
			requests: make(chan *raft.AppendEntriesResponse, 4), responses: make(chan raft.AppendFuture),
			closed: make(chan struct{}),
		}
		p := consensus.NewPipeline(f)
		for range 4 {
			if _, err := p.AppendEntries(nil, &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
		}
		go f.respond(nil, false)
		<-p.Consumer()
		synctest.Wait()
		if len(f.requests) > 0 {
			t.Errorf("%d requests are blocked on unread responses", len(f.requests))
		}
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}
	})
}
