package devfleet

import (
	"context"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
)

// Internals exported for the external test package.

type (
	Finding     = finding
	Step        = step
	EdgeClients = []*edgeClient
)

var (
	Scan          = scan
	ErrSkip       = errSkip
	NewEdgeClient = newEdgeClient
	StartStream   = startStream
)

func CheckPorts(ctx context.Context, network, address string) error {
	return checkPorts(ctx, []localfleet.Listener{{Network: network, Address: address}})
}

func NewTestProcess(name string, argv ...string) *localfleet.Service {
	return &localfleet.Service{Command: localfleet.Command{Name: name, Path: argv[0], Args: argv[1:]}}
}

func (c *edgeClient) CheckBenign(ctx context.Context) error     { return c.checkBenign(ctx) }
func (c *edgeClient) Upload(ctx context.Context, n int64) error { return c.upload(ctx, n) }
func (c *edgeClient) Get(ctx context.Context, status int, p string) error {
	return c.get(ctx, status, p)
}
func (s *stream) Stop() (int, error) { return s.stop() }

// Total returns the number of requests so far.
func (s *stream) Total() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// OpenDir opens a fleet directory and returns its ID.
func OpenDir(ctx context.Context, path string, out io.Writer) (id string, closeFn func() error, err error) {
	w, err := openWorkdir(ctx, path, out)
	if err != nil {
		return "", nil, err
	}
	return w.id, w.Close, nil
}

// NewTestFleet returns a fleet of the given processes. It needs no Edgefleet binaries.
func NewTestFleet(ctx context.Context, dir string, out io.Writer, ps ...*localfleet.Service) (*Fleet, func() error, error) {
	w, err := openWorkdir(ctx, dir, out)
	if err != nil {
		return nil, nil, err
	}
	d, err := localfleet.NewDNSServer(Zone, "127.0.0.1:1")
	if err != nil {
		return nil, nil, err
	}
	f := &Fleet{opts: Options{Out: out}, dir: w, dns: d, processes: ps}
	for _, p := range ps {
		p.LogFile = w.log(p.Name)
	}
	return f, w.Close, nil
}

func (f *Fleet) ServeControl(ctx context.Context) error { return f.serveControl(ctx) }
func (f *Fleet) StopAll(ctx context.Context) error {
	return f.stopAll(ctx)
}
func (f *Fleet) RunDemo(ctx context.Context, steps ...Step) error { return newDemo(f).run(ctx, steps) }

// NewStep returns a demo step with a timeout of one second.
func NewStep(name string, logs []string, run func(context.Context) (string, error)) Step {
	return step{name, time.Second, run, logs}
}
