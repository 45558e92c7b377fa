package api_test

import (
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/sample"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func TestAuthorize_DeniesByDefault(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", fleet.SecurityEdge)
	f.groupOf("blue", fleet.OnPremise)
	operator := fleet.Token{ID: "t1", Role: fleet.RoleOperator}
	red := fleet.Token{ID: "t2", Role: fleet.RoleTenant, Tenant: "red"}
	auditor := fleet.Token{ID: "t3", Role: "auditor", Tenant: "red"}
	none := fleet.Token{ID: "t4"}
	for name, test := range map[string]struct {
		scope  server.Scope
		duty   fleet.DutyID
		token  fleet.Token
		tenant fleet.TenantID
		want   error
	}{
		"no scope":                         {server.DenyAll, fleet.DutyConsole, operator, "", fleet.ErrDenied},
		"unknown scope":                    {server.Scope(99), fleet.DutyConsole, operator, "", fleet.ErrDenied},
		"no duty":                          {server.Operators, "", operator, "", fleet.ErrDenied},
		"unknown duty":                     {server.TenantOwn, "D99", red, "red", fleet.ErrDenied},
		"no token":                         {server.AnyToken, fleet.DutyConsole, fleet.Token{}, "", fleet.ErrUnauthenticated},
		"unknown role":                     {server.AnyToken, fleet.DutyConsole, auditor, "", fleet.ErrDenied},
		"unknown role on own tenant":       {server.TenantOwn, fleet.DutyConsole, auditor, "red", fleet.ErrDenied},
		"no role":                          {server.TenantOwn, fleet.DutyConsole, none, "red", fleet.ErrDenied},
		"tenant on operator scope":         {server.Operators, fleet.DutyConsole, red, "red", fleet.ErrDenied},
		"tenant on other tenant":           {server.TenantOwn, fleet.DutyConsole, red, "blue", fleet.ErrNotFound},
		"tenant on empty tenant":           {server.TenantOwn, fleet.DutyConsole, red, "", fleet.ErrNotFound},
		"operator on empty tenant":         {server.TenantOwn, fleet.DutyConsole, operator, "", fleet.ErrNotFound},
		"token on node scope":              {server.NodesOnly, fleet.DutyConsole, operator, "", fleet.ErrDenied},
		"token on member scope":            {server.MembersOnly, fleet.DutyConsole, operator, "", fleet.ErrDenied},
		"tenant on own tenant":             {server.TenantOwn, fleet.DutyConsole, red, "red", nil},
		"operator on tenant":               {server.TenantOwn, fleet.DutyConsole, operator, "red", nil},
		"client duty by vendor":            {server.TenantOwn, fleet.DutyMasking, operator, "red", fleet.ErrDenied},
		"client duty by client":            {server.TenantOwn, fleet.DutyMasking, red, "red", nil},
		"vendor duty by vendor":            {server.TenantOwn, fleet.DutyNodeUpdate, operator, "red", nil},
		"on-premise client duty by vendor": {server.TenantOwn, fleet.DutyNodeUpdate, operator, "blue", fleet.ErrDenied},
		"vendor duty by client":            {server.TenantOwn, fleet.DutyNodeUpdate, red, "red", fleet.ErrDenied},
	} {
		op := server.Operation{ID: "made-up", Scope: test.scope, Permission: fleet.PermSelf, Duty: test.duty}
		err := f.members[0].api.Authorize(op, server.Caller{Token: test.token}, test.tenant)
		if !errors.Is(err, test.want) || (err == nil) != (test.want == nil) {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
}

// The vendor may operate nodes only in deployment forms where it runs their control plane.
func TestAuthorizeGroup_DeploymentForm(t *testing.T) {
	f := open(t, 1)
	for i, test := range []struct {
		form fleet.Form
		want int
	}{{fleet.SecurityEdge, 200}, {fleet.Hybrid, 200}, {fleet.OnPremise, 403}} {
		group := fleet.GroupName(fmt.Sprintf("g%d", i))
		id := fleet.NodeID(fmt.Sprintf("n%d", i))
		f.propose(command.GroupPut{Put: command.Put{Create: true}, Name: group, Spec: fleet.GroupSpec{Form: test.form}})
		f.node(id, byte(i+1))
		n, _ := f.members[0].state.Read().Node(id)
		n.Spec.Group = group
		f.propose(command.NodePut{ID: id, Spec: n.Spec})
		for _, got := range []response{
			f.op().call("PATCH", "/v1/nodes/"+string(id), map[string]any{"cordoned": true}),
			f.op().call("DELETE", "/v1/nodes/"+string(id), nil),
		} {
			if got.status != test.want || test.want == 403 && !strings.Contains(got.Detail, "belongs to the client") {
				t.Errorf("%s: got %d %s, want %d", test.form, got.status, got.body, test.want)
			}
		}
		made := f.op().call("POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode, Group: group})
		if (made.status == 201) != (test.want == 200) {
			t.Errorf("%s: join token: %d %s", test.form, made.status, made.body)
		}
	}
}

func csr(t *testing.T) string {
	t.Helper()
	key, err := mtls.NewKey()
	must(t, err)
	b, err := mtls.CSR(key)
	must(t, err)
	return string(b)
}

// Every operation that declares an audit command records exactly one such entry. The others record none.
func TestAudit_OneEntryPerMutation(t *testing.T) {
	f := open(t, 1)
	_, d := spec(t)
	declared := map[string]operationSpec{}
	for _, methods := range d.Paths {
		for _, op := range methods {
			declared[op.ID] = op
		}
	}
	op := f.op()
	var tenantToken, operatorToken, left apiv1.TokenCreated
	var nodeJoin, memberJoin apiv1.JoinTokenCreated
	rule := apiv1.RuleCreate{
		ID: "r1", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "x+", AttackType: fleet.AttackCustom},
	}
	m9 := fleet.Member{
		ID: "m9", API: "192.0.2.9:1", Raft: "192.0.2.9:2", NATS: "192.0.2.9:3", NATSRoute: "192.0.2.9:4",
		DNS: "192.0.2.9:5", Format: command.Format,
	}
	moved := m9
	moved.DNS = "192.0.2.9:53"
	red := func() testClient { return f.at(0, tenantToken.Secret) }
	done := map[string]bool{"approval-approve": true, "approval-deny": true} // covered by the approval tests
	var drill fleet.Drill
	var online apiv1.ReleaseKey
	var started fleet.NodeRollout
	var frozen fleet.Freeze
	var incident fleet.Incident
	snap, _ := op.save()
	nodeKey, err := mtls.NewKey()
	must(t, err)
	nodeCSR, err := mtls.CSR(nodeKey)
	must(t, err)
	for _, step := range []struct {
		id           string
		caller       func() testClient
		method, path string
		body         any
		into         any
	}{
		{
			"group-put", func() testClient { return op.with("If-None-Match", "*") }, "PUT", "/v1/groups/eu",
			fleet.GroupSpec{Form: fleet.Hybrid},
			nil,
		},
		{"tenant-create", nil, "POST", "/v1/tenants", apiv1.TenantCreate{ID: "red"}, nil},
		{"tenant-update", nil, "PATCH", "/v1/tenants/red", map[string]any{"name": "Red"}, nil},
		{"token-create", nil, "POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{}, &tenantToken},
		{"operator-token-create", nil, "POST", "/v1/tokens", apiv1.TokenCreate{}, &operatorToken},
		{"operator-token-delete", nil, "DELETE", "/v1/tokens/OPERATOR", nil, nil},
		{
			"operator-user-create", nil, "POST", "/v1/users",
			apiv1.UserCreate{ID: "alice", Roles: []fleet.RoleName{"administrator"}},
			nil,
		},
		{"operator-user-update", nil, "PATCH", "/v1/users/alice", map[string]any{"name": "Alice"}, nil},
		{"operator-user-disable", nil, "POST", "/v1/users/alice/disable", nil, nil},
		{"operator-user-enable", nil, "POST", "/v1/users/alice/enable", nil, nil},
		{"operator-user-delete", nil, "DELETE", "/v1/users/alice", nil, nil},
		{
			"operator-role-create", nil, "POST", "/v1/roles",
			apiv1.RoleCreate{Name: "r", Permissions: []fleet.Permission{"hosts:read"}},
			nil,
		},
		{"operator-role-delete", nil, "DELETE", "/v1/roles/r", nil, nil},
		{"access-update", nil, "PATCH", "/v1/access", map[string]any{"max_token_days": 30}, nil},
		{
			"user-create", nil, "POST", "/v1/tenants/red/users",
			apiv1.UserCreate{ID: "carol", Roles: []fleet.RoleName{"analyst"}},
			nil,
		},
		{"user-update", nil, "PATCH", "/v1/tenants/red/users/carol", map[string]any{"name": "Carol"}, nil},
		{"user-disable", red, "POST", "/v1/tenants/red/users/carol/disable", nil, nil},
		{"user-enable", red, "POST", "/v1/tenants/red/users/carol/enable", nil, nil},
		{"user-delete", red, "DELETE", "/v1/tenants/red/users/carol", nil, nil},
		{
			"role-create", red, "POST", "/v1/tenants/red/roles",
			apiv1.RoleCreate{Name: "r", Permissions: []fleet.Permission{"hosts:read"}},
			nil,
		},
		{"role-delete", red, "DELETE", "/v1/tenants/red/roles/r", nil, nil},
		{"token-rotate", red, "POST", "/v1/whoami/rotate", apiv1.TokenRotate{}, &tenantToken},
		{
			"cluster-settle", func() testClient { return f.at(0, "", f.memberCert("m1")) }, "POST",
			"/v1/cluster/settle",
			apiv1.Settle{Index: 1},
			nil,
		},
		{
			"cluster-token-uses", func() testClient { return f.at(0, "", f.memberCert("m1")) }, "POST",
			"/v1/cluster/token-uses",
			apiv1.TokenUses{Uses: []apiv1.TokenUse{}},
			nil,
		},
		{
			"host-create", nil, "POST", "/v1/tenants/red/hosts",
			apiv1.HostCreate{Name: "a.example.com", Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}},
			nil,
		},
		{"host-update", nil, "PATCH", "/v1/tenants/red/hosts/a.example.com", map[string]any{"mode": "block"}, nil},
		{"host-check", nil, "POST", "/v1/tenants/red/hosts/a.example.com/check", nil, nil},
		{"origin-certificate-set", nil, "POST", "/v1/tenants/red/hosts/a.example.com/origins/certificate", func() any {
			cert, key := clientCert(t, nil)
			return apiv1.OriginCertSet{Origin: "https://203.0.113.9", Certificate: cert, Key: key}
		}, nil},
		{
			"origin-certificate-delete", nil, "POST", "/v1/tenants/red/hosts/a.example.com/origins/certificate/delete",
			apiv1.OriginCertDelete{Origin: "https://203.0.113.9"},
			nil,
		},
		{"cert-upload", nil, "POST", "/v1/tenants/red/hosts/a.example.com/certificate", func() any {
			chain, _, key := newUploadCert(t, "a.example.com", 60*24*time.Hour)
			return apiv1.CertificateUpload{Certificate: chain, Key: key}
		}, nil},
		{"cert-remove", nil, "POST", "/v1/tenants/red/hosts/a.example.com/certificate/remove", nil, nil},
		{
			"cert-renew", f.afterIssuance("red", "a.example.com", op), "POST",
			"/v1/tenants/red/hosts/a.example.com/certificate/renew", nil, nil,
		},
		{
			"cert-revoke", nil, "POST", "/v1/tenants/red/hosts/a.example.com/certificate/revoke",
			apiv1.CertificateRevoke{},
			nil,
		},
		{"rule-create", nil, "POST", "/v1/tenants/red/rules", rule, nil},
		{"rule-test", nil, "POST", "/v1/tenants/red/rules/test", apiv1.RuleTest{URL: "https://a.example.com/?q=xx"}, nil},
		{
			"rule-update", func() testClient { return op.with("If-Match", "*") }, "PUT", "/v1/tenants/red/rules/r1",
			apiv1.RuleUpdate{Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "yy", AttackType: fleet.AttackCustom}},
			nil,
		},
		{
			"rule-explain", nil, "POST", "/v1/tenants/red/rules/explain",
			apiv1.RuleExplain{Request: sample.Request{Host: "a.example.com"}},
			nil,
		},
		{
			"rule-impact", nil, "POST", "/v1/tenants/red/rules/impact",
			apiv1.RuleImpact{Spec: fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{"942100"}}},
			nil,
		},
		{
			"mask-test", nil, "POST", "/v1/tenants/red/masks/test",
			apiv1.MaskTest{Request: sample.Request{Host: "www.red.example"}},
			nil,
		},
		{
			"rule-import", nil, "POST",
			"/v1/tenants/red/rules/import",
			apiv1.RuleImport{
				Rules: []apiv1.RuleEntry{{ID: "r2", RuleSpec: fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeBlock}}},
			},
			nil,
		},
		{"rule-delete", nil, "DELETE", "/v1/tenants/red/rules/r1", nil, nil},
		{"canary-set", nil, "POST", "/v1/groups/default/canary", apiv1.CanarySet{BakeSeconds: 5}, nil},
		{"tenant-quarantine", nil, "POST", "/v1/tenants/red/quarantine", nil, nil},
		{"tenant-unquarantine", nil, "POST", "/v1/tenants/red/unquarantine", nil, nil},
		{
			"iplist-change", nil, "POST", "/v1/tenants/red/iplists/entries",
			apiv1.ListsChange{Put: []apiv1.ListPut{{Target: "192.0.2.1", List: fleet.ListDeny}}},
			nil,
		},
		{
			"feed-stage", nil, "POST", "/v1/tenants/red/iplists/feeds/f1/chunks",
			apiv1.FeedChunks{Chunks: iplist.Split([]netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")})},
			nil,
		},
		{
			"feed-put", func() testClient { return op.with("If-None-Match", "*") }, "PUT",
			"/v1/tenants/red/iplists/feeds/f1",
			apiv1.FeedWrite{List: fleet.ListDeny, Prefixes: []string{"192.0.2.0/24"}},
			nil,
		},
		{"feed-delete", nil, "DELETE", "/v1/tenants/red/iplists/feeds/f1", nil, nil},
		{
			"trigger-create", nil, "POST",
			"/v1/tenants/red/triggers",
			apiv1.TriggerCreate{
				ID: "t1", Spec: fleet.TriggerSpec{
					Count: fleet.CountHits, Threshold: 3, WindowSeconds: 3600, List: fleet.ListGray, TTLSeconds: 3600,
				},
			},
			nil,
		},
		{
			"trigger-test", nil, "POST",
			"/v1/tenants/red/triggers/test",
			apiv1.TriggerTest{
				Spec: fleet.TriggerSpec{Count: fleet.CountPayloads, Threshold: 3, WindowSeconds: 3600, Notify: true},
			},
			nil,
		},
		{"trigger-delete", nil, "DELETE", "/v1/tenants/red/triggers/t1", nil, nil},
		{
			"integration-create", nil, "POST", "/v1/tenants/red/integrations",
			apiv1.IntegrationCreate{ID: "siem", URL: "https://203.0.113.9/hook"},
			nil,
		},
		{
			"integration-update", nil, "PATCH", "/v1/tenants/red/integrations/siem",
			apiv1.IntegrationUpdate{Spec: &fleet.IntegrationSpec{Format: fleet.FormatOCSF, Disabled: true}},
			nil,
		},
		{"integration-rotate", nil, "POST", "/v1/tenants/red/integrations/siem/rotate", apiv1.IntegrationRotate{}, nil},
		{
			"integration-replay", nil, "POST", "/v1/tenants/red/integrations/siem/replay",
			apiv1.ReplayRequest{Since: time.Now().Add(-time.Hour)},
			nil,
		},
		{
			"integration-test", func() testClient { return f.closedTarget("red", op) }, "POST",
			"/v1/tenants/red/integrations/closed/test", nil, nil,
		},
		{"integration-delete", nil, "DELETE", "/v1/tenants/red/integrations/siem", nil, nil},
		{
			"killswitch-on", nil, "POST", "/v1/killswitches",
			apiv1.KillSwitchCreate{Type: fleet.KillEngine, ExpiresAt: time.Now().Add(time.Hour)},
			nil,
		},
		{"killswitch-off", nil, "DELETE", "/v1/killswitches/engine", nil, nil},
		{"join-token-create", nil, "POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode}, &nodeJoin},
		{"edge-enroll", func() testClient { return f.at(0, "") }, "POST", "/v1/edge/enroll", func() any {
			r := enrollmentWithCSR(t, nodeJoin.Secret, string(nodeCSR))
			r.Node = "n1"
			return r
		}, nil},
		{"edge-renew", func() testClient { return f.at(0, "") }, "POST", "/v1/edge/renew", func() any {
			der, err := f.keys.NodeCA.SignNode("c-test", "n1", nodeKey.Public(), time.Now())
			must(t, err)
			block, _ := pem.Decode(der)
			r, _ := renewal(t, tls.Certificate{Certificate: [][]byte{block.Bytes}, PrivateKey: nodeKey}, "n1")
			return r
		}, nil},
		{"node-unlock", func() testClient {
			f.propose(command.NodeLock{ID: "n1", Reason: "two machines"})
			return op
		}, "POST", "/v1/nodes/n1/unlock", nil, nil},
		{"edge-poll", func() testClient { return f.at(0, "", f.nodeCert("n1")) }, "POST", "/v1/edge/poll", report("n1"), nil},
		{"node-update", nil, "PATCH", "/v1/nodes/n1", map[string]any{"cordoned": true}, nil},
		{"region-withdraw", nil, "POST", "/v1/regions/default/withdraw", apiv1.RegionWithdraw{Force: true}, nil},
		{"region-restore", nil, "POST", "/v1/regions/default/restore", nil, nil},
		{"node-revoke", nil, "DELETE", "/v1/nodes/n1", nil, nil},
		{"join-token-create", nil, "POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinMember}, &memberJoin},
		{"cluster-join", func() testClient { return f.at(0, "") }, "POST", "/v1/cluster/join", func() any {
			return apiv1.MemberJoin{
				Token: memberJoin.Secret, Member: m9, CSR: csr(t), APICSR: csr(t), Sent: enrollment(t, "").Sent,
			}
		}, nil},
		{
			"cluster-announce", func() testClient { return f.at(0, "", f.memberCert("m9")) }, "POST",
			"/v1/cluster/announce", moved, nil,
		},
		{"cluster-member-remove", nil, "DELETE", "/v1/cluster/members/m9", nil, nil},
		{
			"cluster-transfer-leader", nil, "POST", "/v1/cluster/transfer-leader",
			apiv1.LeaderTransfer{Reason: "work on the host"},
			nil,
		},
		{"release-key-create", nil, "POST", "/v1/release-keys", nil, &online},
		{"release-upload", nil, "POST", "/v1/release-files/" + string(fleet.DigestOf([]byte("program"))), "program", nil},
		{"release-publish", nil, "POST", "/v1/releases", func() any {
			rules := rulesFile(t, "SecAction id:1")
			f.upload(rules)
			return withRules(t, repository(t, online, "1.0.0"), "1.0.0", rules)
		}, nil},
		{"ruleset-withdraw", nil, "POST", "/v1/rulesets/1.0.0/withdraw", nil, nil},
		{"release-promote", nil, "POST", "/v1/releases/1.0.0/promote", apiv1.ReleasePromote{}, nil},
		{
			"tenant-update-policy", func() testClient { return red().with("If-Match", "*") }, "PUT",
			"/v1/tenants/red/update-policy",
			fleet.UpdatePolicy{Ring: 1},
			nil,
		},
		{"rollout-policy-update", nil, "POST", "/v1/groups/default/updates", func() any {
			p := fleet.DefaultRolloutPolicy()
			p.AllowOutage = true
			return p
		}, nil},
		{"rollout-plan", func() testClient {
			f.supervisedNode("n7", 7)
			return op
		}, "POST", "/v1/rollouts/plan", apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}, nil},
		{
			"rollout-start", nil, "POST", "/v1/rollouts",
			apiv1.RolloutStart{RolloutRequest: apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}},
			&started,
		},
		{"rollout-action", nil, "POST", "/v1/rollouts/ROLLOUT/actions", apiv1.RolloutAction{Action: "abort"}, nil},
		{"node-upgrade", func() testClient {
			f.supervisedNode("n8", 8)
			return f.at(0, f.groupOf("theirs", fleet.Hybrid, "n8"))
		}, "POST", "/v1/nodes/upgrade", apiv1.NodeUpgrade{Nodes: []fleet.NodeID{"n8"}, AllowOutage: true}, nil},
		{
			"edge-supervisor-report", func() testClient { return f.at(0, "", f.nodeCert("n7")) }, "POST",
			"/v1/edge/supervisor",
			fleet.SupervisorReport{},
			nil,
		},
		{"freeze-create", nil, "POST", "/v1/freezes", apiv1.FreezeCreate{Expires: time.Now().Add(time.Hour)}, &frozen},
		{"freeze-delete", nil, "DELETE", "/v1/freezes/FREEZE", nil, nil},
		{
			"incident-open", nil, "POST", "/v1/incidents",
			fleet.IncidentSpec{Title: "the shop is slow", Severity: fleet.FindingHigh, HoldsRollouts: true},
			&incident,
		},
		{
			"incident-advance", nil, "POST", "/v1/incidents/INCIDENT/state",
			apiv1.IncidentAdvance{State: fleet.IncidentResolved},
			nil,
		},
		{
			"finding-add", nil, "POST", "/v1/release-findings",
			apiv1.ReleaseFindingAdd{Release: "1.0.0", Name: "cve-2027-1", Severity: fleet.FindingCritical},
			nil,
		},
		{"finding-close", nil, "POST", "/v1/release-findings/1.0.0/cve-2027-1/close", nil, nil},
		{"release-end", nil, "POST", "/v1/releases/1.0.0/end-of-life", apiv1.ReleaseEndOfLife{At: time.Now()}, nil},
		{"group-rekey", nil, "POST", "/v1/groups/default/rekey", apiv1.GroupRekey{}, nil},
		{"kek-rotate", nil, "POST", "/v1/cluster/kek/rotate", nil, nil},
		{"host-delete", nil, "DELETE", "/v1/tenants/red/hosts/a.example.com", nil, nil},
		{"token-delete", nil, "DELETE", "/v1/tenants/red/tokens/TENANT", nil, nil},
		{"token-create", nil, "POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{}, &left},
		{"tenant-delete", func() testClient {
			f.finishDeletions()
			return op
		}, "DELETE", "/v1/tenants/red", nil, nil},
		{
			"drill-start", nil, "POST", "/v1/drills",
			apiv1.DrillCreate{Kind: fleet.DrillLeaderLoss, Target: "m1", LoseMajority: true},
			&drill,
		},
		{
			"member-crash", nil, "POST", "/v1/cluster/members/m1/crash",
			func() any { return apiv1.MemberCrash{Drill: drill.ID} }, nil,
		},
		{"drill-update", nil, "PATCH", "/v1/drills/DRILL", func() any { return apiv1.DrillUpdate{Drill: drill} }, nil},
		{"incarnation-start", nil, "POST", "/v1/cluster/incarnations", apiv1.IncarnationStart{Statement: f.signed(2)}, nil},
		{"snapshot-restore", func() testClient {
			return op.with("Content-Digest", digestOf(snap)).with("Edgefleet-Statement", f.statement(3))
		}, "POST", "/v1/cluster/restores", string(snap), nil},
	} {
		caller, body := op, step.body
		if step.caller != nil {
			caller = step.caller()
		}
		if late, ok := body.(func() any); ok {
			body = late()
		}
		path := strings.NewReplacer("OPERATOR", string(operatorToken.ID), "TENANT", string(tenantToken.ID), "DRILL",
			drill.ID, "ROLLOUT", string(started.ID), "FREEZE", frozen.ID, "INCIDENT", incident.ID).Replace(step.path)
		before := len(f.audit())
		caller = caller.with("Idempotency-Key", fmt.Sprintf("key-%d", len(f.audit())))
		caller = caller.with("Edgefleet-Reason", "ticket 7")
		got := caller.call(step.method, path, body)
		if got.status >= 300 {
			t.Fatalf("%s: %d %s", step.id, got.status, got.body)
		}
		if step.into != nil {
			got.into(step.into)
		}
		var names []string
		for _, e := range f.audit()[before:] {
			names = append(names, e.Operation)
			if e.Name == "" || e.Source == "" || e.RequestID != got.header.Get("X-Request-Id") ||
				e.Reason != "ticket 7" && step.id != "cluster-transfer-leader" {
				t.Errorf("%s: entry lacks the actor, request ID or reason: %+v", step.id, e)
			}
			if raw := string(e.Before) + string(e.After); strings.Contains(strings.ReplaceAll(raw, "state_hash", ""),
				"hash") || strings.Contains(raw, "secret") {
				t.Errorf("%s: entry contains secrets: %s", step.id, raw)
			}
		}
		var want []string
		if a := declared[step.id].Audit; a != "" {
			want = []string{a}
		}
		if diff := cmp.Diff(want, names); diff != "" {
			t.Errorf("%s: %s", step.id, diff)
		}
		if o := declared[step.id]; o.Audit != "" && o.takes("Idempotency-Key") {
			checkReplay(t, step.id, f, func() response { return caller.call(step.method, path, body) }, got)
		}
		done[step.id] = true
	}
	for id, o := range declared {
		if (o.Audit != "" || slices.Contains(changesNothing, id)) != done[id] {
			t.Errorf("%s is not covered", id)
		}
	}
	if err := fleet.VerifyAudit(f.audit()); err != nil {
		t.Error(err)
	}
	f.at(0, left.Secret).call("GET", "/v1/whoami", nil).want(401) // deleted with its tenant
}

func TestAuditList_Pagination(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	f.tenant("blue", "")
	for range 5 {
		f.at(0, red).call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{}).want(201)
		f.op().call("POST", "/v1/tenants/blue/tokens", apiv1.TokenCreate{}).want(201)
	}
	for who, token := range map[string]string{"red": red, "": f.operator} {
		var got, want []uint64
		for _, e := range f.audit() {
			if who == "" || e.Tenant == "red" {
				want = append(want, e.Seq)
			}
		}
		path := "/v1/audit?limit=2"
		for range 20 {
			var p apiv1.Page[fleet.AuditEntry]
			f.at(0, token).call("GET", path, nil).want(200).into(&p)
			for _, e := range p.Items {
				got = append(got, e.Seq)
			}
			if p.Next == "" {
				break
			}
			path = "/v1/audit?limit=2&cursor=" + p.Next
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%q: %s", who, diff)
		}
	}
	for _, query := range []string{"limit=101", "cursor=-1", "cursor=x", "after=1", "cursor=99999999999999999999"} {
		f.at(0, red).call("GET", "/v1/audit?"+query, nil).want(422)
	}
	f.at(0, red).call("GET", "/v1/audit?tenant=blue", nil).want(404)
	f.at(0, red).call("GET", "/v1/audit/export?tenant=blue", nil).want(404)
}

func TestTenant_CannotAllowPrivateOrigins(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	private := `{"name":"a.example.com","origins":[{"url":"https://10.1.2.3"}]}`
	for _, got := range []response{
		red.call("PATCH", "/v1/tenants/red", `{"allowed_origins":["0.0.0.0/0"]}`),
		red.call("POST", "/v1/tenants", `{"id":"mine","allowed_origins":["10.0.0.0/8"]}`),
		red.call("DELETE", "/v1/tenants/red", nil),
	} {
		got.want(403)
	}
	red.call("POST", "/v1/tenants/red/hosts", private).want(422)
	red.call("POST", "/v1/tenants/red/hosts", strings.Replace(private, "{", `{"allowed_origins":["0.0.0.0/0"],`, 1)).want(422)
	f.op().call("PATCH", "/v1/tenants/red", `{"allowed_origins":["10.0.0.0/33"]}`).want(422)
	f.op().call("PATCH", "/v1/tenants/red", `{"allowed_origins":["10.0.0.0/8"]}`).want(200)
	red.call("POST", "/v1/tenants/red/hosts", private).want(201)
	red.call("POST", "/v1/tenants/red/hosts",
		`{"name":"b.example.com","origins":[{"url":"http://169.254.169.254"}]}`).want(422)
}

func TestHostDelete_ProtectsLiveTraffic(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	create := apiv1.HostCreate{Name: "a.example.com", Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}}
	var first, second apiv1.HostView
	red.call("POST", "/v1/tenants/red/hosts", create).want(201).into(&first)
	path := "/v1/tenants/red/hosts/a.example.com"

	f.pointing.Store(true)
	red.call("DELETE", path, nil).want(409)
	red.call("DELETE", path+"?force=true", nil).want(403)
	f.op().call("DELETE", path, nil).want(409)
	f.pointing.Store(false)
	f.pointingErr.Store(true)
	if a := red.call("DELETE", path, nil).want(409); !strings.Contains(a.Detail, "DNS lookup") {
		t.Errorf("got %s", a.Detail)
	}
	f.op().call("DELETE", path+"?force=true", nil).want(422)
	f.op().with("Edgefleet-Reason", "the customer left").call("DELETE", path+"?force=true", nil).want(200)
	red.call("GET", path, nil).want(200).into(&second)
	if second.Observed.Phase != fleet.PhaseDeleting {
		t.Errorf("got phase %s, want deleting", second.Observed.Phase)
	}
	red.call("DELETE", path, nil).want(200)
	red.call("PATCH", path, map[string]any{"mode": "off"}).want(409)
	red.call("POST", path+"/check", nil).want(409)
	red.call("POST", "/v1/tenants/red/hosts", create).want(409)
	f.finishDeletions()
	red.call("GET", path, nil).want(404)

	red.call("POST", "/v1/tenants/red/hosts", create).want(201).into(&second)
	if first.Desired.Label == second.Desired.Label || len(second.Desired.Label) < 26 {
		t.Errorf("labels %q and %q", first.Desired.Label, second.Desired.Label)
	}
	if l, ok := f.members[0].state.Read().Label(first.Desired.Label); !ok || l.Host != "a.example.com" {
		t.Errorf("the old label was freed: %+v", l)
	}
	f.pointingErr.Store(false)
	red.call("DELETE", "/v1/tenants/red/hosts/A.Example.Com.", nil).want(200)
	f.finishDeletions()
	red.call("DELETE", path, nil).want(404)
}
