package api

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerDrills() {
	a.registerCrash()
	handle(a, op("drill-list", http.MethodGet, "/v1/drills", "List drills and their results, oldest first", operators, fleet.PermClusterRead, fleet.DutyContinuity), a.drillList)
	handle(a, op("drill-start", http.MethodPost, "/v1/drills", "Start a drill. The leader runs restore drills; the caller runs the other kinds", operators, fleet.PermClusterOperate, fleet.DutyContinuity).changes(command.TypeDrillPut), a.drillBegin)
	handle(a, op("drill-show", http.MethodGet, "/v1/drills/{id}", "Get a drill", operators, fleet.PermClusterRead, fleet.DutyContinuity), a.drillShow)
	handle(a, op("drill-update", http.MethodPatch, "/v1/drills/{id}", "Record a drill's marker or result", operators, fleet.PermClusterOperate, fleet.DutyContinuity).withRevision().changes(command.TypeDrillPut), a.drillUpdate)
}

func (a *API) drillList(_ context.Context, _ *ReadQuery) (*Body[client.Page[fleet.Drill]], error) {
	items := a.view().Drills()
	if items == nil {
		items = []fleet.Drill{}
	}
	return &Body[client.Page[fleet.Drill]]{Body: client.Page[fleet.Drill]{Items: items}}, nil
}

func (a *API) drillShow(_ context.Context, in *IDRead) (*Body[fleet.Drill], error) {
	d, ok := a.view().Drill(in.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "drill", "drill %s does not exist", in.ID)
	}
	return &Body[fleet.Drill]{Body: d}, nil
}

func (a *API) drillBegin(ctx context.Context, in *Input[client.DrillCreate]) (*Body[fleet.Drill], error) {
	if err := a.checkQuorumLoss(in.Body); err != nil {
		return nil, err
	}
	d := fleet.Drill{ID: newID("drill"), Kind: in.Body.Kind, Target: in.Body.Target, State: fleet.DrillRunning}
	d, err := propose[fleet.Drill](ctx, a, command.DrillPut{Put: command.Put{Create: true}, Drill: d})
	return &Body[fleet.Drill]{Body: d}, err
}

// checkQuorumLoss rejects a drill that would lose quorum, unless LoseMajority is set.
func (a *API) checkQuorumLoss(in client.DrillCreate) error {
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
		return fleet.NewError(fleet.ErrConflict, "target", "stopping %.200s would lose quorum (%d of %d voters left); set lose_majority to proceed", in.Target, remain, voters)
	}
	return nil
}

// DrillUpdateInput is the request to update a drill.
type DrillUpdateInput struct {
	IDPath
	Body client.DrillUpdate
}

func (a *API) drillUpdate(ctx context.Context, in *DrillUpdateInput) (*Body[fleet.Drill], error) {
	d := in.Body.Drill
	d.ID = in.ID
	if d.State != fleet.DrillRunning {
		d.EndedAt = a.o.Now().UTC()
	}
	d, err := propose[fleet.Drill](ctx, a, command.DrillPut{Put: precondition(ctx), Drill: d})
	return &Body[fleet.Drill]{Body: d}, err
}
