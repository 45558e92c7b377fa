// Package supervisor is the process that outlives workers on an edge host: it enrols the node, keeps its certificate fresh,
// holds the listening sockets, starts the worker again when it dies, and takes the releases of the host's programs that people signed
// and the control plane assigns.
//
// It owns the data directory's lock, the identity's files and the sockets. It parses no request and links no WAF engine, so
// that it rarely changes. With the control plane away a node that is enrolled starts and serves; only its first enrolment
// waits. While no worker runs, connections queue in the kernel.
package supervisor

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configure a Supervisor.
type Options struct {
	Settings config.Settings
	// ConfigPath is passed to the worker, which reads the same file.
	ConfigPath string
	// Token is the join token for a node that has not enrolled yet, if Settings.JoinTokenFile is empty.
	Token string
	// Patience is for how long a worker may answer nothing until another one takes its place; 0 is two minutes, which also a busy host keeps.
	Patience  time.Duration
	Telemetry *observability.Telemetry
}

// Run supervises until ctx ends, and on SIGHUP puts a new worker, which reads the configuration file anew, in place of the one that
// serves. At the end the worker drains, and Run returns nil. An error is one that a person must act on: the
// directory is in use, a port is taken, the control plane refuses the node.
func Run(ctx context.Context, o Options) error {
	log := o.Telemetry.Logger
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGHUP)
	defer signal.Stop(asked)
	if err := os.MkdirAll(o.Settings.DataDir, 0o700); err != nil {
		return fleet.Invalid("data_dir", "cannot make the data directory: %v", err)
	}
	lock, err := lockDir(o.Settings.DataDir)
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()
	left, err := inherit(o)
	if err != nil {
		return err
	}
	disk := left.openDisk(o.Settings.ReleasesDir(), log)
	if err := left.succeed(disk, os.Args[1:]); err != nil {
		log.ErrorContext(ctx, "the supervisor of the host's release does not start, this one goes on", "err", err)
		signal.Notify(asked, syscall.SIGHUP)
	}
	// Before enrolment, so that a taken port costs no join token.
	sockets, err := left.listeners(ctx, o)
	if err != nil {
		return err
	}
	defer closeSockets(sockets)
	id, err := ensureIdentity(ctx, o)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	log.InfoContext(ctx, "node identity", "node", string(id.Trust.Node), "group", string(id.Trust.Group), "region", string(id.Trust.Region),
		"cluster", string(id.Trust.Cluster), "valid_until", id.Source.Certificate().Leaf.NotAfter.UTC().Format(time.RFC3339))
	w := &workers{
		installed: left.Worker, disk: disk, args: []string{"run", "--config", o.ConfigPath}, sockets: sockets, leave: o.Settings.LeaveDNS, drain: o.Settings.DrainTimeout,
		instance: cmp.Or(left.Instance, strings.ToLower(rand.Text())), lives: left.Lives, log: log, swaps: make(chan swap), heard: newMailbox(), quiet: 3 * o.Settings.PollInterval,
		succession: left, asked: asked, patience: cmp.Or(o.Patience, patience),
	}
	w.adopted = left.adopt(w.heard, log)
	r := renewals{options: o, id: id}
	u := newUpgrades(o, id, w, r.addresses)
	context.AfterFunc(ctx, func() { w.notify("STOPPING=1") })
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { r.run(ctx); return nil })
	g.Go(func() error { w.run(ctx); return nil })
	g.Go(func() error { w.watch(ctx); return nil })
	g.Go(func() error { reload(ctx, asked, w); return nil })
	g.Go(func() error { u.run(ctx); return nil })
	g.Go(func() error { prove(ctx, w); return nil })
	g.Go(func() error { w.observe(ctx, systemOf(o.Settings)); return nil })
	return g.Wait()
}

// reload has a new worker take over whenever it is asked for.
func reload(ctx context.Context, asked <-chan os.Signal, w *workers) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-asked:
		}
		if err := w.swap(ctx, swap{}); err != nil && ctx.Err() == nil {
			w.log.ErrorContext(ctx, "worker not replaced, the one before serves on", "err", err)
		}
	}
}

// ensureIdentity opens the stored identity, or enrols.
func ensureIdentity(ctx context.Context, o Options) (*identity.Identity, error) {
	dir := o.Settings.IdentityDir()
	id, err := identity.Open(dir)
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	if err := enrol(ctx, o); err != nil {
		return nil, err
	}
	return identity.Open(dir)
}

// workerPath is the edgenode program to start.
func workerPath(s config.Settings, self string) (string, error) {
	path := s.Worker
	if path == "" {
		path = filepath.Join(filepath.Dir(self), "edgenode")
	}
	info, err := os.Stat(path)
	if err != nil || info.IsDir() || info.Mode()&0o111 == 0 {
		return "", fleet.Invalid("worker", "%s is not a program: set worker to the path of edgenode", path)
	}
	return path, nil
}
