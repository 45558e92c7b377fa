package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxDrillAge limits how long a drill may kill members, so that an abandoned drill cannot be abused.
	maxDrillAge = 10 * time.Minute
	// drillWaitTimeout is how long a lagging member waits for a drill to replicate.
	drillWaitTimeout = 3 * time.Second
)

// registerCrash registers the operation that kills the receiving member.
func (a *API) registerCrash() {
	op := op("member-crash", http.MethodPost, "/v1/cluster/members/{id}/crash", "Kill this member's process as part of a drill. Its service manager restarts it", operators, fleet.PermClusterOperate, fleet.DutyContinuity).locally().withStatus(http.StatusOK)
	handle(a, op, func(ctx context.Context, in *CrashInput) (*huma.StreamResponse, error) {
		if err := a.checkCrash(ctx, in); err != nil {
			return nil, err
		}
		if !in.Body.Check {
			a.o.Telemetry.Logger.WarnContext(ctx, "killing member for drill", "member", a.o.Member, "drill", in.Body.Drill, "actor", callerOf(ctx).name())
		}
		return &huma.StreamResponse{Body: func(hc huma.Context) {
			_, w := humago.Unwrap(hc)
			w.Header().Set("Content-Type", "application/json")
			_, _ = w.Write([]byte("{}\n"))
			if !in.Body.Check {
				a.o.Crash() // the caller may get no response and checks the outcome instead
			}
		}}, nil
	})
}

// CrashInput identifies the member to kill and the drill.
type CrashInput struct {
	IDPath
	Body client.MemberCrash
}

func (a *API) checkCrash(ctx context.Context, in *CrashInput) error {
	if fleet.MemberID(in.ID) != a.o.Member {
		return fleet.NewError(fleet.ErrConflict, "id", "this is member %s: send the request to %.80s directly", a.o.Member, in.ID)
	}
	if a.o.Crash == nil {
		return fleet.NewError(fleet.ErrDenied, "drills", "drills are disabled on member %s: set drills: true in its configuration if its service manager restarts it after a crash", a.o.Member)
	}
	d, ok := a.awaitDrill(ctx, in.Body.Drill)
	switch {
	case !ok || d.State != fleet.DrillRunning || d.Kind == fleet.DrillRestore:
		return fleet.NewError(fleet.ErrConflict, "drill", "drill %.80q is not a running drill that stops members: start one with 'fleetctl drill run'", in.Body.Drill)
	case !slices.Contains(strings.Split(d.Target, ","), in.ID):
		return fleet.NewError(fleet.ErrConflict, "drill", "drill %s targets %.200s, not member %s", d.ID, d.Target, in.ID)
	case a.o.Now().Sub(d.CreatedAt).Abs() > maxDrillAge:
		return fleet.NewError(fleet.ErrConflict, "drill", "drill %s started more than %s ago: start a new drill", d.ID, maxDrillAge)
	}
	return nil
}

// awaitDrill returns a drill, waiting briefly for it to replicate to this member.
func (a *API) awaitDrill(ctx context.Context, id string) (fleet.Drill, bool) {
	ctx, cancel := context.WithTimeout(ctx, drillWaitTimeout)
	defer cancel()
	for {
		ws := a.o.State.Watch(state.Drills)
		if d, ok := a.view().Drill(id); ok {
			return d, true
		}
		if ws.WatchCtx(ctx) != nil {
			return fleet.Drill{}, false
		}
	}
}
