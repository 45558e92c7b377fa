package devfleet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// apiTimeout is short so that a killed or paused member does not stall a step.
const apiTimeout = 5 * time.Second

// api wraps the public API calls that the demo uses.
type api struct {
	client *client.Client
	addrs  []string
	ca     []byte
}

// newAPI returns a client that tries the members (host:port) in order.
func newAPI(addrs []string, ca []byte, token string) (*api, error) {
	c, err := client.New(client.Options{Addrs: addrs, Token: token, CACert: ca, Timeout: apiTimeout})
	if err != nil {
		return nil, err
	}
	return &api{c, addrs, ca}, nil
}

func (a *api) cluster(ctx context.Context) (apiv1.ClusterStatus, error) {
	return a.client.GetCluster(ctx, client.ClusterOptions{})
}

func (a *api) joinToken(ctx context.Context, kind fleet.JoinKind) (string, error) {
	t, err := retryUnavailable(ctx, func() (apiv1.JoinTokenCreated, error) {
		t, err := a.client.CreateJoinToken(ctx, apiv1.JoinTokenCreate{Kind: kind})
		return t, requireSecret(t.Secret, err)
	})
	return t.Secret, err
}

// setBake sets how long the canary node runs a tenant's change before it is promoted.
func (a *api) setBake(ctx context.Context, seconds int) error {
	_, err := retryUnavailable(ctx, func() (any, error) {
		return a.client.SetCanaryPolicy(ctx, fleet.DefaultGroup, apiv1.CanarySet{BakeSeconds: seconds})
	})
	return err
}

func (a *api) nodes(ctx context.Context) ([]apiv1.NodeView, error) {
	return a.client.ListNodes(ctx, client.NodeFilter{})
}

// addTenant creates a tenant that may use loopback origins and returns a token scoped to it.
func (a *api) addTenant(ctx context.Context, id fleet.TenantID) (string, error) {
	in := apiv1.TenantCreate{
		ID: id, Name: "Demo shop", Form: fleet.SecurityEdge,
		AllowedOrigins: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	}
	if _, err := retryUnavailable(ctx, func() (fleet.Tenant, error) {
		return a.client.CreateTenant(ctx, in)
	}); err != nil && !errors.Is(err, fleet.ErrConflict) {
		return "", err
	}
	t, err := retryUnavailable(ctx, func() (apiv1.TokenCreated, error) {
		t, err := a.client.CreateToken(ctx, id, apiv1.TokenCreate{Comment: "devfleet"})
		return t, requireSecret(t.Secret, err)
	})
	return t.Secret, err
}

// requireSecret returns a retryable error if the response has no secret, so that retryUnavailable creates another
// token. An idempotent replay omits secrets, so the secret is missing if the client retried after an election.
func requireSecret(secret string, err error) error {
	if err == nil && secret == "" {
		return fmt.Errorf("%w: the token's secret was lost in a leader change", fleet.ErrUnavailable)
	}
	return err
}

// retryUnavailable retries call while the cluster has no leader. On a busy machine an election can happen at any time.
// The call must be safe to apply twice.
func retryUnavailable[T any](ctx context.Context, call func() (T, error)) (T, error) {
	for {
		v, err := call()
		if !errors.Is(err, fleet.ErrUnavailable) || !retry.Sleep(ctx, 200*time.Millisecond) {
			return v, err
		}
	}
}

func (a *api) addHost(ctx context.Context, t fleet.TenantID, name fleet.HostName, origin string) ([]fleet.Record, error) {
	in := apiv1.HostCreate{Name: string(name), Origins: []fleet.Origin{{URL: origin}}, Mode: fleet.ModeBlock}
	h, err := retryUnavailable(ctx, func() (apiv1.HostView, error) {
		return a.client.CreateHost(ctx, t, in)
	})
	if errors.Is(err, fleet.ErrConflict) { // an earlier attempt with an unknown outcome created it
		h, err = a.host(ctx, t, name)
	}
	return h.Records, err
}

func (a *api) host(ctx context.Context, t fleet.TenantID, name fleet.HostName) (apiv1.HostView, error) {
	return a.client.GetHost(ctx, t, name)
}

func (a *api) setMode(ctx context.Context, t fleet.TenantID, name fleet.HostName, m fleet.Mode) error {
	_, err := retryUnavailable(ctx, func() (any, error) {
		return a.client.UpdateHost(ctx, t, name, apiv1.HostUpdate{Mode: &m}, client.IfMatchAny())
	})
	return err
}

// addRule adds a rule that blocks requests matching pattern.
func (a *api) addRule(ctx context.Context, t fleet.TenantID, pattern, comment string) error {
	spec := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: pattern, AttackType: fleet.AttackCustom, Comment: comment}
	_, err := a.client.CreateRule(ctx, t, apiv1.RuleCreate{Spec: spec})
	return err
}

func (a *api) rulesetStatus(ctx context.Context, t fleet.TenantID) (apiv1.RulesetStatus, error) {
	return a.client.GetRulesetStatus(ctx, t, client.RulesetStatusOptions{})
}

// events returns all of the tenant's events as raw JSON.
func (a *api) events(ctx context.Context, t fleet.TenantID) ([]json.RawMessage, error) {
	var raw []json.RawMessage
	var decodeErr error
	_, err := a.client.ListEvents(ctx, t, client.EventFilter{}, client.OnResponse(func(body []byte) {
		var page apiv1.Page[json.RawMessage]
		decodeErr = errors.Join(decodeErr, json.Unmarshal(body, &page))
		raw = append(raw, page.Items...)
	}))
	return raw, errors.Join(err, decodeErr)
}
