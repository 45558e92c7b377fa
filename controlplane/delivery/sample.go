package delivery

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Sample returns a synthetic event for test deliveries and documentation.
func Sample(tenant fleet.TenantID, now time.Time) fleet.Event {
	const node, boot, seq = "test", "0123456789abcdef", 17
	return fleet.Event{
		ID: fleet.NewEventID(node, boot, seq), NodeID: node, Boot: boot, Seq: seq, Time: now.UTC(),
		Tenant: tenant, Host: "shop.example.com", Region: fleet.DefaultRegion, Software: "1.0.0", Ruleset: fleet.Version{Incarnation: 1, Generation: 412},
		MaskedPoints: []string{"header[AUTHORIZATION]"}, RequestID: "2f1c9d5a7b3e4f60",
		Type: fleet.AttackSQLi, Rules: []fleet.MatchedRule{{ID: "942100", Message: "SQL Injection Attack Detected via libinjection", Severity: "critical"}},
		Score: 15, Mode: fleet.ModeBlock, Status: fleet.Blocked, Point: "query[q]", Parameter: "q", Payloads: []string{"1' OR '1'='1"},
		Method: "GET", Path: "/search", Protocol: "HTTP/2.0", ClientIP: "192.0.2.7", ClientPort: 4711, Country: "DE", ResponseStatus: 403,
	}
}
