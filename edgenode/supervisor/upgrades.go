package supervisor

import (
	"context"
	"crypto/ed25519"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/updates"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// learnInterval is how often a host that is assigned nothing asks which releases were withdrawn.
const learnInterval = time.Hour

// upgrades do what the control plane assigns to the host. It may say when the host takes a release that people signed, and no more.
type upgrades struct {
	id      *identity.Identity
	session string
	disk    *releases.Disk
	workers *workers
	// client knows the releases that people signed; nil if the host was given no root of their signatures: rootless says why.
	client   *updates.Client
	rootless error
	// system is what patch plans patch, and requests the file by which root is asked for them.
	system   patch.System
	requests string
	// config is the path of the configuration file, which a new program has to understand.
	config string
	// members are the API addresses; api asks them, and files gets what is large.
	members func() []string
	api     api
	files   *http.Client
	heard   *mailbox
	log     *slog.Logger
}

func newUpgrades(o Options, id *identity.Identity, w *workers, members func() []string) *upgrades {
	config := mtls.ClientTLS(id.Source, id.API, "", nil)
	u := &upgrades{
		id: id, session: o.Settings.SessionDir(), disk: w.disk, workers: w, config: o.ConfigPath, members: members, api: newAPI(config),
		files: newFiles(config), heard: w.heard, log: o.Telemetry.Logger,
		system: systemOf(o.Settings), requests: o.Settings.PatchRequestFile(),
		rootless: fleet.NewError(fleet.ErrDenied, "updates_root_file", "this host takes no releases: updates_root_file is not set in its configuration"),
	}
	path := o.Settings.UpdatesRootFile
	if path == "" {
		return u
	}
	root, err := os.ReadFile(path)
	if err != nil { // the host serves all the same
		u.rootless = fleet.NewError(fleet.ErrDenied, "updates_root_file", "this host takes no releases: updates_root_file cannot be read: %v", err)
		u.log.Error("releases cannot be taken", "err", u.rootless)
		return u
	}
	u.client = &updates.Client{Dir: o.Settings.UpdatesDir(), Root: root, Fetch: u.metadata, Now: time.Now}
	if err := os.MkdirAll(u.client.Dir, 0o700); err != nil { // what is needed for upgrades is not needed to serve
		u.log.Error("directory for signatures of releases not made", "err", err)
	}
	return u
}

// run obeys assignments until ctx ends. A newer one ends the fetching of a release, and waits for the end of a switch.
func (u *upgrades) run(ctx context.Context) {
	var (
		next   *fleet.Assignment
		done   chan struct{} // of what is being done; nil if nothing is
		cancel context.CancelFunc
	)
	begin := func(do func(staging context.Context)) {
		var staging context.Context
		staging, cancel = context.WithCancel(ctx)
		ended := make(chan struct{})
		done = ended
		go func() {
			defer close(ended)
			do(staging)
		}()
	}
	if j := u.disk.Journal(); j.Patching() {
		begin(func(context.Context) { u.patched(ctx, j.Assignment) })
	}
	silence, learn := time.NewTimer(u.workers.quiet), time.NewTimer(u.workers.quiet)
	defer silence.Stop()
	defer learn.Stop()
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
		case <-silence.C:
			u.ask(ctx)
			silence.Reset(u.workers.quiet)
		case <-learn.C:
			if done != nil {
				learn.Reset(u.workers.quiet)
				continue
			}
			begin(u.learn)
			learn.Reset(learnInterval)
		case <-u.heard.came:
			silence.Reset(u.workers.quiet)
			if a := u.news(ctx, u.heard.take(), next, done != nil); a != nil {
				next = a
				if done != nil {
					cancel()
				}
			}
		}
		if next != nil && done == nil {
			a := *next
			next = nil
			begin(func(staging context.Context) { u.obey(ctx, staging, a) })
		}
	}
}

// news is the assignment in set, if the host has to do something that it neither did nor does.
func (u *upgrades) news(ctx context.Context, set fleet.ManifestSet, next *fleet.Assignment, busy bool) *fleet.Assignment {
	if set.Incarnation != nil {
		u.follow(ctx, *set.Incarnation)
	}
	if set.Assignment == nil {
		return nil
	}
	number, keys := u.incarnation()
	a, err := manifest.VerifyAssignment(*set.Assignment, u.id.Trust.Node, keys)
	if err == nil && a.Version.Incarnation != number {
		err = fleet.NewError(fleet.ErrStale, "incarnation", "the assignment is of incarnation %d, this host follows %d", a.Version.Incarnation, number)
	}
	if err != nil {
		u.log.WarnContext(ctx, "assignment refused", "err", err)
		return nil
	}
	j := u.disk.Journal()
	seen := j.Assignment.Version
	if next != nil {
		seen = next.Version
	}
	switch order := a.Version.Compare(seen); {
	case order < 0:
		u.log.WarnContext(ctx, "assignment refused: a later one was seen", "generation", a.Version.Generation, "seen", seen.Generation)
		return nil
	case order == 0 && (busy || next != nil || j.State != fleet.SupervisorStaging):
		return nil // each answer of a member repeats it
	case a.Step == fleet.StepSwitch && !time.Now().Before(a.Expires):
		return nil
	}
	return &a
}

// incarnation is the one whose assignments are followed, and who signs them.
func (u *upgrades) incarnation() (number uint64, keys []ed25519.PublicKey) {
	if s := u.disk.Journal().Incarnation; s != nil {
		if i, err := manifest.VerifyIncarnation(*s, u.id.Trust.RecoveryKey, u.id.Trust.Cluster); err == nil {
			for _, k := range i.HeadKeys {
				keys = append(keys, ed25519.PublicKey(k))
			}
			return i.Number, keys
		}
	}
	return max(u.id.Trust.Incarnation, 1), u.id.ManifestKeys
}

// follow moves to a later incarnation, if the recovery key says so.
func (u *upgrades) follow(ctx context.Context, s fleet.SignedIncarnation) {
	i, err := manifest.VerifyIncarnation(s, u.id.Trust.RecoveryKey, u.id.Trust.Cluster)
	if err != nil {
		u.log.WarnContext(ctx, "statement of an incarnation refused", "err", err)
		return
	}
	if now, _ := u.incarnation(); i.Number > now {
		u.workers.note(func(j releases.Journal) releases.Journal {
			j.Incarnation = &s
			return j
		})
	}
}

// ask asks the members what the worker should have been told: it does not run, or cannot speak with them.
func (u *upgrades) ask(ctx context.Context) {
	set, err := u.answer(ctx)
	if err != nil {
		u.log.DebugContext(ctx, "no member says what the host is to do", "err", err)
		return
	}
	if len(set.Members) > 0 {
		if err := identity.SaveMembers(u.session, set.Members); err != nil {
			u.log.WarnContext(ctx, "member addresses not stored", "err", err)
		}
	}
	u.heard.put(set)
}

func (u *upgrades) answer(ctx context.Context) (set fleet.ManifestSet, err error) {
	return set, u.api.postAny(ctx, u.members(), "/v1/edge/supervisor", u.workers.report(), &set)
}
