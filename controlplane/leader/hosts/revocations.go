package hosts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// revocationIdleInterval is the maximum time between passes, which also delete expired records.
	revocationIdleInterval = time.Hour
	// revocationMinInterval is the minimum time between passes, because hosts change constantly.
	revocationMinInterval = time.Second
	// maxRevocationProblem is the maximum stored length in bytes of a CA error.
	maxRevocationProblem = 512
)

// revocationDelays are the delays after failed attempts. The last value repeats.
var revocationDelays = []time.Duration{time.Minute, 10 * time.Minute, time.Hour, 6 * time.Hour}

// Revoker revokes certificates. It is implemented by issuance.Issuer.
type Revoker interface {
	// Revoke revokes the leaf of a PEM chain. It succeeds if the certificate is already revoked.
	Revoke(ctx context.Context, chain []byte, reason fleet.RevocationReason) error
}

// RevocationLoop revokes certificates at their CA. It handles requested revocations and certificates whose key was on a
// stolen node, normally once the replacement is being served.
//
// The state machine queues a revocation together with the replacement certificate. Attempts are stored too, so a new
// leader resumes them, and revoking twice is harmless. Failed attempts are retried until the certificate expires, and
// then the record is deleted.
type RevocationLoop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Revoker returns the CA with the given directory URL, or the first CA if the URL is unknown.
	Revoker func(directory string) Revoker
	Logger  *slog.Logger
	Now     func() time.Time
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *RevocationLoop) Run(ctx context.Context) error {
	watch := func() func(context.Context) error { return l.State.Watch(state.Revocations, state.Hosts).WatchCtx }
	return leader.Reconcile(ctx, revocationMinInterval, watch, l.step)
}

// step attempts the revocations that are due and returns the time until the next is due.
func (l *RevocationLoop) step(ctx context.Context) (time.Duration, error) {
	v, wait := l.State.Read(), revocationIdleInterval
	for _, r := range v.Revocations() {
		now := l.Now()
		h, exists := v.Host(r.Host)
		switch {
		case !now.Before(r.NotAfter):
			if err := l.propose(ctx, command.RevocationPut{ID: r.ID, Delete: true}); err != nil {
				return 0, err
			}
		case r.State == fleet.RevocationDone || !r.CanProceed(h, exists):
		case r.NextAttempt.After(now):
			wait = min(wait, r.NextAttempt.Sub(now))
		default:
			next, err := l.revoke(ctx, r)
			if err != nil {
				return 0, err
			}
			wait = min(wait, next)
		}
	}
	return wait, nil
}

// revoke makes one attempt and returns the time until the next.
func (l *RevocationLoop) revoke(ctx context.Context, r fleet.RevocationRecord) (time.Duration, error) {
	err := l.Revoker(r.CA).Revoke(ctx, []byte(r.Chain), r.Reason)
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	log := l.Logger.With("host", string(r.Host), "tenant", string(r.Tenant), "serial", r.Serial, "generation",
		r.Generation, "reason", string(r.Reason))
	if err == nil {
		log.InfoContext(ctx, "certificate revoked")
		return revocationIdleInterval, l.propose(ctx, command.RevocationPut{ID: r.ID, Revoked: true, Attempts: r.Attempts})
	}
	wait := revocationDelays[min(r.Attempts, len(revocationDelays)-1)]
	wait += time.Duration(rand.Int64N(int64(wait/4) + 1))
	log.WarnContext(ctx, "failed to revoke certificate", "attempts", r.Attempts+1, "err", err)
	text := err.Error()
	return wait, l.propose(ctx, command.RevocationPut{
		ID: r.ID, Attempts: r.Attempts + 1, NextAttempt: l.Now().Add(wait),
		Problem: text[:min(len(text), maxRevocationProblem)],
	})
}

// propose commits b. It ignores errors from concurrent changes and deletions, which the next step handles.
func (l *RevocationLoop) propose(ctx context.Context, b command.RevocationPut) error {
	_, err := l.Proposer.Propose(ctx, leader.Header("revocations", l.Now()), b)
	if err == nil || errors.Is(err, fleet.ErrNotFound) || errors.Is(err, fleet.ErrConflict) {
		return nil
	}
	return fmt.Errorf("store revocation %s: %w", b.ID, err)
}

// Revokers returns a lookup from ACME directory to the CA that revokes its certificates. It defaults to the first CA.
func Revokers(cas []CA) func(string) Revoker {
	var first Revoker
	known := map[string]Revoker{}
	for _, a := range cas {
		if r, ok := a.Issuer.(Revoker); ok {
			if known[a.Directory] = r; first == nil {
				first = r
			}
		}
	}
	return func(directory string) Revoker {
		if r, ok := known[directory]; ok {
			return r
		}
		return first
	}
}
