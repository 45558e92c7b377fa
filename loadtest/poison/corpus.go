package poison

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

// Parts other than the release defects. Each is modeled on a change that caused an outage at a large network.
const (
	// oversizedFile is a generated file that exceeds the size limit.
	oversizedFile = "oversized-file"
	// nullFields has null values in required fields.
	nullFields = "null-fields"
	// fieldCount has a different number of fields than its reader expects.
	fieldCount = "field-count"
	// killSwitchType is a kill switch for an unsupported kind of rule.
	killSwitchType = "kill-switch-type"
	// panickingConfig is a valid configuration that triggers a latent defect in the worker.
	panickingConfig = "panicking-config"
	// blockingRule is a tenant rule that blocks everything. blockingRelease is a managed rules release that does the
	// same.
	blockingRule    = "blocking-rule"
	blockingRelease = "blocking-release"
)

var changeParts = []string{
	oversizedFile, nullFields, fieldCount, killSwitchType, panickingConfig, blockingRule, blockingRelease,
}

// customer is the tenant that makes the valid changes.
const (
	customer     fleet.TenantID = "customer"
	customerHost fleet.HostName = "www.customer.example"
)

// invalidRules returns rules that validation would reject. They are seeded directly into the state to simulate a
// validation bug. Each tenant is named after its part and starts in quarantine, so the nodes get its rules only once
// the quarantine is lifted.
func invalidRules() map[fleet.TenantID][]fleet.RuleSpec {
	good := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackSQLi}
	many := make([]fleet.RuleSpec, fleet.MaxRulesPerTenant+1)
	for i := range many {
		many[i] = good
	}
	long := good
	long.Point = fleet.Point{{"get", "q", "q"}}
	return map[fleet.TenantID][]fleet.RuleSpec{oversizedFile: many, nullFields: {{}}, fieldCount: {good, long}}
}

// badSwitch is a kill switch for a nonexistent kind of rule.
var badSwitch = fleet.KillSwitch{ID: "rule-kind-execute", Type: fleet.KillRuleKind, Value: "execute"}

// badSwitchRollout is seeded as canceled, so the nodes get badSwitch only when it is retried.
const badSwitchRollout = "ro-bad-switch"

// seed adds the objects that validation would have rejected.
func seed(s *state.Store) error {
	tx := s.Write()
	defer tx.Abort()
	now := time.Now().UTC()
	meta := fleet.Meta{Revision: 1, CreatedAt: now, UpdatedAt: now}
	// The nodes run the stable content, which is empty.
	staged := fleet.TenantRollout{
		State: fleet.RolloutWaiting, Kinds: []fleet.ManifestKind{fleet.ManifestRuleset}, Since: now,
		Stable: fleet.TenantContent{Revision: 1}, ChangedIndex: 2, Meta: meta,
	}
	for id, specs := range invalidRules() {
		tx.PutTenant(fleet.Tenant{
			ID: id, Spec: fleet.TenantSpec{Name: "load", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup}, Meta: meta,
		})
		for i, spec := range specs {
			tx.PutRule(fleet.Rule{ID: fleet.RuleID(fmt.Sprintf("%s-%d", id, i)), Tenant: id, Spec: spec, Meta: meta})
		}
		r := staged
		r.Tenant, r.Quarantine = id, &fleet.Quarantine{Reason: "until the test starts", At: now}
		tx.PutTenantRollout(r)
	}
	k := badSwitch
	k.ExpiresAt, k.Meta = now.Add(24*time.Hour), meta
	tx.PutKillSwitch(k)
	change := fleet.SwitchChange{Number: 1, To: tx.Switches(fleet.DefaultGroup)}
	r := fleet.NodeRollout{
		ID: badSwitchRollout, Group: fleet.DefaultGroup, To: change.Release(), Switches: change, Meta: meta,
	}
	r.State = fleet.NodeRolloutCanceled
	tx.PutNodeRollout(r)
	tx.Commit()
	return nil
}

// corpus returns all changes to test.
func (c *changes) corpus() ([]change, error) {
	content, err := badManagedRules()
	if err != nil {
		return nil, err
	}
	cl := c.fleet.Client
	expires := time.Now().Add(time.Hour)
	setLevel := func(n int) func(context.Context) error {
		return func(ctx context.Context) error {
			in := apiv1.HostUpdate{Sensitivity: &fleet.Sensitivity{ParanoiaLevel: n}}
			_, err := cl.UpdateHost(ctx, customer, customerHost, in, client.IfMatchAny())
			return err
		}
	}
	createRule := func(t fleet.TenantID, in apiv1.RuleCreate) func(context.Context) error {
		return func(ctx context.Context) error { return errorOf(cl.CreateRule(ctx, t, in)) }
	}
	createSwitch := func(in apiv1.KillSwitchCreate) func(context.Context) error {
		return func(ctx context.Context) error { return errorOf(cl.CreateKillSwitch(ctx, in)) }
	}
	// The typed client cannot encode null fields.
	createNullRule := func(ctx context.Context) error {
		body := json.RawMessage(`{"spec":{"kind":"regex","pattern":null,"attack_type":null}}`)
		return cl.Do(ctx, http.MethodPost, "/v1/tenants/"+nullFields+"/rules", nil, body, nil)
	}
	everything := fleet.RuleSpec{
		Kind: fleet.RuleVPatch, Conditions: []fleet.RuleCondition{{Type: fleet.MatchRegex, Point: "uri", Value: "^/"}},
	}
	many := apiv1.RuleImport{Rules: make([]apiv1.RuleEntry, fleet.MaxRulesPerTenant+1)}
	for i := range many.Rules {
		many.Rules[i] = apiv1.RuleEntry{
			ID:       fleet.RuleID(fmt.Sprint("r", i)),
			RuleSpec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackSQLi},
		}
	}
	importMany := func(ctx context.Context) error { return errorOf(cl.ImportRules(ctx, oversizedFile, many)) }
	const api = "the API"
	seeded := func(part string) acceptedChange {
		return acceptedChange{
			name:   "rules that bypassed validation",
			do:     func(ctx context.Context) error { return errorOf(cl.UnquarantineTenant(ctx, fleet.TenantID(part))) },
			status: c.tenantStatus(fleet.TenantID(part)),
		}
	}
	return []change{
		{part: oversizedFile, rejected: []attempt{
			{api, importMany},
			{"fleetctl release rules add", c.publish("2.0.0", content[oversizedFile])},
			c.check(oversizedFile, content),
		}, accepted: []acceptedChange{seeded(oversizedFile)}},
		{part: nullFields, rejected: []attempt{
			{
				api, createNullRule,
			}, c.check(nullFields, content),
		}, accepted: []acceptedChange{seeded(nullFields), c.release("2.1.0", content[nullFields])}},
		{part: fieldCount, rejected: []attempt{
			{api, createRule(fieldCount, apiv1.RuleCreate{Spec: invalidRules()[fieldCount][1]})},
			c.check(fieldCount, content),
		}, accepted: []acceptedChange{seeded(fieldCount), c.release("2.2.0", content[fieldCount])}},
		{part: killSwitchType, rejected: []attempt{
			{
				api, createSwitch(
					apiv1.KillSwitchCreate{Type: badSwitch.Type, Value: badSwitch.Value, ExpiresAt: expires}),
			},
			{api, createSwitch(apiv1.KillSwitchCreate{Type: "action", Value: "execute", ExpiresAt: expires})},
		}, accepted: []acceptedChange{{
			name: "a kill switch that bypassed validation", status: c.rolloutStatus,
			do: func(ctx context.Context) error {
				return errorOf(cl.ControlRollout(ctx, badSwitchRollout, apiv1.RolloutAction{Action: "retry"}))
			},
		}}},
		{part: panickingConfig, accepted: []acceptedChange{{
			name: "a valid paranoia level", do: setLevel(fleet.MaxParanoiaLevel),
			status: c.tenantStatus(customer),
			fix:    c.fixTenant(customer, setLevel(0)),
		}}},
		{
			part:     blockingRule,
			rejected: []attempt{{api, createRule(customer, apiv1.RuleCreate{Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch}})}},
			accepted: []acceptedChange{{
				name: "a valid rule", do: createRule(customer, apiv1.RuleCreate{ID: "everything", Spec: everything}),
				status: c.tenantStatus(customer),
				fix: c.fixTenant(customer, func(ctx context.Context) error {
					return cl.DeleteRule(ctx, customer, "everything", client.IfMatchAny())
				}),
			}},
		},
		{
			part: blockingRelease, allTenants: true, rejected: []attempt{c.check(blockingRelease, content)},
			accepted: []acceptedChange{c.release("2.3.0", content[blockingRelease])},
		},
	}, nil
}

// errorOf returns only the error of a call.
func errorOf[T any](_ T, err error) error { return err }

// badManagedRules returns the bad content of a managed rules release for each part.
func badManagedRules() (map[string][]byte, error) {
	good, err := waf.BuiltIn()
	if err != nil {
		return nil, err
	}
	good.Format = 1
	with := func(name, text string) managed.Content {
		bad := good
		bad.Files = maps.Clone(good.Files)
		bad.Files[name] = text
		return bad
	}
	blocking := good
	blocking.Detectors = append([]managed.Detector{{
		ID: 945999, Targets: "REQUEST_METHOD", Operator: "@streq POST", Transformations: "t:none",
		Tag: "attack-protocol", Message: "A form", Reason: "a bot sends forms",
	}}, good.Detectors...)
	out := map[string][]byte{
		nullFields: []byte(`{"format":1,"setup":null,"files":{"REQUEST-900.conf":null},"detectors":null,"exclusions":null}`),
	}
	for part, c := range map[string]managed.Content{
		oversizedFile:   with("bots.data", strings.Repeat("bot\n", managed.MaxBytes/4)),
		fieldCount:      with("REQUEST-999.conf", "SecRule ARGS"),
		blockingRelease: blocking,
	} {
		if out[part], err = json.Marshal(c); err != nil { // bypasses Encode, which validates
			return nil, err
		}
	}
	return out, nil
}

// publish returns a function that publishes a signed managed rules release. The members in this fleet have no edgenode
// binary to validate it with.
func (c *changes) publish(version string, content []byte) func(ctx context.Context) error {
	return func(ctx context.Context) error {
		err := c.fleet.Releases.ReleaseRules(ctx, version, content)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == fleet.ExitFailure {
			return fleet.Invalid("rules", "%v", err)
		}
		return err
	}
}

// release returns a change that publishes managed rules and rolls them out.
func (c *changes) release(version string, content []byte) acceptedChange {
	return acceptedChange{name: "signed managed rules", status: c.rolloutStatus, do: func(ctx context.Context) error {
		if err := c.publish(version, content)(ctx); err != nil {
			return err
		}
		return errorOf(c.fleet.Client.StartRollout(ctx, apiv1.RolloutStart{RolloutRequest: apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: version, Ruleset: true}}))
	}}
}

// check returns an attempt that validates managed rules with edgenode check, as a signer would before signing.
func (c *changes) check(part string, content map[string][]byte) attempt {
	const program = "edgenode"
	return attempt{program + " check", func(ctx context.Context) error {
		binary, err := c.env.Binary(program)
		if err != nil {
			return err
		}
		path, err := c.env.WriteFile(part+".json", content[part])
		if err != nil {
			return err
		}
		if _, err = c.env.RunTool(ctx, "check-"+part, binary, "check", "--bundle", path); err != nil && ctx.Err() == nil {
			_, message, _ := strings.Cut(err.Error(), program+": ") // strip everything up to the binary's own prefix
			return fleet.Invalid("bundle", "%s", strings.TrimSpace(message))
		}
		return err
	}}
}
