package supervisor

import (
	"context"
	"crypto/ed25519"
	"log/slog"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// metadataPollInterval is how often an idle node checks for withdrawn releases.
const metadataPollInterval = time.Hour

// updater carries out the control plane's assignments. The control plane decides only when the node installs a release.
// The release itself must be signed offline.
type updater struct {
	id         *identity.Identity
	sessionDir string
	disk       *releases.Disk
	workers    *workerManager
	// client verifies releases. It is nil if the node has no TUF root, in which case noRootErr is the reason.
	client    *release.Client
	noRootErr error
	// system is the operating system to patch. patchRequestFile passes requests to the patch service.
	system           patch.System
	patchRequestFile string
	// configPath is the configuration file, which a new binary must be able to load.
	configPath string
	// members returns the API addresses. api sends API requests, and downloads fetches files.
	members   func() []string
	api       apiClient
	downloads *http.Client
	inbox     *mailbox
	log       *slog.Logger
}

func newUpdater(o Options, id *identity.Identity, w *workerManager, members func() []string) *updater {
	config := mtls.ClientTLS(id.Source, id.API, "", nil)
	u := &updater{
		id: id, sessionDir: o.Config.SessionDir(), disk: w.disk, workers: w, configPath: o.ConfigPath, members: members,
		api:       newAPIClient(config),
		downloads: newDownloadClient(config), inbox: w.inbox, log: o.Telemetry.Logger,
		system: systemOf(o.Config), patchRequestFile: o.Config.PatchRequestFile(),
		noRootErr: fleet.NewError(fleet.ErrDenied, "updates_root_file",
			"this node cannot install releases: updates_root_file is not set in its configuration"),
	}
	path := o.Config.UpdatesRootFile
	if path == "" {
		return u
	}
	root, err := os.ReadFile(path)
	if err != nil { // the node can still serve
		u.noRootErr = fleet.NewError(fleet.ErrDenied, "updates_root_file",
			"this node cannot install releases: cannot read updates_root_file: %v", err)
		u.log.Error("updates are disabled", "err", u.noRootErr)
		return u
	}
	u.client = &release.Client{
		Dir: o.Config.UpdatesDir(), Root: root, Fetch: u.fetchMetadata, Now: time.Now, Logger: u.log,
	}
	if err := os.MkdirAll(u.client.Dir, 0o700); err != nil { // the directory is needed only for updates, not for serving
		u.log.Error("failed to create release metadata directory", "err", err)
	}
	return u
}

// run applies assignments until ctx is done. A newer assignment cancels staging but waits for a switch to finish.
func (u *updater) run(ctx context.Context) {
	var (
		next   *fleet.Assignment
		done   chan struct{} // closed when the current task finishes; nil when idle
		cancel context.CancelFunc
	)
	startTask := func(do func(staging context.Context)) {
		var staging context.Context
		staging, cancel = context.WithCancel(ctx)
		finished := make(chan struct{})
		done = finished
		go func() {
			defer close(finished)
			do(staging)
		}()
	}
	if j := u.disk.Journal(); j.IsPatching() {
		startTask(func(context.Context) { u.awaitPatch(ctx, j.Assignment) })
	}
	fallbackTimer, metadataTimer := time.NewTimer(u.workers.contactWindow), time.NewTimer(u.workers.contactWindow)
	defer fallbackTimer.Stop()
	defer metadataTimer.Stop()
	for {
		select {
		case <-ctx.Done():
			if done != nil {
				<-done
			}
			return
		case <-done:
			cancel()
			done = nil
		case <-fallbackTimer.C:
			u.pollMembers(ctx)
			fallbackTimer.Reset(u.workers.contactWindow)
		case <-metadataTimer.C:
			if done != nil {
				metadataTimer.Reset(u.workers.contactWindow)
				continue
			}
			startTask(u.pollMetadata)
			metadataTimer.Reset(metadataPollInterval)
		case <-u.inbox.ready:
			fallbackTimer.Reset(u.workers.contactWindow)
			if a := u.acceptAssignment(ctx, u.inbox.take(), next, done != nil); a != nil {
				next = a
				if done != nil {
					cancel()
				}
			}
		}
		if next != nil && done == nil {
			a := *next
			next = nil
			startTask(func(staging context.Context) { u.applyAssignment(ctx, staging, a) })
		}
	}
}

// acceptAssignment verifies the assignment in set and returns it if it requires new work.
func (u *updater) acceptAssignment(
	ctx context.Context, set fleet.ManifestSet, next *fleet.Assignment, busy bool,
) *fleet.Assignment {
	if set.Incarnation != nil {
		u.adoptIncarnation(ctx, *set.Incarnation)
	}
	if set.Assignment == nil {
		return nil
	}
	number, keys := u.incarnation()
	a, err := manifest.VerifyAssignment(*set.Assignment, u.id.Trust.Node, keys)
	if err == nil && a.Version.Incarnation != number {
		err = fleet.NewError(fleet.ErrStale, "incarnation",
			"the assignment is from incarnation %d, but this node follows incarnation %d", a.Version.Incarnation, number)
	}
	if err != nil {
		u.log.WarnContext(ctx, "rejected assignment", "err", err)
		return nil
	}
	j := u.disk.Journal()
	seen := j.Assignment.Version
	if next != nil {
		seen = next.Version
	}
	switch order := a.Version.Compare(seen); {
	case order < 0:
		u.log.WarnContext(ctx, "rejected stale assignment", "generation", a.Version.Generation, "latest_generation",
			seen.Generation)
		return nil
	case order == 0 && (busy || next != nil || j.State != fleet.SupervisorStaging):
		return nil // every member response repeats the current assignment
	case a.Step == fleet.StepSwitch && !time.Now().Before(a.Expires):
		return nil
	}
	return &a
}

// incarnation returns the incarnation that the node follows and the keys that sign its assignments.
func (u *updater) incarnation() (number uint64, keys []ed25519.PublicKey) {
	if s := u.disk.Journal().Incarnation; s != nil {
		if i, err := manifest.VerifyIncarnation(*s, u.id.Trust.RecoveryKey, u.id.Trust.Cluster); err == nil {
			for _, k := range i.ManifestKeys {
				keys = append(keys, ed25519.PublicKey(k))
			}
			return i.Number, keys
		}
	}
	return max(u.id.Trust.Incarnation, 1), u.id.ManifestKeys
}

// adoptIncarnation switches to a later incarnation if the recovery key signed it.
func (u *updater) adoptIncarnation(ctx context.Context, s fleet.SignedIncarnation) {
	i, err := manifest.VerifyIncarnation(s, u.id.Trust.RecoveryKey, u.id.Trust.Cluster)
	if err != nil {
		u.log.WarnContext(ctx, "rejected incarnation statement", "err", err)
		return
	}
	if now, _ := u.incarnation(); i.Number > now {
		u.workers.updateJournal(func(j releases.Journal) releases.Journal {
			j.Incarnation = &s
			return j
		})
	}
}

// pollMembers fetches the assignment directly from a member. It is the fallback when the worker is down or cannot reach
// the control plane.
func (u *updater) pollMembers(ctx context.Context) {
	set, err := u.sendReport(ctx)
	if err != nil {
		u.log.DebugContext(ctx, "failed to poll members for an assignment", "err", err)
		return
	}
	if len(set.Members) > 0 {
		if err := identity.SaveMembers(u.sessionDir, set.Members); err != nil {
			u.log.WarnContext(ctx, "failed to store member addresses", "err", err)
		}
	}
	u.inbox.put(set)
}

func (u *updater) sendReport(ctx context.Context) (set fleet.ManifestSet, err error) {
	err = u.api.postAny(ctx, u.members(), "/v1/edge/supervisor", u.workers.report(), &set)
	return set, err
}

// mailbox stores the latest control plane messages for this node, received through the worker or directly.
type mailbox struct {
	// ready is signaled when there is a message to take.
	ready chan struct{}

	mu  sync.Mutex
	set fleet.ManifestSet
}

func newMailbox() *mailbox { return &mailbox{ready: make(chan struct{}, 1)} }

// put merges set into the mailbox. It never blocks.
func (m *mailbox) put(set fleet.ManifestSet) {
	m.mu.Lock()
	if set.Assignment == nil { // responses may be partial
		set.Assignment = m.set.Assignment
	}
	if set.Incarnation == nil {
		set.Incarnation = m.set.Incarnation
	}
	m.set = set
	m.mu.Unlock()
	select {
	case m.ready <- struct{}{}:
	default:
	}
}

// take returns the contents of the mailbox and empties it.
func (m *mailbox) take() fleet.ManifestSet {
	m.mu.Lock()
	defer m.mu.Unlock()
	set := m.set
	m.set = fleet.ManifestSet{}
	return set
}
