package api

import (
	"context"
	"fmt"
	"net/http"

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
		Watch:   []state.Table{state.NodeReleases, state.Groups},
		Summary: "List managed rules releases, newest first",
	}, a.rulesetList)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-withdraw", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/rulesets/{version}/withdraw",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit: command.TypeReleaseWithdraw, Status: http.StatusOK,
		Summary:     "Withdraw a managed rules release",
		Description: "Groups that run it roll back, and nodes never load it again.",
	}, a.rulesetWithdraw)
}

// RulesetPath identifies a managed rules release.
type RulesetPath struct {
	Version string `path:"version" maxLength:"40" doc:"Release version, such as 1.4.2."`
}

func (a *API) rulesetList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[apiv1.ManagedRelease]], error) {
	v := a.view()
	list := []apiv1.ManagedRelease{}
	p, _ := v.NodeReleases()
	for _, r := range p.Rules {
		m := apiv1.ManagedRelease{PublishedRules: r, Groups: []fleet.GroupName{}}
		if w, withdrawn := p.Withdrawals[r.Digest]; withdrawn {
			m.Withdrawn = &w
		}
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
	return &Body[apiv1.Page[apiv1.ManagedRelease]]{Body: apiv1.Page[apiv1.ManagedRelease]{Items: list}}, nil
}

// checkNewRules validates the deployable managed rules releases that are new or changed in next. Their files must have
// been uploaded to some member.
func (a *API) checkNewRules(ctx context.Context, published, next release.Published) error {
	for _, r := range next.Rules {
		if old, _ := published.RulesRelease(r.Version); old.RulesRelease == r.RulesRelease ||
			next.DeployableRules(r.Version) == nil {
			continue
		}
		if err := a.checkRules(ctx, r.Digest); err != nil {
			return fmt.Errorf("managed rules %s: %w", r.Version, err)
		}
	}
	return nil
}

func (a *API) checkRules(ctx context.Context, d fleet.Digest) error {
	if err := a.o.Files.Ensure(ctx, d); err != nil {
		return err
	}
	content, err := a.o.Files.Rules(d)
	if err != nil {
		return err
	}
	if _, err := managed.Decode(content); err != nil || a.o.CheckRuleset == nil {
		return err
	}
	return a.o.CheckRuleset(ctx, content)
}

func (a *API) rulesetWithdraw(ctx context.Context, in *RulesetPath) (*Body[fleet.Withdrawal], error) {
	if server.CallerOf(ctx).Reason == "" {
		return nil, fleet.Invalid("reason", "give a reason for withdrawing release %s", in.Version)
	}
	w, err := propose[fleet.Withdrawal](ctx, a, command.ReleaseWithdraw{Version: in.Version})
	return &Body[fleet.Withdrawal]{Body: w}, err
}
