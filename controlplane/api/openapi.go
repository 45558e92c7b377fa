package api

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/observability"
)

// The order matters: the binary that prints the document embeds the descriptions.
//go:generate go test -run ^TestDescriptions_AreCurrent$ -update .
//go:generate sh -c "go run ../cmd/controlplane openapi > ../../docs/openapi.json.new && mv ../../docs/openapi.json.new ../../docs/openapi.json"

// descriptions maps "Schema" and "Schema.property" to text that is generated from the doc comments of the wire types.
// It omits fields that have a doc tag.
//
//go:embed descriptions.json
var descriptions []byte

// OpenAPI returns the public OpenAPI document as JSON. The document omits the operations of nodes and members. A copy
// is committed as docs/openapi.json.
func OpenAPI() ([]byte, error) {
	var text map[string]string
	if err := json.Unmarshal(descriptions, &text); err != nil {
		return nil, fmt.Errorf("decode schema descriptions: %w", err)
	}
	doc := publicSpec()
	delete(doc.Components.SecuritySchemes, "mtls") // only internal operations use it
	for name, schema := range doc.Components.Schemas.Map() {
		schema.Description = text[name]
		for property, s := range schema.Properties {
			s.Description = cmp.Or(s.Description, text[name+"."+property])
		}
	}
	return json.MarshalIndent(doc, "", "  ")
}

func publicSpec() *huma.OpenAPI {
	return newAPI(Options{Telemetry: observability.Discard()}, true).Spec()
}

// Tags group the operations in the API reference.
var (
	tagApprovals = server.Tag{
		Name:        "Approvals",
		Description: "Requests that wait for a second user under two-person approval.",
	}
	tagAudit = server.Tag{
		Name:        "Audit",
		Description: "The tamper-evident log of all changes, and its signed exports.",
	}
	tagBackups = server.Tag{
		Name:        "Backups",
		Description: "Snapshots, scheduled backups, restores and cluster incarnations.",
	}
	tagCertificates = server.Tag{
		Name:        "Certificates",
		Description: "TLS certificates of hosts: status, renewal, upload and revocation.",
	}
	tagCluster = server.Tag{
		Name:        "Cluster",
		Description: "Control plane members, leadership, readiness checks and the key-encryption key.",
	}
	tagDNS = server.Tag{
		Name:        "DNS",
		Description: "The edge DNS zone and the regions that it steers traffic to.",
	}
	tagDrills = server.Tag{
		Name:        "Drills",
		Description: "Failure drills that exercise the control plane.",
	}
	tagEdge = server.Tag{
		Name:        "Edge",
		Description: "Enrollment, polling and downloads by nodes.",
	}
	tagEvents = server.Tag{
		Name:        "Events",
		Description: "Attack events: search, aggregation, streaming and export.",
	}
	tagHosts = server.Tag{
		Name:        "Hosts",
		Description: "The hostnames that the edge protects for a tenant.",
	}
	tagIncidents = server.Tag{
		Name:        "Incidents",
		Description: "Service incidents and their status.",
	}
	tagIntegrations = server.Tag{
		Name:        "Integrations",
		Description: "Delivery of events to external systems, such as webhooks.",
	}
	tagIPLists = server.Tag{
		Name:        "IP lists",
		Description: "IP list entries, feeds of addresses, and triggers that list addresses automatically.",
	}
	tagMasking = server.Tag{
		Name:        "Masking",
		Description: "Data masking, and the manifest of the data that leaves the nodes.",
	}
	tagNodes = server.Tag{
		Name:        "Nodes",
		Description: "Edge nodes, node groups and join tokens.",
	}
	tagOrigins = server.Tag{
		Name:        "Origins",
		Description: "The servers behind a host and the client certificates presented to them.",
	}
	tagReleases = server.Tag{
		Name:        "Releases",
		Description: "Signed releases of binaries and managed rules.",
	}
	tagRollouts = server.Tag{
		Name:        "Rollouts",
		Description: "Staged rollouts, canaries, freezes and kill switches.",
	}
	tagRules = server.Tag{
		Name:        "Rules",
		Description: "A tenant's WAF rules, their history and tools to test them.",
	}
	tagTenants = server.Tag{
		Name:        "Tenants",
		Description: "Customer accounts, their update policies and quarantine.",
	}
	tagTokens = server.Tag{
		Name:        "Tokens",
		Description: "API tokens of operators and tenants.",
	}
	tagUsers = server.Tag{
		Name:        "Users",
		Description: "Users, roles and the access policy.",
	}
)
