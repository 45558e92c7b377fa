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
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures the supervisor.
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
	log.InfoContext(ctx, "loaded node identity", "node", string(id.Trust.Node), "group", string(id.Trust.Group),
		"region", string(id.Trust.Region),
		"cluster", string(id.Trust.Cluster), "valid_until", id.Source.Certificate().Leaf.NotAfter.UTC().Format(time.RFC3339))
	w := &workerManager{
		installed: inherited.Worker, disk: disk, args: []string{"run", "--config", o.ConfigPath}, sockets: sockets,
		leaveDNS: o.Config.DNSDrainDelay, drainTimeout: o.Config.DrainTimeout,
		instance: cmp.Or(inherited.Instance, strings.ToLower(rand.Text())), replacements: inherited.Restarts, log: log,
		swaps: make(chan swapRequest), inbox: newMailbox(), contactWindow: 3 * o.Config.PollInterval,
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

const lockFile = "supervisor.lock"

// lockDir takes an exclusive lock on the data directory. The kernel releases it when the process exits.
func lockDir(dir string) (*os.File, error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, syscall.EROFS) {
		f, err = os.Open(path) // a disk that became read-only still has everything needed to serve
	}
	if err != nil {
		return nil, fleet.Invalid("data_dir", "cannot lock the data directory: %v", err)
	}
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		writePID(f)
		return f, nil
	}
	holder, readErr := io.ReadAll(io.LimitReader(f, 32))
	err = errors.Join(err, readErr, f.Close())
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, fleet.NewError(fleet.ErrConflict, "data_dir",
			"another edgesupervisor (process %s) is using %s: stop it, or configure a different data_dir",
			strings.TrimSpace(string(holder)), dir)
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// writePID writes the process ID to the lock file for use in lock conflict errors. Errors are ignored, because a full
// disk must not prevent serving.
func writePID(f *os.File) {
	if f.Truncate(0) == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
}

// sdNotify sends a state such as READY=1 or STOPPING=1 to systemd. It does nothing if NOTIFY_SOCKET is unset.
func sdNotify(state string) error {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	_, err = conn.Write([]byte(state))
	return errors.Join(err, conn.Close())
}

// activatedSockets returns the sockets passed by systemd socket activation, keyed by FileDescriptorName (https, http
// and admin). They queue connections while the supervisor restarts.
func activatedSockets() map[string]*os.File {
	const firstFD = 3
	count, err := strconv.Atoi(os.Getenv("LISTEN_FDS"))
	if err != nil || os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return nil
	}
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	sockets := map[string]*os.File{}
	for i := range min(count, len(names)) {
		syscall.CloseOnExec(firstFD + i)
		sockets[names[i]] = os.NewFile(uintptr(firstFD+i), names[i])
	}
	for _, name := range []string{"LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"} { // workers must not inherit these
		_ = os.Unsetenv(name)
	}
	return sockets
}
