package client

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// RuleFilter selects rules. Zero fields are ignored.
type RuleFilter struct {
	// Kind selects one kind of rule.
	Kind fleet.RuleKind `query:"kind"`
}

// RulesetStatusOptions configures [Client.GetRulesetStatus].
type RulesetStatusOptions struct {
	// Kind is the manifest to report on. The default is the ruleset.
	Kind fleet.ManifestKind `query:"kind"`
	// Summary omits the list of waiting nodes. Use it when polling a large group.
	Summary bool `query:"summary"`
}

// ListRules returns a tenant's rules.
func (c *Client) ListRules(
	ctx context.Context, tenant fleet.TenantID, q RuleFilter, opts ...Option,
) ([]apiv1.RuleView, error) {
	return listPages[apiv1.RuleView](ctx, c, pathf("/v1/tenants/%s/rules", tenant), encodeQuery(q), opts)
}

// CreateRule validates and creates a rule.
func (c *Client) CreateRule(
	ctx context.Context, tenant fleet.TenantID, in apiv1.RuleCreate, opts ...Option,
) (fleet.Rule, error) {
	return call[fleet.Rule](ctx, c, newRequest(http.MethodPost, pathf("/v1/tenants/%s/rules", tenant), nil, in, opts))
}

// GetRule returns a rule.
func (c *Client) GetRule(
	ctx context.Context, tenant fleet.TenantID, id fleet.RuleID, opts ...Option,
) (apiv1.RuleView, error) {
	return call[apiv1.RuleView](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/rules/%s", tenant, id),
		nil, nil, opts))
}

// PutRule replaces a rule, or creates it if cond is [IfNoneMatch].
func (c *Client) PutRule(
	ctx context.Context, tenant fleet.TenantID, id fleet.RuleID, in apiv1.RuleUpdate, cond Precondition, opts ...Option,
) (fleet.Rule, error) {
	return call[fleet.Rule](ctx, c, newRequest(http.MethodPut, pathf("/v1/tenants/%s/rules/%s", tenant, id), nil,
		in, opts, cond))
}

// DeleteRule deletes a rule.
func (c *Client) DeleteRule(
	ctx context.Context, tenant fleet.TenantID, id fleet.RuleID, cond Precondition, opts ...Option,
) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/tenants/%s/rules/%s", tenant, id), nil, nil, opts, cond))
}

// ImportRules writes many rules atomically.
func (c *Client) ImportRules(
	ctx context.Context, tenant fleet.TenantID, in apiv1.RuleImport, opts ...Option,
) (apiv1.RuleImportResult, error) {
	return call[apiv1.RuleImportResult](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/rules/import", tenant), nil, in, opts))
}

// TestRules returns the rules that match a sample request.
func (c *Client) TestRules(
	ctx context.Context, tenant fleet.TenantID, in apiv1.RuleTest, opts ...Option,
) ([]apiv1.RuleMatch, error) {
	page, err := call[apiv1.Page[apiv1.RuleMatch]](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/rules/test", tenant), nil, in, opts))
	return page.Items, err
}

// ExplainRequest describes how a node would inspect a sample request.
func (c *Client) ExplainRequest(
	ctx context.Context, tenant fleet.TenantID, in apiv1.RuleExplain, opts ...Option,
) (apiv1.RuleExplanation, error) {
	return call[apiv1.RuleExplanation](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/rules/explain", tenant), nil, in, opts))
}

// EstimateRuleImpact returns the share of the last week's hits that a rule would have suppressed.
func (c *Client) EstimateRuleImpact(
	ctx context.Context, tenant fleet.TenantID, in apiv1.RuleImpact, opts ...Option,
) (apiv1.RuleImpactResult, error) {
	return call[apiv1.RuleImpactResult](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/rules/impact", tenant), nil, in, opts))
}

// SuggestRules returns rules suggested from recent traffic. It changes nothing.
func (c *Client) SuggestRules(ctx context.Context, tenant fleet.TenantID, opts ...Option) (apiv1.RuleSuggestions, error) {
	return call[apiv1.RuleSuggestions](ctx, c,
		newRequest(http.MethodGet, pathf("/v1/tenants/%s/rules/suggestions", tenant), nil, nil, opts))
}

// GetRulesetStatus reports which nodes run a tenant's committed configuration.
func (c *Client) GetRulesetStatus(
	ctx context.Context, tenant fleet.TenantID, q RulesetStatusOptions, opts ...Option,
) (apiv1.RulesetStatus, error) {
	return call[apiv1.RulesetStatus](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/ruleset/status", tenant),
		encodeQuery(q), nil, opts))
}

// WatchRulesetStatus calls fn with a tenant's ruleset status, and again after each change. See [WatchOptions].
func (c *Client) WatchRulesetStatus(
	ctx context.Context, tenant fleet.TenantID, q RulesetStatusOptions, o WatchOptions,
	fn func(apiv1.RulesetStatus) error, opts ...Option,
) error {
	return watch(ctx, c, pathf("/v1/tenants/%s/ruleset/status", tenant), encodeQuery(q), o, fn, opts...)
}

// ListRulesetVersions returns the changes to a tenant's rules, newest first.
func (c *Client) ListRulesetVersions(
	ctx context.Context, tenant fleet.TenantID, opts ...Option,
) ([]apiv1.RulesetVersion, error) {
	return listPages[apiv1.RulesetVersion](ctx, c, pathf("/v1/tenants/%s/ruleset/versions", tenant), nil, opts)
}

// GetRulesetVersion returns a tenant's rules at a past version.
func (c *Client) GetRulesetVersion(
	ctx context.Context, tenant fleet.TenantID, version uint64, opts ...Option,
) (apiv1.RulesetSnapshot, error) {
	return call[apiv1.RulesetSnapshot](ctx, c,
		newRequest(http.MethodGet, pathf("/v1/tenants/%s/ruleset/versions/%s", tenant, version), nil, nil, opts))
}

// TestMasks returns a sample request before and after masking.
func (c *Client) TestMasks(
	ctx context.Context, tenant fleet.TenantID, in apiv1.MaskTest, opts ...Option,
) (apiv1.MaskTestResult, error) {
	return call[apiv1.MaskTestResult](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/masks/test", tenant), nil, in, opts))
}

// GetMaskCoverage returns the parameters that look sensitive but are not masked.
func (c *Client) GetMaskCoverage(ctx context.Context, tenant fleet.TenantID, opts ...Option) (apiv1.MaskCoverage, error) {
	return call[apiv1.MaskCoverage](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/masks/coverage", tenant),
		nil, nil, opts))
}
