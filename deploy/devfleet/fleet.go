// Package devfleet runs a complete fleet on one machine as real processes on 127.0.0.0/8, and runs a demo against it:
// enroll nodes, add a host, issue a certificate, block an attack and fail members.
//
// It also runs the external services that a fleet needs: a customer DNS server, an origin and an ACME CA (Pebble). It
// is built on package localfleet, and adds fixed addresses, a persistent directory and a control socket. All child
// processes exit with devfleet, even after SIGKILL.
//
// It is not for production use: keys and tokens are stored unprotected in its directory.
package devfleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// Fleet is a running fleet.
type Fleet struct {
	opts   Options
	layout layout
	dir    *workdir
	dns    *localfleet.DNSServer
	// processes is in initial start order.
	processes []*localfleet.Service
}

// stopGrace is how long a process may take to exit after SIGTERM.
const stopGrace = 10 * time.Second

// ErrDemoFailed indicates that a demo step failed. The details have already been printed.
var ErrDemoFailed = errors.New("demo failed")

// Up starts a fleet, runs the demo and returns once the fleet has stopped. The fleet stops after the demo if o.Once is
// set, and otherwise when ctx is canceled. If a step failed, the error wraps ErrDemoFailed.
func Up(ctx context.Context, o Options) (err error) {
	o, err = o.withDefaults()
	if err != nil {
		return err
	}
	dir, err := openWorkdir(ctx, o.Dir, o.Out)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	l := layout{o.Block, o.Members, o.Nodes}
	if err := checkPorts(ctx, l.listeners()); err != nil {
		return errors.Join(err, dir.remove())
	}
	f, err := newFleet(o, l, dir)
	if err != nil {
		return err
	}
	if err := f.removeReadyFile(); err != nil {
		return err
	}
	runErr := f.run(ctx)
	if err := f.removeReadyFile(); err != nil {
		return err
	}
	if runErr == nil && !o.Keep {
		return dir.remove()
	}
	f.printf("logs and data retained in %s", dir.path)
	return runErr
}

func newFleet(o Options, l layout, dir *workdir) (*Fleet, error) {
	f := &Fleet{opts: o, layout: l, dir: dir}
	var err error
	if f.dns, err = localfleet.NewDNSServer(Zone, l.allMembers(localfleet.PortDNS)...); err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	f.add("origin", self, "origin", "--listen", l.origin())
	f.add("pebble", self, f.pebble().Args()...)
	for i := 1; i <= l.members; i++ {
		f.add(memberName(i), f.binary(binControlPlane), "run", "--config", f.configFile(memberName(i)))
	}
	for i := 1; i <= l.nodes; i++ {
		f.add(nodeName(i), f.binary(binSupervisor), "run", "--config", f.configFile(nodeName(i)))
	}
	return f, nil
}

func (f *Fleet) binary(name string) string { return filepath.Join(f.opts.Binaries, name) }

// add adds a stopped process to the fleet.
func (f *Fleet) add(name, path string, args ...string) {
	f.processes = append(f.processes, &localfleet.Service{Command: f.command(name, path, args)})
}

func (f *Fleet) command(name, path string, args []string) localfleet.Command {
	return localfleet.Command{
		Name: name, Path: path, Args: args, Env: []string{localfleet.EnvID + "=" + f.dir.id}, LogFile: f.dir.log(name),
	}
}

// run serves DNS and the control socket, runs the demo, and then stops all processes in reverse order.
func (f *Fleet) run(ctx context.Context) error {
	if err := f.dns.Listen(ctx, f.layout.customerDNS()); err != nil {
		return err
	}
	// The control socket outlives ctx, so that it is available until the processes have stopped.
	control, stopControl := context.WithCancel(context.WithoutCancel(ctx))
	defer stopControl()
	g, control := errgroup.WithContext(control)
	// A failure of the control socket also aborts the demo.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(control, func() { cancel(context.Cause(control)) })
	g.Go(func() error { return f.serveControl(control) })

	err := f.runDemo(ctx)
	start := time.Now()
	stopErr := f.stopAll(context.WithoutCancel(ctx))
	f.report("all processes stopped", time.Since(start), "", stopErr)
	stopControl()
	return errors.Join(err, stopErr, g.Wait(), f.dns.Close())
}

// report prints the result line of a step, followed by the error if it failed.
func (f *Fleet) report(name string, elapsed time.Duration, note string, err error) {
	mark := "✓"
	if err != nil {
		mark = "✗"
	}
	f.printf("%s %-50s %6.1fs  %s", mark, name, elapsed.Seconds(), note)
	if err != nil {
		f.printf("  error: %s", strings.ReplaceAll(err.Error(), "\n", "\n    "))
	}
}

func (f *Fleet) printf(format string, args ...any) {
	_, _ = fmt.Fprintln(f.opts.Out, strings.TrimRight(fmt.Sprintf(format, args...), " "))
}

// runDemo runs the demo. Unless Options.Once is set, it then blocks until ctx is canceled.
func (f *Fleet) runDemo(ctx context.Context) error {
	s := newDemo(f)
	err := s.run(ctx, s.steps())
	if f.opts.Once || ctx.Err() != nil {
		return err
	}
	if err != nil {
		f.printf("\nThe fleet is still running for debugging. Press Ctrl-C to stop it.")
	} else {
		s.printNextSteps()
	}
	<-ctx.Done()
	return err
}

// stopAll stops the nodes, then the members, then the remaining processes. It returns an error for each process that
// had to be killed.
func (f *Fleet) stopAll(ctx context.Context) error {
	var errs []error
	rest := slices.Clone(f.processes)
	for len(rest) > 0 {
		last := rest[len(rest)-1]
		first := slices.IndexFunc(rest, func(p *localfleet.Service) bool { return p.Path == last.Path })
		var mu sync.Mutex
		var g sync.WaitGroup
		for _, p := range rest[first:] {
			g.Go(func() {
				if err := p.Stop(ctx, stopGrace); err != nil {
					mu.Lock()
					defer mu.Unlock()
					errs = append(errs, err)
				}
			})
		}
		g.Wait()
		rest = rest[:first]
	}
	return errors.Join(append(errs, f.killOrphans(ctx))...)
}

// killOrphans kills the processes of this fleet that outlived their parents. It returns an error if it found any.
func (f *Fleet) killOrphans(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	err := localfleet.Poll(wait, 20*time.Millisecond, func(context.Context) error {
		return localfleet.CheckMarkedExited(f.dir.id)
	})
	if err == nil {
		return nil
	}
	return errors.Join(fmt.Errorf("after shutdown: %w", err), localfleet.KillMarked(ctx, f.dir.id))
}

// process returns the named process. If there is none, the error lists the valid names.
func (f *Fleet) process(name string) (*localfleet.Service, error) {
	names := make([]string, 0, len(f.processes))
	for _, p := range f.processes {
		if p.Name == name {
			return p, nil
		}
		names = append(names, p.Name)
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "name", "no process %q in this fleet: use one of %v", name, names)
}

// start starts the named process. Pebble generates a new root on each start, so start adds that root to the trusted
// roots file.
func (f *Fleet) start(ctx context.Context, name string) error {
	p, err := f.process(name)
	if err != nil {
		return err
	}
	if err := p.Start(); err != nil {
		return err
	}
	if name != "pebble" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return localfleet.Poll(ctx, 50*time.Millisecond, func(ctx context.Context) error {
		return f.pebble().FetchRoot(ctx, f.acmeRootsFile())
	})
}

func (f *Fleet) kill(ctx context.Context, name string) error {
	p, err := f.process(name)
	if err != nil {
		return err
	}
	return p.Kill(ctx)
}

// checkCrashes returns an error for the first process that exited unexpectedly.
func (f *Fleet) checkCrashes() error {
	for _, p := range f.processes {
		if s := p.Status(); s.State == localfleet.Crashed {
			return fleet.NewError(fleet.ErrUnavailable, "process", "%s exited unexpectedly: %s", p.Name, s.Exit)
		}
	}
	return nil
}

// runTool runs a setup command to completion and appends its standard error to the named process's log. It discards
// standard output, because 'controlplane init' prints the operator token there.
func (f *Fleet) runTool(ctx context.Context, name, bin string, args ...string) error {
	_, err := localfleet.Run(ctx, f.command(name, f.binary(bin), args))
	return err
}

// Interrupted reports whether err was caused only by cancellation, such as Ctrl-C.
func Interrupted(err error) bool {
	return errors.Is(err, context.Canceled) && !errors.Is(err, ErrDemoFailed)
}

func (f *Fleet) pid(name string) int {
	p, err := f.process(name)
	if err != nil {
		return 0
	}
	return p.Status().PID
}
