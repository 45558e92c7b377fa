// Package supervisor implements the long-lived process of a node. It enrolls the node, renews its certificate, owns the
// listening sockets, restarts the worker when it exits, and installs the signed binary releases that the control plane
// assigns.
//
// The supervisor locks the data directory and is the only writer of the node's identity. It parses no client requests
// and links no WAF engine, so it rarely needs to change. An enrolled node starts and serves without the control plane;
// only the first enrollment needs it. While no worker runs, connections queue in the kernel.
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

// Options configure the supervisor.
type Options struct {
	Config config.Config
	// ConfigPath is passed to the worker, which reads the same file.
	ConfigPath string
	// Token is the join token for a node that is not enrolled yet. It is used if Config.JoinTokenFile is empty.
	Token string
	// HangTimeout is how long a worker may be unresponsive before it is replaced. Zero means two minutes, which is long
	// enough for an overloaded node.
	HangTimeout time.Duration
	Telemetry   *observability.Telemetry
}

// Run supervises the worker until ctx is done, then drains it and returns nil. SIGHUP replaces the worker with a new
// worker, which rereads the configuration file. Any error requires operator action: for example, the data directory or
// a port is in use, or the control plane rejected the node.
func Run(ctx context.Context, o Options) error {
	log := o.Telemetry.Logger
	sighup := make(chan os.Signal, 1)
	signal.Notify(sighup, syscall.SIGHUP)
	defer signal.Stop(sighup)
	if err := os.MkdirAll(o.Config.DataDir, 0o700); err != nil {
		return fleet.Invalid("data_dir", "cannot create the data directory: %v", err)
	}
	lock, err := lockDir(o.Config.DataDir)
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()
	inherited, err := loadReexecState(o)
	if err != nil {
		return err
	}
	disk := inherited.openDisk(o.Config.ReleasesDir(), log)
	if err := inherited.reexec(disk, os.Args[1:]); err != nil {
		log.ErrorContext(ctx, "failed to re-exec the release's supervisor; continuing with the current binary", "err", err)
		signal.Notify(sighup, syscall.SIGHUP)
	}
	// Bind before enrolling, so a port conflict does not consume the join token.
	sockets, err := inherited.listeners(ctx, o)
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
	log.InfoContext(ctx, "loaded node identity", "node", string(id.Trust.Node), "group", string(id.Trust.Group), "region", string(id.Trust.Region),
		"cluster", string(id.Trust.Cluster), "valid_until", id.Source.Certificate().Leaf.NotAfter.UTC().Format(time.RFC3339))
	w := &workerManager{
		installed: inherited.Worker, disk: disk, args: []string{"run", "--config", o.ConfigPath}, sockets: sockets, leaveDNS: o.Config.DNSDrainDelay, drainTimeout: o.Config.DrainTimeout,
		instance: cmp.Or(inherited.Instance, strings.ToLower(rand.Text())), replacements: inherited.Restarts, log: log, swaps: make(chan swapRequest), inbox: newMailbox(), contactWindow: 3 * o.Config.PollInterval,
		reexecState: inherited, sighup: sighup, hangTimeout: cmp.Or(o.HangTimeout, defaultHangTimeout),
	}
	w.adopted = inherited.adopt(w.inbox, log)
	r := renewer{options: o, id: id}
	u := newUpdater(o, id, w, r.addresses)
	context.AfterFunc(ctx, func() { w.notifySystemd("STOPPING=1") })
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { r.run(ctx); return nil })
	g.Go(func() error { w.run(ctx); return nil })
	g.Go(func() error { w.runWatchdog(ctx); return nil })
	g.Go(func() error { reloadOnSignal(ctx, sighup, w); return nil })
	g.Go(func() error { u.run(ctx); return nil })
	g.Go(func() error { markStable(ctx, w); return nil })
	g.Go(func() error { w.monitorSystem(ctx, systemOf(o.Config)); return nil })
	return g.Wait()
}

// reloadOnSignal replaces the worker on every signal until ctx is done.
func reloadOnSignal(ctx context.Context, sighup <-chan os.Signal, w *workerManager) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-sighup:
		}
		if err := w.swap(ctx, swapRequest{}); err != nil && ctx.Err() == nil {
			w.log.ErrorContext(ctx, "failed to replace worker; the previous worker is still serving", "err", err)
		}
	}
}

// ensureIdentity opens the stored identity, enrolling the node first if necessary.
func ensureIdentity(ctx context.Context, o Options) (*identity.Identity, error) {
	dir := o.Config.IdentityDir()
	id, err := identity.Open(dir)
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	if err := enroll(ctx, o); err != nil {
		return nil, err
	}
	return identity.Open(dir)
}

// workerPath returns the path of the installed edgenode binary.
func workerPath(s config.Config, self string) (string, error) {
	path := s.Worker
	if path == "" {
		path = filepath.Join(filepath.Dir(self), "edgenode")
	}
	info, err := os.Stat(path)
	if err != nil || info.IsDir() || info.Mode()&0o111 == 0 {
		return "", fleet.Invalid("worker", "%s is not an executable: set worker to the path of edgenode", path)
	}
	return path, nil
}
