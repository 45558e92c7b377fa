package controlplane

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/log"
)

// bareTimeout limits a request to a member of the bare log, in addition to the duration of the load.
const bareTimeout = 30 * time.Second

// bare measures package consensus in isolation: three processes with a no-op FSM, with proposals generated inside the
// leader.
func (r *run) bare(ctx context.Context) error {
	ps, err := r.startBare(ctx)
	if err != nil {
		return err
	}
	r.env.Logf("bare log: applies")
	resp, err := ps[0].call(ctx, log.Request{
		Op: log.OpLoad, Workers: workers, Bytes: valueBytes, Warm: r.warm(), For: r.measured(),
	})
	if err != nil {
		return err
	}
	out := bench.Outcome{Count: resp.Count, Errors: resp.Errors, Seconds: resp.Seconds}
	note := fmt.Sprintf("consensus.Node.Apply, %d workers inside the leader's process, %d B, 3 processes; p50 %.1f "+
		"ms, p99 %.1f ms, max %.1f ms; %s",
		workers, valueBytes, bench.Millis(resp.P50), bench.Millis(resp.P99), bench.Millis(resp.Max),
		versus(out.Rate(), r.etcdWrites))
	if resp.Errors > 0 {
		note += fmt.Sprintf("; %d errors (%s)", resp.Errors, resp.Error)
	}
	r.rep.Add("bare applies", out.Rate(), "1/s", fractionOf(r.etcdWrites, 1), note)
	for _, p := range ps {
		if err := p.stop(); err != nil {
			return err
		}
	}
	return nil
}

// bareProcess is a member of the bare log, controlled through its standard input and output.
type bareProcess struct {
	*localfleet.Process
	in  *os.File
	out *os.File
	dec *json.Decoder
}

func (r *run) startBare(ctx context.Context) ([]*bareProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	var hosts []string
	for range members {
		h, err := r.env.AllocateIP()
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, h)
	}
	certs, err := r.env.Certificates("bare", hosts...)
	if err != nil {
		return nil, err
	}
	var ps []*bareProcess
	for i, h := range hosts {
		p, err := r.startPiped(localfleet.Command{Name: fmt.Sprintf("bare-b%d", i+1), Path: self, Args: []string{
			"member", "--dir", filepath.Join(r.env.Dir, "bare", fmt.Sprintf("b%d", i+1)), "--member", fmt.Sprintf("b%d", i+1),
			"--bind", net.JoinHostPort(h, "8441"), "--ca", certs.CA, "--cert", certs.Cert, "--key", certs.Key,
		}})
		if err != nil {
			return nil, err
		}
		ps = append(ps, p)
	}
	if _, err := ps[0].call(ctx, log.Request{Op: log.OpBootstrap}); err != nil {
		return nil, err
	}
	for i, h := range hosts[1:] {
		if _, err := ps[0].call(ctx, log.Request{
			Op: log.OpAdd, Member: fmt.Sprintf("b%d", i+2), Address: net.JoinHostPort(h, "8441"),
		}); err != nil {
			return nil, err
		}
	}
	return ps, nil
}

// startPiped starts a member with pipes attached to its standard input and output.
func (r *run) startPiped(c localfleet.Command) (*bareProcess, error) {
	inR, inW, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create pipe: %w", err)
	}
	outR, outW, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create pipe: %w", err)
	}
	c.Stdin, c.Stdout = inR, outW
	p, err := r.env.Start(c)
	_, _ = inR.Close(), outW.Close() // the child has its own copies
	if err != nil {
		return nil, err
	}
	return &bareProcess{Process: p, in: inW, out: outR, dec: json.NewDecoder(outR)}, nil
}

// call sends a request and waits for the response.
func (p *bareProcess) call(ctx context.Context, q log.Request) (log.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, bareTimeout+q.Warm+q.For)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = p.out.SetReadDeadline(time.Now()) })
	defer stop()
	if err := json.NewEncoder(p.in).Encode(q); err != nil {
		return log.Response{}, fmt.Errorf("send request to %s (%s): %w; %s", p.Name, q.Op, err, p.Tail())
	}
	var a log.Response
	if err := p.dec.Decode(&a); err != nil {
		return a, fmt.Errorf("read response of %s to %s: %w; %s", p.Name, q.Op, err, p.Tail())
	}
	if a.Error != "" && a.Count == 0 {
		return a, fmt.Errorf("%s: %s: %s", p.Name, q.Op, a.Error)
	}
	return a, nil
}

func (p *bareProcess) stop() error {
	defer func() { _ = p.out.Close() }()
	_ = p.in.Close() // the member exits on EOF
	return p.Stop()
}
