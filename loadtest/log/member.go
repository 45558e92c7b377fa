// Package log runs a member of a bare replicated log: package consensus with a no-op FSM, in a separate process that
// reads commands from standard input. It measures the log without the control plane on top.
package log

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/observability"
)

// Op is an operation that a member performs.
type Op string

// Operations.
const (
	// OpBootstrap bootstraps a single-member cluster and waits for leadership.
	OpBootstrap Op = "bootstrap"
	// OpAdd adds a voter and waits until it has caught up.
	OpAdd Op = "add"
	// OpLoad proposes entries and measures throughput and latency.
	OpLoad Op = "load"
)

// Request is one line of input.
type Request struct {
	Op      Op            `json:"op"`
	Member  string        `json:"member,omitempty"`
	Address string        `json:"address,omitempty"`
	Workers int           `json:"workers,omitempty"`
	Bytes   int           `json:"bytes,omitempty"`
	Warm    time.Duration `json:"warm,omitempty"`
	For     time.Duration `json:"for,omitempty"`
}

// Response is one line of output.
type Response struct {
	Count   int           `json:"count"`
	Errors  int           `json:"errors"`
	Seconds float64       `json:"seconds"`
	P50     time.Duration `json:"p50"`
	P99     time.Duration `json:"p99"`
	Max     time.Duration `json:"max"`
	Error   string        `json:"error,omitempty"`
}

// Options configures a member. All fields are required.
type Options struct {
	Dir, Member, Bind string
	CA, Cert, Key     string
}

// opTimeout limits a request, in addition to the duration of its load.
const opTimeout = 20 * time.Second

// Run runs a member until in reaches EOF or ctx is canceled.
func Run(ctx context.Context, o Options, in io.Reader, out io.Writer) error {
	server, client, err := o.tls()
	if err != nil {
		return err
	}
	n, err := consensus.Open(consensus.Options{ //nolint:contextcheck // the Raft node outlives the context
		Dir: o.Dir, Member: fleet.MemberID(o.Member), Bind: o.Bind, ServerTLS: server, ClientTLS: client,
		FSM: noopFSM{}, Telemetry: observability.Discard(),
	})
	if err != nil {
		return err
	}
	end := context.AfterFunc(ctx, func() {
		if f, ok := in.(*os.File); ok {
			_ = f.Close() // unblocks the loop below
		}
	})
	defer end()
	dec, enc := json.NewDecoder(in), json.NewEncoder(out)
	for {
		var q Request
		if err = dec.Decode(&q); err != nil {
			break
		}
		a, opErr := do(ctx, n, q)
		if opErr != nil {
			a.Error = opErr.Error()
		}
		if err = enc.Encode(a); err != nil {
			break
		}
	}
	if errors.Is(err, io.EOF) || ctx.Err() != nil {
		err = nil
	}
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), opTimeout)
	defer cancel()
	return errors.Join(err, n.Close(stop))
}

func (o Options) tls() (server, client *tls.Config, err error) {
	ca, err := os.ReadFile(o.CA)
	if err != nil {
		return nil, nil, fmt.Errorf("read CA certificate: %w", err)
	}
	pair, err := tls.LoadX509KeyPair(o.Cert, o.Key)
	if err != nil {
		return nil, nil, fmt.Errorf("read certificate: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(ca) {
		return nil, nil, fleet.Invalid("ca", "no certificates found in %s", o.CA)
	}
	certs := []tls.Certificate{pair}
	return &tls.Config{
			MinVersion: tls.VersionTLS13, Certificates: certs, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pool,
		},
		&tls.Config{MinVersion: tls.VersionTLS13, Certificates: certs, RootCAs: pool, ServerName: "localhost"}, nil
}

func do(ctx context.Context, n *consensus.Node, q Request) (Response, error) {
	opCtx, cancel := context.WithTimeout(ctx, opTimeout+q.Warm+q.For)
	defer cancel()
	switch q.Op {
	case OpBootstrap:
		if err := n.Bootstrap(); err != nil {
			return Response{}, err
		}
		return Response{}, localfleet.Until(opCtx, opTimeout, 10*time.Millisecond, n.Barrier)
	case OpAdd:
		if err := n.AddVoter(opCtx, fleet.MemberID(q.Member), q.Address); err != nil {
			return Response{}, err
		}
		return Response{}, n.Barrier(opCtx)
	case OpLoad:
		return load(opCtx, n, q)
	}
	return Response{}, fleet.Invalid("op", "unknown operation %q", q.Op)
}

func load(ctx context.Context, n *consensus.Node, q Request) (Response, error) {
	entry := make([]byte, q.Bytes)
	_, _ = rand.Read(entry) // never fails (crypto/rand)
	out, err := bench.Load{Workers: q.Workers, Warm: q.Warm, For: q.For, Do: func(ctx context.Context, _, _ int) error {
		_, _, err := n.Apply(ctx, entry)
		return err
	}}.Run(ctx)
	a := Response{
		Count: out.Count, Errors: out.Errors, Seconds: out.Seconds, P50: out.Latencies.Quantile(0.5),
		P99: out.Latencies.Quantile(0.99), Max: out.Latencies.Max(),
	}
	if err == nil {
		err = out.FirstError
	}
	return a, err
}

// noopFSM is an FSM without state.
type noopFSM struct{}

// Apply implements raft.FSM.
func (noopFSM) Apply(*raft.Log) any { return nil }

// Snapshot implements raft.FSM.
func (noopFSM) Snapshot() (raft.FSMSnapshot, error) { return noopFSM{}, nil }

// Restore implements raft.FSM.
func (noopFSM) Restore(r io.ReadCloser) error { return r.Close() }

// Persist implements raft.FSMSnapshot.
func (noopFSM) Persist(sink raft.SnapshotSink) error { return sink.Close() }

// Release implements raft.FSMSnapshot.
func (noopFSM) Release() {}
