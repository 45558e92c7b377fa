package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerReleaseFindings() {
	handle(a, op("finding-list", http.MethodGet, "/v1/release-findings", "List vulnerabilities found in binary releases", operators, fleet.PermNodesRead, fleet.DutyVulnerability), a.findingList)
	handle(a, op("finding-add", http.MethodPost, "/v1/release-findings", "Record a vulnerability in a release", operators, fleet.PermNodesWrite, fleet.DutyVulnerability).changes(command.TypeReleaseFindingPut), a.findingAdd)
	handle(a, op("finding-close", http.MethodPost, "/v1/release-findings/{release}/{name}/close", "Close a vulnerability finding with a reason", operators, fleet.PermNodesWrite, fleet.DutyVulnerability).changes(command.TypeReleaseFindingClose).withStatus(http.StatusOK), a.findingClose)
}

func (a *API) findingList(_ context.Context, _ *ReadQuery) (*Body[client.Page[fleet.ReleaseFinding]], error) {
	return &Body[client.Page[fleet.ReleaseFinding]]{Body: client.Page[fleet.ReleaseFinding]{Items: append([]fleet.ReleaseFinding{}, a.view().ReleaseFindings()...)}}, nil
}

func (a *API) findingAdd(ctx context.Context, in *Input[client.ReleaseFindingAdd]) (*Body[fleet.ReleaseFinding], error) {
	b := in.Body
	f, err := propose[fleet.ReleaseFinding](ctx, a, command.ReleaseFindingPut{Finding: fleet.ReleaseFinding{Release: b.Release, Name: b.Name, Severity: b.Severity, Note: b.Note}})
	return &Body[fleet.ReleaseFinding]{Body: f}, err
}

// FindingPath identifies a finding.
type FindingPath struct {
	Release string `path:"release" maxLength:"40" doc:"Release version, such as 1.4.2."`
	Name    string `path:"name" maxLength:"63" doc:"Identifier of the vulnerability, such as cve-2027-1234."`
}

func (a *API) findingClose(ctx context.Context, in *FindingPath) (*Body[fleet.ReleaseFinding], error) {
	f, err := propose[fleet.ReleaseFinding](ctx, a, command.ReleaseFindingClose{ID: fleet.FindingID(in.Release, in.Name)})
	return &Body[fleet.ReleaseFinding]{Body: f}, err
}
