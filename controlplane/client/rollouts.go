package client

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// ListRollouts returns the rollouts without their nodes, newest first.
func (c *Client) ListRollouts(ctx context.Context, opts ...Option) ([]fleet.NodeRollout, error) {
	return list[fleet.NodeRollout](ctx, c, "/v1/rollouts", opts)
}

// PlanRollout previews a rollout. It changes nothing.
func (c *Client) PlanRollout(ctx context.Context, in apiv1.RolloutRequest, opts ...Option) (apiv1.RolloutPlan, error) {
	return call[apiv1.RolloutPlan](ctx, c, newRequest(http.MethodPost, "/v1/rollouts/plan", nil, in, opts))
}

// StartRollout starts a rollout.
func (c *Client) StartRollout(ctx context.Context, in apiv1.RolloutStart, opts ...Option) (fleet.NodeRollout, error) {
	return call[fleet.NodeRollout](ctx, c, newRequest(http.MethodPost, "/v1/rollouts", nil, in, opts))
}

// UpgradeNodes starts a rollout to nodes that the customer manages.
func (c *Client) UpgradeNodes(ctx context.Context, in apiv1.NodeUpgrade, opts ...Option) (fleet.NodeRollout, error) {
	return call[fleet.NodeRollout](ctx, c, newRequest(http.MethodPost, "/v1/nodes/upgrade", nil, in, opts))
}

// GetRollout returns a rollout with its nodes, verdicts and events.
func (c *Client) GetRollout(ctx context.Context, id string, opts ...Option) (apiv1.Rollout, error) {
	return call[apiv1.Rollout](ctx, c, newRequest(http.MethodGet, pathf("/v1/rollouts/%s", id), nil, nil, opts))
}

// WatchRollout calls fn with a rollout, and again after each change. See [WatchOptions].
func (c *Client) WatchRollout(
	ctx context.Context, id string, o WatchOptions, fn func(apiv1.Rollout) error, opts ...Option,
) error {
	return watch(ctx, c, pathf("/v1/rollouts/%s", id), nil, o, fn, opts...)
}

// ControlRollout pauses, resumes, throttles, promotes, aborts, retries or rolls back a rollout.
func (c *Client) ControlRollout(
	ctx context.Context, id string, in apiv1.RolloutAction, opts ...Option,
) (fleet.NodeRollout, error) {
	return call[fleet.NodeRollout](ctx, c, newRequest(http.MethodPost, pathf("/v1/rollouts/%s/actions", id), nil, in, opts))
}

// GetRolloutPolicy returns a node group's rollout policy and its known-good releases.
func (c *Client) GetRolloutPolicy(ctx context.Context, group fleet.GroupName, opts ...Option) (fleet.GroupUpdates, error) {
	return call[fleet.GroupUpdates](ctx, c, newRequest(http.MethodGet, pathf("/v1/groups/%s/updates", group), nil, nil, opts))
}

// SetRolloutPolicy replaces a node group's rollout policy.
func (c *Client) SetRolloutPolicy(
	ctx context.Context, group fleet.GroupName, in fleet.RolloutPolicy, opts ...Option,
) (fleet.GroupUpdates, error) {
	return call[fleet.GroupUpdates](ctx, c, newRequest(http.MethodPost, pathf("/v1/groups/%s/updates", group), nil, in, opts))
}

// ListFreezes returns the freezes that block rollouts.
func (c *Client) ListFreezes(ctx context.Context, opts ...Option) ([]fleet.Freeze, error) {
	return list[fleet.Freeze](ctx, c, "/v1/freezes", opts)
}

// CreateFreeze blocks rollouts until the freeze expires.
func (c *Client) CreateFreeze(ctx context.Context, in apiv1.FreezeCreate, opts ...Option) (fleet.Freeze, error) {
	return call[fleet.Freeze](ctx, c, newRequest(http.MethodPost, "/v1/freezes", nil, in, opts))
}

// DeleteFreeze lifts a freeze.
func (c *Client) DeleteFreeze(ctx context.Context, id string, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/freezes/%s", id), nil, nil, opts))
}

// ListKillSwitches returns the active kill switches.
func (c *Client) ListKillSwitches(ctx context.Context, opts ...Option) ([]fleet.KillSwitch, error) {
	return list[fleet.KillSwitch](ctx, c, "/v1/killswitches", opts)
}

// CreateKillSwitch disables a feature on the nodes, starting with the canary.
func (c *Client) CreateKillSwitch(ctx context.Context, in apiv1.KillSwitchCreate, opts ...Option) (fleet.KillSwitch, error) {
	return call[fleet.KillSwitch](ctx, c, newRequest(http.MethodPost, "/v1/killswitches", nil, in, opts))
}

// DeleteKillSwitch enables the feature again, starting with the canary.
func (c *Client) DeleteKillSwitch(ctx context.Context, id string, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/killswitches/%s", id), nil, nil, opts))
}

// ListIncidents returns the incidents that the caller may see, unresolved ones first, without their history.
func (c *Client) ListIncidents(ctx context.Context, opts ...Option) ([]fleet.Incident, error) {
	return list[fleet.Incident](ctx, c, "/v1/incidents", opts)
}

// OpenIncident opens an incident.
func (c *Client) OpenIncident(ctx context.Context, in fleet.IncidentSpec, opts ...Option) (fleet.Incident, error) {
	return call[fleet.Incident](ctx, c, newRequest(http.MethodPost, "/v1/incidents", nil, in, opts))
}

// GetIncident returns an incident with its history.
func (c *Client) GetIncident(ctx context.Context, id string, opts ...Option) (fleet.Incident, error) {
	return call[fleet.Incident](ctx, c, newRequest(http.MethodGet, pathf("/v1/incidents/%s", id), nil, nil, opts))
}

// AdvanceIncident marks an incident as acknowledged, mitigated or resolved.
func (c *Client) AdvanceIncident(
	ctx context.Context, id string, in apiv1.IncidentAdvance, opts ...Option,
) (fleet.Incident, error) {
	return call[fleet.Incident](ctx, c, newRequest(http.MethodPost, pathf("/v1/incidents/%s/state", id), nil, in, opts))
}
