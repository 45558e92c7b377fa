package api_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

type document struct {
	Paths      map[string]map[string]operationSpec `json:"paths"`
	Components struct {
		Schemas map[string]schema `json:"schemas"`
	} `json:"components"`
}

type operationSpec struct {
	ID            string                `json:"operationId"`
	Summary       string                `json:"summary"`
	Duty          string                `json:"x-duty"`
	Scope         string                `json:"x-scope"`
	NeedsApproval bool                  `json:"x-two-person-approval"`
	Permission    string                `json:"x-permission"`
	Audit         string                `json:"x-audit"`
	Security      []map[string][]string `json:"security"`
	Parameters    []parameter           `json:"parameters"`
	RequestBody   *struct {
		Content map[string]struct {
			Schema schema `json:"schema"`
		} `json:"content"`
	} `json:"requestBody"`
	Responses map[string]struct {
		Headers map[string]any `json:"headers"`
		Content map[string]struct {
			Schema schema `json:"schema"`
		} `json:"content"`
	} `json:"responses"`
}

func (d operationSpec) takes(header string) bool {
	return slices.ContainsFunc(d.Parameters, func(p parameter) bool { return p.In == "header" && p.Name == header })
}

type parameter struct {
	Name     string `json:"name"`
	In       string `json:"in"`
	Required bool   `json:"required"`
}

type schema struct {
	Description          string            `json:"description"`
	Ref                  string            `json:"$ref"`
	Type                 any               `json:"type"`
	Format               string            `json:"format"`
	ContentEncoding      string            `json:"contentEncoding"`
	AdditionalProperties any               `json:"additionalProperties"`
	Properties           map[string]schema `json:"properties"`
	Items                *schema           `json:"items"`
	Required             []string          `json:"required"`
}

// spec returns the description of all operations, including the internal ones.
func spec(t *testing.T) (raw []byte, d document) {
	t.Helper()
	raw, err := json.Marshal(api.New(api.Options{Telemetry: observability.Discard()}).Spec())
	must(t, err)
	must(t, json.Unmarshal(raw, &d))
	return raw, d
}

// publicDocument loads the published document with an independent OpenAPI implementation.
func publicDocument(t *testing.T) *openapi3.T {
	t.Helper()
	raw, err := api.OpenAPI()
	must(t, err)
	doc, err := openapi3.NewLoader().LoadFromData(raw)
	must(t, err)
	return doc
}

func TestOpenAPI_Validates(t *testing.T) {
	must(t, publicDocument(t).Validate(t.Context()))
}

func TestOpenAPI_OmitsInternalOperations(t *testing.T) {
	public := publicDocument(t)
	_, all := spec(t)
	for path, methods := range all.Paths {
		for method, op := range methods {
			internal := strings.HasSuffix(op.Scope, "certificate") || op.Scope == "nothing"
			item := public.Paths.Value(path)
			if published := item != nil && item.GetOperation(strings.ToUpper(method)) != nil; published == internal {
				t.Errorf("%s: published is %t, want %t", op.ID, published, !internal)
			}
		}
	}
	if public.Components.Schemas["EnrollRequest"] != nil {
		t.Error("the schema of an internal operation is published")
	}
}

func TestOpenAPI_DescribesOperations(t *testing.T) {
	doc := publicDocument(t)
	for _, item := range doc.Paths.Map() {
		for _, op := range item.Operations() {
			if len(op.Tags) != 1 || doc.Tags.Get(op.Tags[0]) == nil || doc.Tags.Get(op.Tags[0]).Description == "" {
				t.Errorf("%s: got tags %q, want one tag with a description", op.OperationID, op.Tags)
			}
			for _, p := range op.Parameters {
				if p.Value.Description == "" {
					t.Errorf("%s: parameter %s has no description: add a doc tag", op.OperationID, p.Value.Name)
				}
			}
			if op.Extensions["x-audit"] != nil && op.Parameters.GetByInAndName("header", "Edgefleet-Reason") == nil {
				t.Errorf("%s: the Edgefleet-Reason header is not described", op.OperationID)
			}
		}
	}
}

func TestOpenAPI_DescribesSchemas(t *testing.T) {
	raw, err := api.OpenAPI()
	must(t, err)
	var d document // kin-openapi would report the description of a referenced schema as that of the property
	must(t, json.Unmarshal(raw, &d))
	legal := regexp.MustCompile(`^[A-Z][A-Za-z0-9]*$`)
	for name, s := range d.Components.Schemas {
		if !legal.MatchString(name) {
			t.Errorf("schema name %q does not match %s", name, legal)
		}
		if s.Description == "" {
			t.Errorf("%s has no description: add a doc comment and run 'make generate'", name)
		}
		for property, p := range s.Properties {
			if p.Description == "" {
				t.Errorf("%s.%s has no description: add a doc comment and run 'make generate'", name, property)
			}
		}
	}
}

func TestOpenAPI_IsCurrent(t *testing.T) {
	raw, err := api.OpenAPI()
	must(t, err)
	committed, err := os.ReadFile("../../docs/openapi.json")
	must(t, err)
	if !bytes.Equal(append(raw, '\n'), committed) {
		t.Error("docs/openapi.json is out of date: run 'make generate'")
	}
	f := open(t, 1)
	served := f.at(0, "").call("GET", "/v1/openapi.json", nil).want(200)
	if diff := cmp.Diff(string(raw), string(served.body)); diff != "" {
		t.Error(diff)
	}
}

// changesNothing lists the non-GET operations that record no audit entry. Crashes are recorded by their drill.
var changesNothing = []string{
	"trigger-test", "feed-stage", "host-check", "rule-test", "integration-test", "rule-explain", "rule-impact",
	"mask-test", "edge-poll", "edge-supervisor-report", "rollout-plan", "cluster-settle", "cluster-token-uses",
	"member-crash", "release-upload",
}

func TestOpenAPI_OperationMetadata(t *testing.T) {
	_, d := spec(t)
	var commands []string
	for _, c := range command.Types() {
		commands = append(commands, c.String())
	}
	kebab := regexp.MustCompile(`^[a-z]+(-[a-z]+)*$`)
	for path, methods := range d.Paths {
		for method, op := range methods {
			what := method + " " + path
			if !kebab.MatchString(op.ID) || op.Summary == "" {
				t.Errorf("%s: id %q, summary %q", what, op.ID, op.Summary)
			}
			if _, ok := fleet.DutyByID(fleet.DutyID(op.Duty)); !ok {
				t.Errorf("%s: unknown duty %q", what, op.Duty)
			}
			if special, ok := map[string]fleet.Permission{
				"a node's certificate": fleet.PermNode, "a member's certificate": fleet.PermMember,
				"nothing": fleet.PermPublic,
			}[op.Scope]; ok {
				if fleet.Permission(op.Permission) != special {
					t.Errorf("%s: permission %q does not fit %s", what, op.Permission, op.Scope)
				}
			} else if p := fleet.Permission(op.Permission); p != fleet.PermSelf && p.Validate() != nil {
				t.Errorf("%s: permission %q cannot be granted by a role", what, op.Permission)
			}
			security, known := map[string]string{
				"an operator token": "token", "an operator token or the tenant's API token": "token", "an API token": "token",
				"a node's certificate": "mtls", "a member's certificate": "mtls", "nothing": "",
			}[op.Scope]
			if !known || len(op.Security) != 1 || (security == "") != (len(op.Security[0]) == 0) {
				t.Errorf("%s: scope %q, security %v", what, op.Scope, op.Security)
			} else if _, ok := op.Security[0][security]; !ok && security != "" {
				t.Errorf("%s: scope %q, security %v", what, op.Scope, op.Security)
			}
			if strings.Contains(op.Scope, "tenant's") != strings.Contains(path,
				"{tenant}") && !slices.Contains([]string{
				"tenant-update", "tenant-delete", "tenant-quarantine", "tenant-unquarantine",
			}, op.ID) {
				t.Errorf("%s: scope %q does not fit the path", what, op.Scope)
			}
			unaudited := method == "get" || slices.Contains(changesNothing, op.ID)
			if unaudited != (op.Audit == "") || !unaudited && !slices.Contains(commands, op.Audit) {
				t.Errorf("%s: audit %q is not a command", what, op.Audit)
			}
			checkResponses(t, what, op)
		}
	}
}

func checkResponses(t *testing.T, what string, op operationSpec) {
	t.Helper()
	for code, r := range op.Responses {
		for ct, content := range r.Content {
			if (code >= "4") != (ct == "application/problem+json") ||
				code >= "4" && content.Schema.Ref != "#/components/schemas/Problem" {
				t.Errorf("%s: %s is %s %s", what, code, ct, content.Schema.Ref)
			}
		}
	}
	for _, code := range []string{"401", "403", "404", "422", "429", "500", "503"} {
		if len(op.Responses[code].Content) != 1 {
			t.Errorf("%s: %s is not described", what, code)
		}
	}
	if op.RequestBody != nil {
		for _, code := range []string{"400", "408", "413", "415"} {
			if len(op.Responses[code].Content) != 1 {
				t.Errorf("%s: %s is not described", what, code)
			}
		}
	}
}

func TestOpenAPI_Schemas(t *testing.T) {
	_, d := spec(t)
	all := d.Components.Schemas
	for _, unwanted := range []string{"ErrorModel", "ErrorDetail", "Meta", "Actor"} {
		if _, ok := all[unwanted]; ok {
			t.Errorf("unexpected schema %s", unwanted)
		}
	}
	for name, s := range all {
		if s.Type == "object" && s.AdditionalProperties == nil {
			t.Errorf("%s allows additional properties", name)
		}
	}
	for path, methods := range d.Paths {
		for method, op := range methods {
			if op.RequestBody == nil || op.ID == "snapshot-restore" || op.ID == "release-upload" { // binary bodies
				continue
			}
			ref := strings.TrimPrefix(op.RequestBody.Content["application/json"].Schema.Ref, "#/components/schemas/")
			if all[ref].AdditionalProperties != false {
				t.Errorf("%s %s: the body %q takes unknown properties", method, path, ref)
			}
		}
	}
	for _, test := range []struct {
		of, property, is string
	}{
		{"NodeIdentity", "hpke", "string base64"},
		{"SignedManifest", "signature", "string base64"},
		{"Cluster", "manifest_keys", "list of string base64"},
		{"EnrollRequest", "addresses", "list of string ip"},
		{"TenantSpec", "allowed_origins", "list of string"},
		{"AuditEntry", "time", "string date-time"},
		{"Event", "client_port", "integer int32"},
		{"HostView", "name", "string"}, // of the embedded host
		{"Host", "revision", "integer int64"},
		{"TokenCreated", "token", "string"},
		{"JoinTokenCreated", "expires_at", "string date-time"},
		{"Problem", "request_id", "string"},
		{"Problem", "kind", "string"},
		{"Problem", "field", "string"},
	} {
		p, ok := all[test.of].Properties[test.property]
		prefix := ""
		if p.Items != nil {
			prefix, p = "list of ", *p.Items
		}
		typ, _ := p.Type.(string)
		if got := strings.TrimSpace(prefix + typ + " " + p.Format + p.ContentEncoding); !ok || got != test.is {
			t.Errorf("%s.%s is %q, want %q", test.of, test.property, got, test.is)
		}
	}
}

func TestDocsPage(t *testing.T) {
	f := open(t, 2)
	f.lead("") // the page needs neither leader nor token
	anonymous := f.at(1, "")
	page := anonymous.call("GET", "/docs", nil).want(200)
	if got := page.header.Get("Content-Type"); got != "text/html" {
		t.Errorf("got content type %q, want text/html", got)
	}
	policy := page.header.Get("Content-Security-Policy")
	if !strings.HasPrefix(policy, "default-src 'none'; ") || regexp.MustCompile(`unsafe-|https?:|\*`).MatchString(policy) {
		t.Errorf("policy %q is not strict", policy)
	}
	for _, script := range regexp.MustCompile(`(?s)<script>(.*?)</script>`).FindAllSubmatch(page.body, -1) {
		if !strings.Contains(policy, base64.StdEncoding.EncodeToString(hash(string(script[1])))) {
			t.Errorf("the policy blocks the inline script %.60q", script[1])
		}
	}
	for _, want := range []string{`"/v1/openapi.json"`, "validatorUrl: null", `src="/docs/swagger-ui-bundle.js"`} {
		if !bytes.Contains(page.body, []byte(want)) {
			t.Errorf("the page does not contain %s", want)
		}
	}
	for _, link := range regexp.MustCompile(`(?:href|src)="([^"]*)"`).FindAllSubmatch(page.body, -1) {
		if to := string(link[1]); !strings.HasPrefix(to, "/docs/") {
			t.Errorf("the page refers to %s", to)
		} else {
			anonymous.call("GET", to, nil).want(200)
		}
	}
}
