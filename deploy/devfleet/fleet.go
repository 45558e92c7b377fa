// Package devfleet runs a complete fleet on one machine as real processes on 127.0.0.0/8, and runs a demo against it:
// enroll nodes, add a host, issue a certificate, block an attack and fail members.
//
// It also runs the external services that a fleet needs: a customer DNS server, an origin and an ACME CA (Pebble). It
// drives the other binaries only through their command lines, configuration files and public API. All child processes
// exit with devfleet, even after SIGKILL.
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

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
	"golang.org/x/sync/errgroup"
)

// Fleet is a running fleet.
type Fleet struct {
	opts     Options
	layout   layout
	dir      *workdir
	launcher *lifecycle.Launcher
	dns      *customerDNS
	// processes is in initial start order.
	processes []*process
}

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
	f := &Fleet{opts: o, layout: l, dir: dir, launcher: lifecycle.NewLauncher()}
	var err error
	if f.dns, err = newCustomerDNS(string(Zone), l.allMembers(portDNS)); err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	files := dir.pebbleFiles()
	f.add("origin", self, []string{"origin", "--listen", l.origin()}, nil)
	f.add("pebble", f.binary(binPebble), []string{"-config", files.config, "-dnsserver", l.customerDNS()}, pebbleEnv)
	for i := 1; i <= l.members; i++ {
		f.add(memberName(i), f.binary(binControlPlane), []string{"run", "--config", f.configFile(memberName(i))}, nil)
	}
	for i := 1; i <= l.nodes; i++ {
		f.add(nodeName(i), f.binary(binSupervisor), []string{"run", "--config", f.configFile(nodeName(i))}, nil)
	}
	return f, nil
}

func (f *Fleet) binary(name string) string { return filepath.Join(f.opts.Binaries, name) }

func (f *Fleet) add(name, path string, args, env []string) {
	f.processes = append(f.processes, f.newProcess(name, path, args, env))
}

func (f *Fleet) newProcess(name, path string, args, env []string) *process {
	return &process{name: name, path: path, args: args, env: append([]string{envID + "=" + f.dir.id}, env...), log: f.dir.log(name), launcher: f.launcher, state: Stopped}
}

// run serves DNS and the control socket, runs the demo, and then stops all processes in reverse order.
func (f *Fleet) run(ctx context.Context) error {
	// The services outlive ctx because processes need DNS until they have stopped.
	services, stopServices := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServices()
	g, services := errgroup.WithContext(services)
	// A failing service also aborts the demo.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(services, func() { cancel(context.Cause(services)) })
	ready := make(chan struct{})
	g.Go(func() error { return f.dns.run(services, f.layout.customerDNS(), func() { close(ready) }) })
	g.Go(func() error { return f.serveControl(services) })

	var err error
	select {
	case <-ready:
		err = f.runDemo(ctx)
	case <-services.Done():
	}
	start := time.Now()
	stopErr := f.stopAll(context.WithoutCancel(ctx))
	f.report("all processes stopped", time.Since(start), "", stopErr)
	err = errors.Join(err, stopErr)
	stopServices()
	err = errors.Join(err, g.Wait())
	f.launcher.Close()
	return err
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
		first := slices.IndexFunc(rest, func(p *process) bool { return p.path == last.path })
		var mu sync.Mutex
		var g sync.WaitGroup
		for _, p := range rest[first:] {
			g.Go(func() {
				if err := p.stop(ctx, stopGrace); err != nil {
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

// killOrphans kills any process of this fleet that outlived its parent, and returns an error if there was one.
func (f *Fleet) killOrphans(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	err := poll(wait, 20*time.Millisecond, func(context.Context) error { return stillRunningError(markedProcesses(f.dir.id)) })
	if err == nil {
		return nil
	}
	return errors.Join(fmt.Errorf("after shutdown: %w", err), killMarked(ctx, f.dir.id))
}

// process returns the named process. If there is none, the error lists the valid names.
func (f *Fleet) process(name string) (*process, error) {
	names := make([]string, 0, len(f.processes))
	for _, p := range f.processes {
		if p.name == name {
			return p, nil
		}
		names = append(names, p.name)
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
	if err := p.start(); err != nil {
		return err
	}
	if name != "pebble" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return poll(ctx, 50*time.Millisecond, func(ctx context.Context) error {
		return fetchRoots(ctx, f.layout.acmeRoots(), f.dir.pebbleFiles().ca, f.acmeRootsFile())
	})
}

func (f *Fleet) kill(ctx context.Context, name string) error {
	p, err := f.process(name)
	if err != nil {
		return err
	}
	return p.kill(ctx)
}

// checkCrashes returns an error for the first process that exited unexpectedly.
func (f *Fleet) checkCrashes() error {
	for _, p := range f.processes {
		if s := p.status(); s.State == Crashed {
			return fleet.NewError(fleet.ErrUnavailable, "process", "%s exited unexpectedly: %s", p.name, s.Exit)
		}
	}
	return nil
}

// runTool runs a setup command to completion and appends its standard error to the named process's log.
func (f *Fleet) runTool(ctx context.Context, name, bin string, args ...string) error {
	p := f.newProcess(name, f.binary(bin), args, nil)
	p.quiet = true // init prints the operator token
	if err := p.start(); err != nil {
		return err
	}
	select {
	case <-p.exited:
	case <-ctx.Done():
		return errors.Join(fmt.Errorf("%s %s: %w", bin, args[0], ctx.Err()), p.kill(context.WithoutCancel(ctx)))
	}
	if s := p.status(); s.Exit != "" {
		return fmt.Errorf("%s %s failed: %s", bin, args[0], s.Exit)
	}
	return nil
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
	return p.status().PID
}
