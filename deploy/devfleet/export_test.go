package devfleet

import (
	"context"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
)

// Internals exported for the external test package.

type (
	TestProcess = process
	Finding     = finding
	Step        = step
	EdgeClients = []*edgeClient
)

var (
	Scan          = scan
	Poll          = poll
	ErrSkip       = errSkip
	NewEdgeClient = newEdgeClient
	StartStream   = startStream
)

func CheckPorts(ctx context.Context, network, address string) error {
	return checkPorts(ctx, []listener{{network, address}})
}

func NewTestLauncher() (start func(p *process) error, closeFn func()) {
	l := lifecycle.NewLauncher()
	return func(p *process) error { p.launcher = l; return p.start() }, l.Close
}

func NewTestProcess(name, log string, env []string, argv ...string) *process {
	return &process{name: name, path: argv[0], args: argv[1:], env: env, log: log, state: Stopped}
}

func (p *process) Restart() error                                  { return p.start() }
func (p *process) Pause() error                                    { return p.pause() }
func (p *process) Resume() error                                   { return p.resume() }
func (p *process) Kill(ctx context.Context) error                  { return p.kill(ctx) }
func (p *process) Stop(ctx context.Context, g time.Duration) error { return p.stop(ctx, g) }
func (p *process) Status() ProcessStatus                           { return p.status() }
func (c *edgeClient) CheckBenign(ctx context.Context) error        { return c.checkBenign(ctx) }
func (c *edgeClient) Upload(ctx context.Context, n int64) error    { return c.upload(ctx, n) }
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

// Children returns the pids and states of the live descendants of a process.
func Children(pid int) (pids []int, states string) {
	for _, d := range descendants(pid) {
		s, _ := readStat(d.pid)
		pids, states = append(pids, d.pid), states+string(s.state)
	}
	return pids, states
}

// Alive reports whether a process exists and is not a zombie.
func Alive(pid int) bool {
	s, ok := readStat(pid)
	return ok && s.state != 'Z'
}

// EnvID is the environment variable that marks the processes of a fleet.
const EnvID = envID

// KillMarked kills the processes marked with id.
func KillMarked(ctx context.Context, id string) error { return killMarked(ctx, id) }

// OpenDir opens a fleet directory and returns its ID.
func OpenDir(ctx context.Context, path string, out io.Writer) (id string, closeFn func() error, err error) {
	w, err := openWorkdir(ctx, path, out)
	if err != nil {
		return "", nil, err
	}
	return w.id, w.Close, nil
}

// NewTestFleet returns a fleet of the given processes. It needs no Edgefleet binaries.
func NewTestFleet(ctx context.Context, dir string, out io.Writer, ps ...*process) (*Fleet, func() error, error) {
	w, err := openWorkdir(ctx, dir, out)
	if err != nil {
		return nil, nil, err
	}
	d, err := newCustomerDNS(string(Zone), []string{"127.0.0.1:1"})
	if err != nil {
		return nil, nil, err
	}
	f := &Fleet{opts: Options{Out: out}, dir: w, launcher: lifecycle.NewLauncher(), dns: d, processes: ps}
	for _, p := range ps {
		p.launcher, p.log = f.launcher, w.log(p.name)
	}
	return f, w.Close, nil
}

func (f *Fleet) ServeControl(ctx context.Context) error { return f.serveControl(ctx) }
func (f *Fleet) StopAll(ctx context.Context) error {
	defer f.launcher.Close()
	return f.stopAll(ctx)
}
func (f *Fleet) RunDemo(ctx context.Context, steps ...Step) error { return newDemo(f).run(ctx, steps) }

// NewStep returns a demo step with a timeout of one second.
func NewStep(name string, logs []string, run func(context.Context) (string, error)) Step {
	return step{name, time.Second, run, logs}
}

// DNS is the customer DNS server.
type DNS struct{ *customerDNS }

func NewDNS(zone string, members ...string) (DNS, error) {
	d, err := newCustomerDNS(zone, members)
	return DNS{d}, err
}

func (d DNS) Set(name, kind string, values ...string) error { return d.set(name, kind, values) }
func (d DNS) List() []Record                                { return d.list() }
func (d DNS) Run(ctx context.Context, addr string, ready func()) error {
	return d.run(ctx, addr, ready)
}

// PreparePebble writes Pebble's files and returns the paths of the CA, certificate and key.
func PreparePebble(dir string, now time.Time) (ca, cert, key string, err error) {
	files := pebbleFiles{dir + "/config.json", dir + "/ca.pem", dir + "/cert.pem", dir + "/key.pem"}
	return files.ca, files.cert, files.key, preparePebble(files, layout{}, now)
}

// FetchRoots appends the root certificate at url to a file.
var FetchRoots = fetchRoots
