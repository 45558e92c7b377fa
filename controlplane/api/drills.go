package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerDrills() {
	a.registerCrash()
	server.Handle(a.Server, server.Operation{
		ID: "drill-list", Tag: tagDrills,
		Method: http.MethodGet, Path: "/v1/drills",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyContinuity,
		Watch:   []state.Table{state.Drills},
		Summary: "List drills and their results, oldest first",
	}, a.drillList)
	server.Handle(a.Server, server.Operation{
		ID: "drill-start", Tag: tagDrills,
		Method: http.MethodPost, Path: "/v1/drills",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyContinuity,
		Audit:       command.TypeDrillPut,
		Summary:     "Start a drill",
		Description: "The leader runs restore drills; the caller runs the other kinds.",
	}, a.drillBegin)
	server.Handle(a.Server, server.Operation{
		ID: "drill-show", Tag: tagDrills,
		Method: http.MethodGet, Path: "/v1/drills/{id}",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyContinuity,
		Watch:   []state.Table{state.Drills},
		Summary: "Get a drill",
	}, a.drillShow)
	server.Handle(a.Server, server.Operation{
		ID: "drill-update", Tag: tagDrills,
		Method: http.MethodPatch, Path: "/v1/drills/{id}",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyContinuity,
		Conditional: true, Audit: command.TypeDrillPut,
		Summary: "Record a drill's marker or result",
	}, a.drillUpdate)
}

func (a *API) drillList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Drill]], error) {
	items := a.view().Drills()
	if items == nil {
		items = []fleet.Drill{}
	}
	return &Body[apiv1.Page[fleet.Drill]]{Body: apiv1.Page[fleet.Drill]{Items: items}}, nil
}

func (a *API) drillShow(_ context.Context, in *IDRead) (*Body[fleet.Drill], error) {
	d, ok := a.view().Drill(in.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "drill", "drill %s does not exist", in.ID)
	}
	return &Body[fleet.Drill]{Body: d}, nil
}

func (a *API) drillBegin(ctx context.Context, in *Input[apiv1.DrillCreate]) (*Body[fleet.Drill], error) {
	if err := a.checkQuorumLoss(in.Body); err != nil {
		return nil, err
	}
	d := fleet.Drill{ID: newID("drill"), Kind: in.Body.Kind, Target: in.Body.Target, State: fleet.DrillRunning}
	d, err := propose[fleet.Drill](ctx, a, command.DrillPut{Put: command.Put{Create: true}, Drill: d})
	return &Body[fleet.Drill]{Body: d}, err
}

// checkQuorumLoss rejects a drill that would lose quorum, unless LoseMajority is set.
func (a *API) checkQuorumLoss(in apiv1.DrillCreate) error {
	if in.Kind == fleet.DrillRestore {
		if in.LoseMajority {
			return fleet.Invalid("lose_majority", "a restore drill stops no members: omit lose_majority")
		}
		return nil
	}
	suffrage, err := a.o.Consensus.Suffrage()
	if err != nil {
		return err
	}
	voters, remain := 0, 0
	lost := strings.Split(in.Target, ",")
	for id, s := range suffrage {
		if s != "voter" {
			continue
		}
		voters++
		if !slices.Contains(lost, string(id)) {
			remain++
		}
	}
	if 2*remain <= voters && !in.LoseMajority {
		return fleet.NewError(fleet.ErrConflict, "target",
			"stopping %.200s would lose quorum (%d of %d voters left); set lose_majority to proceed",
			in.Target, remain, voters)
	}
	return nil
}

// DrillUpdateInput is the request to update a drill.
type DrillUpdateInput struct {
	IDPath
	Body apiv1.DrillUpdate
}

func (a *API) drillUpdate(ctx context.Context, in *DrillUpdateInput) (*Body[fleet.Drill], error) {
	d := in.Body.Drill
	d.ID = in.ID
	if d.State != fleet.DrillRunning {
		d.EndedAt = a.o.Now().UTC()
	}
	d, err := propose[fleet.Drill](ctx, a, command.DrillPut{Put: server.Precondition(ctx), Drill: d})
	return &Body[fleet.Drill]{Body: d}, err
}

const (
	// maxDrillAge limits how long after its start a drill may kill members. It prevents abuse of an abandoned drill.
	maxDrillAge = 10 * time.Minute
	// drillWaitTimeout is how long a lagging member waits for a drill to replicate.
	drillWaitTimeout = 3 * time.Second
)

func (a *API) registerCrash() {
	server.Handle(a.Server, server.Operation{
		ID: "member-crash", Tag: tagDrills,
		Method: http.MethodPost, Path: "/v1/cluster/members/{id}/crash",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyContinuity,
		Routing: server.RouteLocal, Status: http.StatusOK,
		Summary:     "Kill this member's process as part of a drill",
		Description: "Its service manager restarts it.",
	}, a.memberCrash)
}

func (a *API) memberCrash(ctx context.Context, in *CrashInput) (*huma.StreamResponse, error) {
	if err := a.checkCrash(ctx, in); err != nil {
		return nil, err
	}
	if !in.Body.Check {
		a.o.Telemetry.Logger.WarnContext(ctx, "killing member for drill", "member", a.o.Member, "drill", in.Body.Drill,
			"actor", server.CallerOf(ctx).Name())
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		_, w := humago.Unwrap(hc)
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte("{}\n"))
		if !in.Body.Check {
			a.o.Crash() // the caller may get no response and checks the outcome instead
		}
	}}, nil
}

// CrashInput identifies the member to kill and the drill.
type CrashInput struct {
	IDPath
	Body apiv1.MemberCrash
}

func (a *API) checkCrash(ctx context.Context, in *CrashInput) error {
	if fleet.MemberID(in.ID) != a.o.Member {
		return fleet.NewError(fleet.ErrConflict, "id", "this is member %s: send the request to %.80s directly",
			a.o.Member, in.ID)
	}
	if a.o.Crash == nil {
		return fleet.NewError(fleet.ErrDenied, "drills",
			"drills are disabled on member %s: set drills: true in its configuration if its service manager restarts "+
				"it after a crash", a.o.Member)
	}
	d, ok := a.awaitDrill(ctx, in.Body.Drill)
	switch {
	case !ok || d.State != fleet.DrillRunning || d.Kind == fleet.DrillRestore:
		return fleet.NewError(fleet.ErrConflict, "drill",
			"drill %.80q is not a running drill that stops members: start one with 'fleetctl drill run'", in.Body.Drill)
	case !slices.Contains(strings.Split(d.Target, ","), in.ID):
		return fleet.NewError(fleet.ErrConflict, "drill", "drill %s targets %.200s, not member %s", d.ID, d.Target, in.ID)
	case a.o.Now().Sub(d.CreatedAt).Abs() > maxDrillAge:
		return fleet.NewError(fleet.ErrConflict, "drill", "drill %s started more than %s ago: start a new drill",
			d.ID, maxDrillAge)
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
