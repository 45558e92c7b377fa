package api

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (a *API) registerManagedRules() {
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-list", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/rulesets",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeCode,
		Watch:   []state.Table{state.Releases, state.Groups},
		Summary: "List managed rules releases, newest first",
	}, a.rulesetList)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-publish", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/rulesets",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit:       command.TypeReleasePut,
		Summary:     "Publish a signed managed rules release",
		Description: "Publishing does not deploy it.",
	}, a.rulesetPublish)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-file", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/rulesets/{version}",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeCode,
		Summary: "Download a managed rules release",
	}, a.rulesetFile)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-withdraw", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/rulesets/{version}/withdraw",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit: command.TypeReleaseWithdraw, Status: http.StatusOK,
		Summary:     "Withdraw a managed rules release",
		Description: "Groups that run it roll back, and nodes never load it again.",
	}, a.rulesetWithdraw)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-stage", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/cluster/releases",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal, Status: http.StatusOK,
		Summary: "Store a managed rules release on this member",
	}, a.releaseStore)
	server.Handle(a.Server, server.Operation{
		ID: "release-content", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/cluster/releases/{digest}",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal, ResponseTypes: []string{typeBlob},
		Summary: "Download the content of a managed rules release from this member",
	}, a.releaseContent)
}

// RulesetPath identifies a managed rules release.
type RulesetPath struct {
	Version string `path:"version" maxLength:"40" doc:"Release version, such as 1.4.2."`
}

func (a *API) rulesetList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[apiv1.ManagedRelease]], error) {
	v := a.view()
	list := []apiv1.ManagedRelease{}
	for _, r := range v.Releases() {
		m := apiv1.ManagedRelease{ReleaseRecord: r, Groups: []fleet.GroupName{}}
		for _, g := range v.Groups() {
			if g.Ruleset != nil && g.Ruleset.Release == r.Version {
				m.Groups = append(m.Groups, g.Name)
			}
			if g.Ruleset != nil && g.Ruleset.Canary != nil && g.Ruleset.Canary.Release == r.Version {
				m.CanaryGroups = append(m.CanaryGroups, g.Name)
			}
		}
		list = append(list, m)
	}
	slices.SortFunc(list, func(x, y apiv1.ManagedRelease) int { return fleet.CompareVersions(y.Version, x.Version) })
	return &Body[apiv1.Page[apiv1.ManagedRelease]]{Body: apiv1.Page[apiv1.ManagedRelease]{Items: list}}, nil
}

// rulesetPublish commits a release once a majority of members stores its content. The nodes decide which signatures to
// trust.
func (a *API) rulesetPublish(ctx context.Context, in *Input[release.File]) (*Body[fleet.ReleaseRecord], error) {
	r, content, err := openRelease(in.Body)
	if err != nil {
		return nil, err
	}
	if len(in.Body.Signed.Signatures) == 0 {
		return nil, fleet.Invalid("signatures", "release %s is not signed: run 'fleetctl ruleset sign' first", r.Version)
	}
	if _, err := managed.Decode(content); err != nil {
		return nil, err
	}
	if a.o.CheckRuleset != nil {
		if err := a.o.CheckRuleset(ctx, content); err != nil {
			return nil, err
		}
	}
	if err := a.o.Releases.Put(content); err != nil {
		return nil, err
	}
	if a.o.Replicate != nil {
		if err := a.o.Replicate(ctx, in.Body); err != nil {
			return nil, err
		}
	}
	rec, err := propose[fleet.ReleaseRecord](ctx, a, command.ReleasePut{Signed: in.Body.Signed})
	return &Body[fleet.ReleaseRecord]{Body: rec}, err
}

// openRelease unpacks an uploaded release, reporting corruption as a client error.
func openRelease(f release.File) (fleet.Release, []byte, error) {
	r, content, err := f.Open()
	if errors.Is(err, fleet.ErrCorrupt) {
		err = fleet.Invalid("content", "%v", err)
	}
	return r, content, err
}

func (a *API) ruleset(version string) (fleet.ReleaseRecord, error) {
	r, ok := a.view().Release(fleet.ReleaseRuleset, version)
	if !ok {
		return r, fleet.NewError(fleet.ErrNotFound, "version", "release %s does not exist: see 'fleetctl ruleset list'", version)
	}
	return r, nil
}

func (a *API) rulesetFile(_ context.Context, in *RulesetPath) (*Body[release.File], error) {
	r, err := a.ruleset(in.Version)
	if err != nil {
		return nil, err
	}
	content, err := a.o.Releases.Blob(r.Digest)
	if err != nil {
		return nil, err
	}
	f, err := release.Pack(r.Signed, content)
	return &Body[release.File]{Body: f}, err
}

func (a *API) rulesetWithdraw(ctx context.Context, in *RulesetPath) (*Body[fleet.ReleaseRecord], error) {
	if server.CallerOf(ctx).Reason == "" {
		return nil, fleet.Invalid("reason", "give a reason for withdrawing release %s", in.Version)
	}
	r, err := propose[fleet.ReleaseRecord](ctx, a, command.ReleaseWithdraw{Kind: fleet.ReleaseRuleset, Version: in.Version})
	return &Body[fleet.ReleaseRecord]{Body: r}, err
}

func (a *API) releaseStore(_ context.Context, in *Input[release.File]) (*Body[Empty], error) {
	_, content, err := openRelease(in.Body)
	if err != nil {
		return nil, err
	}
	return &Body[Empty]{}, a.o.Releases.Put(content)
}

func (a *API) releaseContent(_ context.Context, in *SegmentPath) (*BytesOutput, error) {
	b, err := a.o.Releases.Blob(fleet.Digest(in.Digest))
	return &BytesOutput{ContentType: typeBlob, Body: b}, err
}
