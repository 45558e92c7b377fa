package hosts

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	// handshakeWorkers is the number of concurrent handshakes. handshakeRounds is the number of alternating
	// measurements of each server.
	handshakeWorkers = 4
	handshakeRounds  = 12
	// handshakeTimeout limits one handshake.
	handshakeTimeout = 10 * time.Second
)

// ServeTLS accepts TLS handshakes on listen until ctx is canceled. It keeps each connection open until the client
// closes it.
func ServeTLS(ctx context.Context, listen, cert, key string) error {
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		return fmt.Errorf("read certificate: %w", err)
	}
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", listen)
	if err != nil {
		return fmt.Errorf("listen for handshakes: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer stop()
	config := &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	for {
		raw, err := ln.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		go func() { // exits when the client disconnects
			defer func() { _ = raw.Close() }()
			conn := tls.Server(raw, config)
			if conn.SetDeadline(time.Now().Add(handshakeTimeout)) == nil && conn.HandshakeContext(ctx) == nil {
				_, _ = io.Copy(io.Discard, conn)
			}
		}()
	}
}

// server is a TLS server under test, with a function that returns its CPU time.
type server struct {
	address string
	pid     int
	cpuTime func() (time.Duration, error)
}

// handshakes compares a node's full handshakes per CPU second with those of a bare crypto/tls server, then tests
// session resumption across nodes.
func (r *run) handshakes(ctx context.Context) error {
	w, err := r.fleet(ctx)
	if err != nil {
		return err
	}
	host, err := r.addOneHost(ctx, w)
	if err != nil {
		return err
	}
	bare, err := r.startBare(ctx)
	if err != nil {
		return err
	}
	edge := server{w.Nodes[0].HTTPS(), w.Nodes[0].PID(), w.Nodes[0].CPUTime}
	r.env.Logf("full handshakes")
	var nodeRate, bareRate handshakeRate
	for range bench.Pick(r.env, handshakeRounds, 3, 1) {
		for _, s := range []struct {
			server
			rate *handshakeRate
		}{{edge, &nodeRate}, {bare, &bareRate}} {
			if err := r.measureHandshakes(ctx, s.server, host, s.rate); err != nil {
				return err
			}
		}
	}
	a, b := nodeRate.perCore(), bareRate.perCore()
	r.rep.Add("full handshakes of crypto/tls", b, "1/s/core", report.Bound{},
		fmt.Sprintf("bare server in a separate process, per CPU second; rounds %.0f", bareRate.rounds))
	r.rep.Add("full handshakes", a, "1/s/core", report.Bound{},
		fmt.Sprintf("one node, per CPU second of its worker; rounds %.0f", nodeRate.rounds))
	r.rep.Add("full handshakes relative to crypto/tls", a/b, "×", report.AtLeast(0.9),
		fmt.Sprintf("TLS 1.3, X25519MLKEM768, P-256; %d clients, alternating rounds", handshakeWorkers))
	return r.resumption(ctx, w, host)
}

// addOneHost adds a host and waits until all nodes serve it.
func (r *run) addOneHost(ctx context.Context, w *localfleet.Fleet) (fleet.HostName, error) {
	cs := []localfleet.Customer{{Host: "www.one.example", Tenant: "one"}}
	if err := w.AddTenants(ctx, cs[0].Tenant); err != nil {
		return "", err
	}
	if err := w.AddHosts(ctx, cs); err != nil {
		return "", err
	}
	if err := w.SetRecords(cs[0]); err != nil {
		return "", err
	}
	slots := make(chan struct{}, 1)
	for _, n := range w.Nodes {
		if err := probeUntilServed(ctx, time.Now(), slots, n.HTTPS(), cs[0].Host, w); err != nil {
			return "", fmt.Errorf("%s on %s: %w", cs[0].Host, n.ID, err)
		}
	}
	return cs[0].Host, nil
}

// startBare starts the bare crypto/tls server.
func (r *run) startBare(ctx context.Context) (server, error) {
	self, err := os.Executable()
	if err != nil {
		return server{}, fmt.Errorf("locate executable: %w", err)
	}
	ip, err := r.env.AllocateIP()
	if err != nil {
		return server{}, err
	}
	certs, err := r.env.Certificates("tlsserver", ip)
	if err != nil {
		return server{}, err
	}
	// Serve a chain of two certificates, like the node.
	var chain []byte
	for _, f := range []string{certs.Cert, certs.CA} {
		b, err := os.ReadFile(f)
		if err != nil {
			return server{}, fmt.Errorf("read certificate: %w", err)
		}
		chain = append(chain, b...)
	}
	if certs.Cert, err = r.env.WriteFile("tlsserver/chain.crt", chain); err != nil {
		return server{}, err
	}
	address := net.JoinHostPort(ip, "8443")
	p, err := r.env.Start(localfleet.Command{
		Name: "tlsserver", Path: self,
		Args: []string{"tlsserver", "--listen", address, "--cert", certs.Cert, "--key", certs.Key},
	})
	if err != nil {
		return server{}, err
	}
	s := server{address, p.PID(), func() (time.Duration, error) { return localfleet.CPUTimeOf(p.PID()) }}
	return s, localfleet.Until(ctx, handshakeTimeout, 20*time.Millisecond, func(ctx context.Context) error {
		if err := p.Alive(); err != nil {
			return err
		}
		return handshake(ctx, address, "localhost", 0)
	})
}

// handshakeRate accumulates a server's handshakes and CPU time.
type handshakeRate struct {
	count   int
	cpuTime time.Duration
	// rounds holds the rate of each round.
	rounds []float64
}

func (h handshakeRate) perCore() float64 { return float64(h.count) / h.cpuTime.Seconds() }

// measureHandshakes runs one round of full handshakes against a server and adds the result to rate.
func (r *run) measureHandshakes(ctx context.Context, s server, host fleet.HostName, rate *handshakeRate) error {
	load := bench.Load{Workers: handshakeWorkers, For: bench.Pick(r.env, 2*time.Second, time.Second,
		time.Second), Do: func(ctx context.Context, worker, _ int) error {
		return handshake(ctx, s.address, string(host), worker)
	}}
	before, err := s.cpuTime()
	if err != nil {
		return err
	}
	out, err := load.Run(ctx)
	if err != nil {
		return err
	}
	after, err := s.cpuTime()
	if err != nil {
		return err
	}
	if out.Errors > 0 || out.Count == 0 || after <= before {
		return errors.Join(fleet.NewError(fleet.ErrUnavailable, "handshakes",
			"%s completed %d handshakes in %s of CPU time, %d failed", s.address, out.Count, after-before, out.Errors),
			out.FirstError)
	}
	rate.count, rate.cpuTime = rate.count+out.Count, rate.cpuTime+after-before
	rate.rounds = append(rate.rounds, float64(out.Count)/(after-before).Seconds())
	return nil
}

// handshake performs a full handshake and disconnects. It skips certificate verification to leave CPU time for the
// server. Each worker uses a separate source address to avoid port exhaustion.
func handshake(ctx context.Context, address, name string, worker int) error {
	dialer := net.Dialer{Timeout: handshakeTimeout, LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+worker))}}
	raw, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	conn := tls.Client(raw, &tls.Config{ServerName: name, InsecureSkipVerify: true, MinVersion: tls.VersionTLS13})
	err = conn.HandshakeContext(ctx)
	return errors.Join(err, conn.Close())
}

// resumption alternates between the nodes, each time resuming the previous connection's session.
func (r *run) resumption(ctx context.Context, w *localfleet.Fleet, host fleet.HostName) error {
	n := bench.Pick(r.env, 400, 60, 6)
	r.env.Logf("session resumption across nodes")
	resumed := 0
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		config := &tls.Config{
			ServerName: string(host), RootCAs: w.CA.Roots, MinVersion: version, MaxVersion: version,
			ClientSessionCache: singleSessionCache{tls.NewLRUClientSessionCache(1)}, NextProtos: []string{"http/1.1"},
		}
		for i := range n/2 + 1 {
			conn, err := dial(ctx, w.Nodes[i%len(w.Nodes)].HTTPS(), config)
			if err != nil {
				return fmt.Errorf("request %s: %w", host, err)
			}
			if conn.ConnectionState().DidResume {
				resumed++
			}
			// TLS 1.3 tickets arrive after the handshake, so read a response to receive them.
			if err := errors.Join(request(conn, host), conn.Close()); err != nil {
				return fmt.Errorf("request %s: %w", host, err)
			}
		}
	}
	r.rep.Add("sessions resumed on the other node", float64(resumed), "connections", report.AtLeast(float64(n)),
		fmt.Sprintf("of %d connections, each resuming a session from the other node; TLS 1.2 and 1.3", n))
	return nil
}

// singleSessionCache stores one session under a fixed key, so that it is offered to every node regardless of address.
type singleSessionCache struct{ tls.ClientSessionCache }

// Get implements tls.ClientSessionCache.
func (c singleSessionCache) Get(string) (*tls.ClientSessionState, bool) {
	return c.ClientSessionCache.Get("")
}

// Put implements tls.ClientSessionCache.
func (c singleSessionCache) Put(_ string, s *tls.ClientSessionState) { c.ClientSessionCache.Put("", s) }

// handshakePause is the delay between a client's handshakes.
const handshakePause = 20 * time.Millisecond

// HandshakeLoad generates full handshakes until a deadline, with one client per address.
type HandshakeLoad struct {
	Addresses []string
	// Prefix and Hosts determine the server names: www.<Prefix>000000.example and so on.
	Prefix string
	Hosts  int
	Until  time.Time
}

// handshakeSample is one completed handshake.
type handshakeSample struct {
	// To is an index into HandshakeLoad.Addresses.
	To   int           `json:"to"`
	At   time.Time     `json:"at"`
	Took time.Duration `json:"took"`
}

// Run performs the handshakes and writes the samples to w as JSON. It returns an error if any handshake failed.
func (v HandshakeLoad) Run(ctx context.Context, w io.Writer) error {
	var mu sync.Mutex
	var all []handshakeSample
	names := seeded{prefix: v.Prefix}
	load := bench.Load{Workers: len(v.Addresses), For: time.Until(v.Until), Do: func(ctx context.Context, worker, _ int) error {
		started := time.Now()
		err := handshake(ctx, v.Addresses[worker], string(names.host(rand.IntN(v.Hosts))), worker)
		took := time.Since(started)
		if err == nil {
			mu.Lock()
			all = append(all, handshakeSample{worker, started, took})
			mu.Unlock()
		}
		return errors.Join(err, sleepUntil(ctx, time.Now().Add(handshakePause)))
	}}
	out, err := load.Run(ctx)
	if err == nil && out.Errors > 0 {
		err = fleet.NewError(fleet.ErrUnavailable, "handshakes", "%d of %d handshakes failed, first error: %v",
			out.Errors, out.Errors+out.Count, out.FirstError)
	}
	return errors.Join(err, json.NewEncoder(w).Encode(all))
}

// startHandshakeLoad starts a HandshakeLoad against all nodes and the bare server. It runs in a separate process so
// that it can be prioritized like the nodes.
func (r *run) startHandshakeLoad(f *renewalFleet, until time.Time) (*localfleet.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	addresses := make([]string, 0, len(f.Nodes)+1)
	for _, n := range f.Nodes {
		addresses = append(addresses, n.HTTPS())
	}
	out, err := os.Create(r.samplesFile(f))
	if err != nil {
		return nil, fmt.Errorf("create handshake sample file: %w", err)
	}
	defer func() { _ = out.Close() }() // the child has its own copy
	return r.env.Start(localfleet.Command{Name: f.prefix + "-handshakes", Path: self, Stdout: out, Args: []string{
		"handshakes", "--to", strings.Join(append(addresses, f.bare.address), ","), "--prefix", f.prefix, "--hosts",
		strconv.Itoa(f.n), "--until", until.Format(time.RFC3339Nano),
	}})
}

func (r *run) samplesFile(f *renewalFleet) string {
	return filepath.Join(r.env.Dir, f.prefix+"-handshakes.json")
}

// handshakeTimes holds the sorted handshake latencies of all nodes and of the bare server.
type handshakeTimes struct{ nodes, bare bench.Samples }

// collectHandshakes waits for the load process to exit and returns the samples since from, split at the due time.
func (r *run) collectHandshakes(
	ctx context.Context, f *renewalFleet, loadProcess *localfleet.Process, from time.Time,
) (quiet, busy handshakeTimes, err error) {
	select {
	case <-ctx.Done():
		return quiet, busy, context.Cause(ctx)
	case <-loadProcess.Exited():
	}
	if err := loadProcess.Stop(); err != nil {
		return quiet, busy, err
	}
	b, err := os.ReadFile(r.samplesFile(f))
	if err != nil {
		return quiet, busy, fmt.Errorf("read handshake samples: %w", err)
	}
	var all []handshakeSample
	if err := json.Unmarshal(b, &all); err != nil {
		return quiet, busy, fmt.Errorf("decode handshake samples: %w", err)
	}
	for _, v := range all {
		times := &busy
		switch {
		case v.At.Before(from):
			continue
		case v.At.Before(f.due):
			times = &quiet
		}
		if v.To == len(f.Nodes) {
			times.bare = append(times.bare, v.Took)
		} else {
			times.nodes = append(times.nodes, v.Took)
		}
	}
	for _, s := range []bench.Samples{quiet.nodes, quiet.bare, busy.nodes, busy.bare} {
		if len(s) == 0 {
			return quiet, busy, fleet.NewError(fleet.ErrUnavailable, "handshakes",
				"no handshakes completed in one of the periods: the machine is overloaded")
		}
		s.Sorted()
	}
	return quiet, busy, nil
}
