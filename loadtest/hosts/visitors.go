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

// handshakePause is between two handshakes of a visitor.
const handshakePause = 20 * time.Millisecond

// Visitors make full handshakes until a time, one visitor for each address.
type Visitors struct {
	Addresses []string
	// Prefix and Hosts are the names that they ask for: www.<Prefix>000000.example and so on.
	Prefix string
	Hosts  int
	Until  time.Time
}

// visited is one handshake.
type visited struct {
	// To is the address's place in Visitors.Addresses.
	To   int           `json:"to"`
	At   time.Time     `json:"at"`
	Took time.Duration `json:"took"`
}

// Run makes the handshakes and writes them to w, as JSON. One that fails is an error.
func (v Visitors) Run(ctx context.Context, w io.Writer) error {
	var mu sync.Mutex
	var all []visited
	names := seeded{prefix: v.Prefix}
	load := harness.Load{Workers: len(v.Addresses), For: time.Until(v.Until), Do: func(ctx context.Context, worker, _ int) error {
		started := time.Now()
		err := handshake(ctx, v.Addresses[worker], string(names.host(rand.IntN(v.Hosts))), worker)
		took := time.Since(started)
		if err == nil {
			mu.Lock()
			all = append(all, visited{worker, started, took})
			mu.Unlock()
		}
		return errors.Join(err, waitUntil(ctx, time.Now().Add(handshakePause)))
	}}
	out, err := load.Run(ctx)
	if err == nil && out.Errors > 0 {
		err = fleet.NewError(fleet.ErrUnavailable, "handshakes", "%d of %d handshakes failed, one with: %v", out.Errors, out.Errors+out.Count, out.FirstError)
	}
	return errors.Join(err, json.NewEncoder(w).Encode(all))
}

// startVisitors starts visitors of all nodes and of the bare server, as a process of its own, which can have the nodes' processors.
func (r *run) startVisitors(f *renewing, until time.Time) (*harness.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	addresses := make([]string, 0, len(f.Nodes)+1)
	for _, n := range f.Nodes {
		addresses = append(addresses, n.HTTPS())
	}
	out, err := os.Create(r.visitorsFile(f))
	if err != nil {
		return nil, fmt.Errorf("make a file for what visitors see: %w", err)
	}
	defer func() { _ = out.Close() }() // the child has its own copy
	return r.env.Start(harness.Command{Name: f.prefix + "-visitors", Path: self, Stdout: out, Args: []string{
		"visitors", "--to", strings.Join(append(addresses, f.bare.address), ","), "--prefix", f.prefix, "--hosts", strconv.Itoa(f.n), "--until", until.Format(time.RFC3339Nano),
	}})
}

func (r *run) visitorsFile(f *renewing) string {
	return filepath.Join(r.env.Dir, f.prefix+"-visitors.json")
}

// handshakeTimes are how long handshakes took, sorted: with all nodes, and with the bare server.
type handshakeTimes struct{ nodes, bare harness.Samples }

// seen waits for the visitors' end and returns their handshakes from a time on: those before certificates became due, and those after.
func (r *run) seen(ctx context.Context, f *renewing, visitors *harness.Process, from time.Time) (quiet, busy handshakeTimes, err error) {
	select {
	case <-ctx.Done():
		return quiet, busy, context.Cause(ctx)
	case <-visitors.Exited():
	}
	if err := visitors.Stop(); err != nil {
		return quiet, busy, err
	}
	b, err := os.ReadFile(r.visitorsFile(f))
	if err != nil {
		return quiet, busy, fmt.Errorf("read what visitors saw: %w", err)
	}
	var all []visited
	if err := json.Unmarshal(b, &all); err != nil {
		return quiet, busy, fmt.Errorf("read what visitors saw: %w", err)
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
			return quiet, busy, fleet.NewError(fleet.ErrUnavailable, "handshakes", "visitors made none in a part of their time: the machine is busy")
		}
		s.Sorted()
	}
	return quiet, busy, nil
}
