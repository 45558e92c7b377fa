// Package events is the load scenario for attack events. It measures the durable write throughput of a node's spool, of
// the members' stores, and of the whole pipeline to three members. It also measures page latency over ten million
// events.
//
// The bounds are the project's performance targets. The spool and stores run in process, as in the real binaries.
// Members and PostgreSQL run as separate processes.
package events

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "events"

// About is a one-line description of the scenario.
const About = "event throughput of the spool, SQLite, PostgreSQL and the full pipeline; queries over ten million events"

// Parts lists the parts in execution order.
var Parts = []string{"spool", "sqlite", "postgres", "fleet", "query"}

// run is one run of the scenario.
type run struct {
	env *bench.Env
	rep *report.Report
}

// Run runs the scenario. A measurement that cannot be taken is recorded as a failed check; an error aborts the
// scenario.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) error {
	r := &run{env: e, rep: rep}
	for i, part := range []func(context.Context) error{r.spool, r.sqlite, r.postgres, r.fleet, r.query} {
		if !e.Wants(Parts[i]) {
			continue
		}
		if err := part(ctx); err != nil {
			return fmt.Errorf("%s: %w", Parts[i], err)
		}
	}
	return nil
}

// measured returns the duration of one load.
func (r *run) measured() time.Duration {
	return bench.Pick(r.env, 10*time.Second, 3*time.Second, 200*time.Millisecond)
}

// Events are spread over this many tenants and hosts per tenant.
const (
	tenants = 50
	hosts   = 4
)

// kinds are the attack types, assigned round-robin.
var kinds = []fleet.AttackType{
	fleet.AttackSQLi, fleet.AttackXSS, fleet.AttackRCE, fleet.AttackPTrav, fleet.AttackSQLi, fleet.AttackScanner,
}

// hit returns the i-th event. It is about the size of a real event for an injection in a query.
func hit(i int, at time.Time) fleet.Event {
	tenant := "customer-" + strconv.Itoa(i%tenants)
	return fleet.Event{
		Time: at, Tenant: fleet.TenantID(tenant),
		Host: fleet.HostName("h" + strconv.Itoa(i/tenants%hosts) + "." + tenant + ".example"), Region: "eu-1",
		Software: "1.0.0",
		Ruleset:  fleet.Version{Incarnation: 1, Generation: 7}, MaskedPoints: []string{"header[AUTHORIZATION]"},
		RequestID: "0123456789abcdef" + strconv.Itoa(i),
		Type:      kinds[i%len(kinds)], Score: 15, Mode: fleet.ModeBlock, Status: fleet.Blocked,
		Rules: []fleet.MatchedRule{
			{ID: "942100", Message: "SQL Injection Attack Detected via libinjection", Severity: "critical"},
			{ID: "942190", Message: "Detects MSSQL code execution and information gathering attempts", Severity: "critical"},
		},
		Point: "query[q]", Parameter: "q", Payloads: []string{"1' UNION SELECT name, secret FROM users WHERE '1'='1"},
		Method: "GET", Path: "/search/" + strconv.Itoa(i%1000),
		Protocol: "HTTP/2.0", ClientIP: fmt.Sprintf("198.18.%d.%d", i>>8&255, i&255), ClientPort: 4711, ResponseStatus: 403,
	}
}

// numbered sets the event's node, boot, sequence number and ID.
func numbered(ev fleet.Event, node fleet.NodeID, boot string, seq uint64) fleet.Event {
	ev.NodeID, ev.Boot, ev.Seq, ev.ID = node, boot, seq, fleet.NewEventID(node, boot, seq)
	return ev
}
