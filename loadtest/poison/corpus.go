package poison

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/loadtest/harness"
)

// The parts beside the defects of releases. Each is like a change that brought down a large network.
const (
	// oversizedFile is a generated file that is larger than ever before.
	oversizedFile = "oversized-file"
	// nullFields has nothing where something always was.
	nullFields = "null-fields"
	// fieldCount has another number of fields than its reader wants.
	fieldCount = "field-count"
	// killSwitchType turns off a kind of thing that no kill switch was made for.
	killSwitchType = "kill-switch-type"
	// panickingConfig is a valid configuration that meets a defect which was in the program all the time.
	panickingConfig = "panicking-config"
	// blockingRule is a customer's rule that blocks everything, blockingRelease are managed rules that do.
	blockingRule    = "blocking-rule"
	blockingRelease = "blocking-release"
)

var changeParts = []string{oversizedFile, nullFields, fieldCount, killSwitchType, panickingConfig, blockingRule, blockingRelease}

// customer is the tenant that makes changes which are valid.
const (
	customer     fleet.TenantID = "customer"
	customerHost fleet.HostName = "www.customer.example"
)

// unchecked are rules that no member takes. They are in the state all the same, as if a member had not looked; each tenant is named
// after its part, and in quarantine, so that the nodes do not have them before it is let go.
func unchecked() map[fleet.TenantID][]fleet.RuleSpec {
	good := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackSQLi}
	many := make([]fleet.RuleSpec, fleet.MaxRulesPerTenant+1)
	for i := range many {
		many[i] = good
	}
	long := good
	long.Point = fleet.Point{{"get", "q", "q"}}
	return map[fleet.TenantID][]fleet.RuleSpec{oversizedFile: many, nullFields: {{}}, fieldCount: {good, long}}
}

// badSwitch is a kill switch for a kind of rule that there is not.
var badSwitch = fleet.KillSwitch{ID: "rule-kind-execute", Type: fleet.KillRuleKind, Value: "execute"}

// badSwitchRollout was aborted before it began, so that the nodes do not get badSwitch until it is tried again.
const badSwitchRollout = "ro-bad-switch"

// seed puts into the state what validation would have stopped.
func seed(_ *harness.Fleet, s *state.Store) error {
	tx := s.Write()
	defer tx.Abort()
	now := time.Now().UTC()
	meta := fleet.Meta{Revision: 1, CreatedAt: now, UpdatedAt: now}
	// The nodes run what is in Good: nothing.
	staged := fleet.TenantRollout{State: fleet.RolloutWaiting, Kinds: []fleet.ManifestKind{fleet.ManifestRuleset}, Since: now, Stable: fleet.TenantContent{Revision: 1}, ChangedIndex: 2, Meta: meta}
	for id, specs := range unchecked() {
		tx.PutTenant(fleet.Tenant{ID: id, Spec: fleet.TenantSpec{Name: "load", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup}, Meta: meta})
		for i, spec := range specs {
			tx.PutRule(fleet.Rule{ID: fleet.RuleID(fmt.Sprintf("%s-%d", id, i)), Tenant: id, Spec: spec, Meta: meta})
		}
		r := staged
		r.Tenant, r.Quarantine = id, &fleet.Quarantine{Reason: "until it is tried", At: now}
		tx.PutTenantRollout(r)
	}
	k := badSwitch
	k.ExpiresAt, k.Meta = now.Add(24*time.Hour), meta
	tx.PutKillSwitch(k)
	change := fleet.SwitchChange{Number: 1, To: tx.Switches(fleet.DefaultGroup)}
	r := fleet.NodeRollout{ID: badSwitchRollout, Group: fleet.DefaultGroup, To: change.Release(), Switches: change, Meta: meta}
	r.State = fleet.NodeRolloutCancelled
	tx.PutNodeRollout(r)
	tx.Commit()
	return nil
}

// corpus is all that is tried.
func (c *changes) corpus() ([]change, error) {
	content, err := contents()
	if err != nil {
		return nil, err
	}
	rules := "/v1/tenants/" + string(customer) + "/rules"
	host := "/v1/tenants/" + string(customer) + "/hosts/" + string(customerHost)
	expires := time.Now().Add(time.Hour)
	level := func(n int) client.HostUpdate {
		return client.HostUpdate{Sensitivity: &fleet.Sensitivity{ParanoiaLevel: n}}
	}
	everything := fleet.RuleSpec{Kind: fleet.RuleVPatch, Conditions: []fleet.RuleCondition{{Type: fleet.MatchRegex, Point: "uri", Value: "^/"}}}
	many := client.RuleImport{Rules: make([]client.RuleEntry, fleet.MaxRulesPerTenant+1)}
	for i := range many.Rules {
		many.Rules[i] = client.RuleEntry{ID: fleet.RuleID(fmt.Sprint("r", i)), RuleSpec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackSQLi}}
	}
	const api = "the API"
	seeded := func(part string) passed {
		return passed{name: "rules that a member let in", do: c.post("/v1/tenants/"+part+"/unquarantine", nil), see: c.staged(fleet.TenantID(part))}
	}
	return []change{
		{part: oversizedFile, refused: []attempt{
			{api, c.post("/v1/tenants/"+oversizedFile+"/rules/import", many)}, {api + ", managed rules", c.publish("2.0.0", content[oversizedFile])}, c.check(oversizedFile, content),
		}, passed: []passed{seeded(oversizedFile)}},
		{part: nullFields, refused: []attempt{
			{api, c.post("/v1/tenants/"+nullFields+"/rules", json.RawMessage(`{"spec":{"kind":"regex","pattern":null,"attack_type":null}}`))}, c.check(nullFields, content),
		}, passed: []passed{seeded(nullFields), c.release("2.1.0", content[nullFields])}},
		{part: fieldCount, refused: []attempt{
			{api, c.post("/v1/tenants/"+fieldCount+"/rules", client.RuleCreate{Spec: unchecked()[fieldCount][1]})}, c.check(fieldCount, content),
		}, passed: []passed{seeded(fieldCount), c.release("2.2.0", content[fieldCount])}},
		{part: killSwitchType, refused: []attempt{
			{api, c.post("/v1/killswitches", client.KillSwitchCreate{Type: badSwitch.Type, Value: badSwitch.Value, ExpiresAt: expires})},
			{api, c.post("/v1/killswitches", client.KillSwitchCreate{Type: "action", Value: "execute", ExpiresAt: expires})},
		}, passed: []passed{{
			name: "a kill switch that a member let in", see: c.tried,
			do: c.post("/v1/rollouts/"+badSwitchRollout+"/actions", client.RolloutAction{Action: "retry"}),
		}}},
		{part: panickingConfig, passed: []passed{{
			name: "a valid level", do: c.call(http.MethodPatch, host, level(fleet.MaxParanoiaLevel)), see: c.staged(customer),
			mend: c.mended(customer, c.call(http.MethodPatch, host, level(0))),
		}}},
		{part: blockingRule, refused: []attempt{{api, c.post(rules, client.RuleCreate{Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch}})}}, passed: []passed{{
			name: "a valid rule", do: c.post(rules, client.RuleCreate{ID: "everything", Spec: everything}), see: c.staged(customer),
			mend: c.mended(customer, c.call(http.MethodDelete, rules+"/everything", nil)),
		}}},
		{part: blockingRelease, everybody: true, refused: []attempt{c.check(blockingRelease, content)}, passed: []passed{c.release("2.3.0", content[blockingRelease])}},
	}, nil
}

// contents are bad contents of releases of the managed rules, by part.
func contents() (map[string][]byte, error) {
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
		ID: 945999, Targets: "REQUEST_METHOD", Operator: "@streq POST", Transformations: "t:none", Tag: "attack-protocol", Message: "A form", Reason: "a bot sends forms",
	}}, good.Detectors...)
	out := map[string][]byte{nullFields: []byte(`{"format":1,"setup":null,"files":{"REQUEST-900.conf":null},"detectors":null,"exclusions":null}`)}
	for part, c := range map[string]managed.Content{
		oversizedFile:   with("bots.data", strings.Repeat("bot\n", managed.MaxBytes/4)),
		fieldCount:      with("REQUEST-999.conf", "SecRule ARGS"),
		blockingRelease: blocking,
	} {
		if out[part], err = json.Marshal(c); err != nil { // and not its own Encode, which looks at it
			return nil, err
		}
	}
	return out, nil
}

// publish publishes a signed release of the managed rules. The members here have no program of edge nodes to try it with.
func (c *changes) publish(version string, content []byte) func(ctx context.Context) error {
	return func(ctx context.Context) error {
		f, err := release.New(fleet.ReleaseRuleset, version, content)
		if err != nil {
			return err
		}
		f.Signed = release.Sign(f.Signed, c.fleet.Releases.Rules)
		return c.post("/v1/rulesets", f)(ctx)
	}
}

// release publishes managed rules and has the nodes run them.
func (c *changes) release(version string, content []byte) passed {
	return passed{name: "signed managed rules", see: c.tried, do: func(ctx context.Context) error {
		if err := c.publish(version, content)(ctx); err != nil {
			return err
		}
		return c.post("/v1/rollouts", client.RolloutRequest{Group: fleet.DefaultGroup, Release: version, Ruleset: true})(ctx)
	}}
}

// check has the nodes' program look at managed rules, as people do before they sign.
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
			_, said, _ := strings.Cut(err.Error(), program+": ") // it names itself
			return fleet.Invalid("bundle", "%s", strings.TrimSpace(said))
		}
		return err
	}}
}
