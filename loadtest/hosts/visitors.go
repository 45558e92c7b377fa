package hosts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
)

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
	load := harness.Load{Workers: len(v.Addresses), For: time.Until(v.Until), Do: func(ctx context.Context, worker, _ int) error {
		started := time.Now()
		err := handshake(ctx, v.Addresses[worker], string(names.host(rand.IntN(v.Hosts))), worker)
		took := time.Since(started)
		if err == nil {
			mu.Lock()
			all = append(all, handshakeSample{worker, started, took})
			mu.Unlock()
		}
		return errors.Join(err, waitUntil(ctx, time.Now().Add(handshakePause)))
	}}
	out, err := load.Run(ctx)
	if err == nil && out.Errors > 0 {
		err = fleet.NewError(fleet.ErrUnavailable, "handshakes", "%d of %d handshakes failed, first error: %v", out.Errors, out.Errors+out.Count, out.FirstError)
	}
	return errors.Join(err, json.NewEncoder(w).Encode(all))
}

// startHandshakeLoad starts a HandshakeLoad against all nodes and the bare server. It runs in a separate process so
// that it can be prioritized like the nodes.
func (r *run) startHandshakeLoad(f *renewalFleet, until time.Time) (*harness.Process, error) {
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
	return r.env.Start(harness.Command{Name: f.prefix + "-visitors", Path: self, Stdout: out, Args: []string{
		"visitors", "--to", strings.Join(append(addresses, f.bare.address), ","), "--prefix", f.prefix, "--hosts", strconv.Itoa(f.n), "--until", until.Format(time.RFC3339Nano),
	}})
}

func (r *run) samplesFile(f *renewalFleet) string {
	return filepath.Join(r.env.Dir, f.prefix+"-visitors.json")
}

// handshakeTimes holds the sorted handshake latencies of all nodes and of the bare server.
type handshakeTimes struct{ nodes, bare harness.Samples }

// collectHandshakes waits for the load process to exit and returns the samples since from, split at the due time.
func (r *run) collectHandshakes(ctx context.Context, f *renewalFleet, loadProcess *harness.Process, from time.Time) (quiet, busy handshakeTimes, err error) {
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
	for _, s := range []harness.Samples{quiet.nodes, quiet.bare, busy.nodes, busy.bare} {
		if len(s) == 0 {
			return quiet, busy, fleet.NewError(fleet.ErrUnavailable, "handshakes", "no handshakes completed in one of the periods: the machine is overloaded")
		}
		s.Sorted()
	}
	return quiet, busy, nil
}
