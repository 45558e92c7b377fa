package api

import (
	"cmp"
	"context"
	"encoding/csv"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerEvents() {
	server.Handle(a.Server, server.Operation{
		ID: "event-list", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/events",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing: server.RouteLocal,
		Summary: "List attack events, newest first",
	}, a.eventList)
	server.Handle(a.Server, server.Operation{
		ID: "event-show", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/events/{event}",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing: server.RouteLocal,
		Summary: "Get an attack event",
	}, a.eventShow)
	a.registerTail()
	a.registerAttacks()
	a.registerEventPeers()
	a.registerEventQueries()
	a.registerEventLedger()
}

// EventQuery filters the event list.
type EventQuery struct {
	TenantPath
	Host   string    `query:"host" maxLength:"253" doc:"Filter by hostname."`
	Type   string    `query:"type" maxLength:"32" doc:"Filter by attack type."`
	Status string    `query:"status" enum:"blocked,monitored" doc:"Filter by block status."`
	Since  time.Time `query:"since" doc:"Start of the time range, inclusive."`
	Until  time.Time `query:"until" doc:"End of the time range, exclusive."`
	Attack string    `query:"attack" maxLength:"64" doc:"Filter by attack ID."`
	Cursor string    `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of events per page."`
}

func (a *API) eventList(ctx context.Context, in *EventQuery) (*Body[apiv1.Page[fleet.Event]], error) {
	p, err := a.o.Events.Query(ctx, events.Query{
		Tenant: in.tenant(), Host: fleet.HostName(in.Host), Type: fleet.AttackType(in.Type),
		Status: fleet.BlockStatus(in.Status),
		Since:  in.Since, Until: in.Until, Attack: fleet.AttackID(in.Attack), Cursor: in.Cursor, Limit: in.Limit,
	})
	if err != nil {
		return nil, err
	}
	out := apiv1.Page[fleet.Event]{Items: p.Events, Next: p.Next}
	if out.Items == nil {
		out.Items = []fleet.Event{}
	}
	return &Body[apiv1.Page[fleet.Event]]{Body: out}, nil
}

// EventPath identifies an event.
type EventPath struct {
	TenantPath
	Event string `path:"event" maxLength:"160" doc:"Event ID."`
}

func (a *API) eventShow(ctx context.Context, in *EventPath) (*Body[fleet.Event], error) {
	e, err := a.o.Events.Get(ctx, in.tenant(), fleet.EventID(in.Event))
	return &Body[fleet.Event]{Body: e}, err
}

func (a *API) registerAttacks() {
	server.Handle(a.Server, server.Operation{
		ID: "attack-list", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/attacks",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing:     server.RouteLocal,
		Summary:     "List attacks, most recent first",
		Description: "An attack groups hits with the same type, parameter and host that are at most an hour apart.",
	}, a.attackList)
	server.Handle(a.Server, server.Operation{
		ID: "attack-show", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/attacks/{attack}",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing:     server.RouteLocal,
		Summary:     "Get an attack",
		Description: "To get its hits, list events with the attack filter.",
	}, a.attackShow)
}

// AttackQuery filters the attack list.
type AttackQuery struct {
	TenantPath
	Host   string    `query:"host" maxLength:"253" doc:"Filter by hostname."`
	Type   string    `query:"type" maxLength:"32" doc:"Filter by attack type."`
	Since  time.Time `query:"since" doc:"Return attacks whose last hit is at or after this time."`
	Until  time.Time `query:"until" doc:"Return attacks whose last hit is before this time."`
	Cursor string    `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of attacks per page."`
}

func (a *API) attackList(ctx context.Context, in *AttackQuery) (*Body[apiv1.Page[fleet.Attack]], error) {
	p, err := a.o.Events.Attacks(ctx, events.AttackQuery{
		Tenant: in.tenant(), Host: fleet.HostName(in.Host), Type: fleet.AttackType(in.Type), Since: in.Since,
		Until: in.Until, Cursor: in.Cursor, Limit: in.Limit,
	})
	return &Body[apiv1.Page[fleet.Attack]]{Body: apiv1.Page[fleet.Attack]{Items: p.Attacks, Next: p.Next}}, err
}

// AttackPath identifies an attack.
type AttackPath struct {
	TenantPath
	Attack string `path:"attack" maxLength:"64" doc:"Attack ID."`
}

func (a *API) attackShow(ctx context.Context, in *AttackPath) (*Body[fleet.Attack], error) {
	found, err := a.o.Events.Attack(ctx, in.tenant(), fleet.AttackID(in.Attack))
	return &Body[fleet.Attack]{Body: found}, err
}

func (a *API) registerEventQueries() {
	server.Handle(a.Server, server.Operation{
		ID: "event-query", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/events:query",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing: server.RouteLocal,
		Summary: "Aggregate attack events",
	}, a.eventQuery)
	server.Handle(a.Server, server.Operation{
		ID: "event-export", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/events:export",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing: server.RouteLocal, LongRunning: true, ResponseTypes: []string{typeNDJSON, "text/csv"},
		Summary:     "Export attack events as NDJSON or CSV, oldest first",
		Description: "An aborted connection means that the export is incomplete.",
	}, a.eventExport)
}

func (a *API) eventExport(ctx context.Context, in *ExportQuery) (*huma.StreamResponse, error) {
	first, err := a.o.Events.Query(ctx, in.query())
	if err != nil {
		return nil, err // the response has not started, so the client still gets an error status
	}
	leave, err := a.streams.acquire(in.tenant())
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		defer leave()
		_, w := humago.Unwrap(hc)
		if !a.export(ctx, a.newStream(w, in.tenant()), in, first) {
			panic(http.ErrAbortHandler) // the client must not mistake a partial export for a complete export
		}
	}}, nil
}

// AggregateQuery defines an event aggregation.
type AggregateQuery struct {
	TenantPath
	Select  []string  `query:"select" maxItems:"4" doc:"Measures to compute: count (default), blocked, first, last."`
	GroupBy []string  `query:"group_by" maxItems:"8" doc:"Fields to group by: type, host, status, node, region, client_ip, method, path, point, parameter, response_status, minute, hour, day."`
	Where   []string  `query:"where,explode" maxItems:"100" doc:"Filters of the form field:operator:value, where operator is eq, ne, in or prefix. Repeat the parameter for each filter, because a value may contain commas. All filters must match. Repeated in filters on a field form one set." example:"[\"type:in:sqli\",\"type:in:xss\",\"path:prefix:/api/\"]"`
	OrderBy []string  `query:"order_by" maxItems:"8" doc:"Fields or measures to sort by, prefixed with - for descending order. Defaults to the first measure descending, or to time." example:"[\"-count\"]"`
	Since   time.Time `query:"since" doc:"Start of the time range, inclusive. Defaults to one day before until."`
	Until   time.Time `query:"until" doc:"End of the time range, exclusive. Defaults to now."`
	Cursor  string    `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit   int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of groups per page."`
}

func (in *AggregateQuery) aggregation() (events.Aggregation, error) {
	a := events.Aggregation{
		Tenant: in.tenant(), Select: in.Select, GroupBy: in.GroupBy, Since: in.Since, Until: in.Until,
		Cursor: in.Cursor, Limit: in.Limit,
	}
	sets := map[string]int{}
	for _, w := range in.Where {
		parts := strings.SplitN(w, ":", 3)
		if len(parts) != 3 {
			return a, fleet.Invalid("where", "%.100q is not field:operator:value, such as type:eq:sqli", w)
		}
		if i, ok := sets[parts[0]]; ok && parts[1] == "in" {
			a.Where[i].Values = append(a.Where[i].Values, parts[2])
			continue
		}
		if parts[1] == "in" {
			sets[parts[0]] = len(a.Where)
		}
		a.Where = append(a.Where, events.Condition{Field: parts[0], Op: parts[1], Values: parts[2:]})
	}
	for _, o := range in.OrderBy {
		by, desc := strings.CutPrefix(o, "-")
		a.OrderBy = append(a.OrderBy, events.Order{By: by, Desc: desc})
	}
	return a, nil
}

// EventGroup is a row of an aggregation. It maps the grouped fields and the selected measures to their values.
type EventGroup map[string]any

func (a *API) eventQuery(ctx context.Context, in *AggregateQuery) (*Body[apiv1.Page[EventGroup]], error) {
	q, err := in.aggregation()
	if err != nil {
		return nil, err
	}
	p, err := a.o.Events.Aggregate(ctx, q)
	groups := make([]EventGroup, len(p.Rows))
	for i, row := range p.Rows {
		groups[i] = row
	}
	return &Body[apiv1.Page[EventGroup]]{Body: apiv1.Page[EventGroup]{Items: groups, Next: p.Next}}, err
}

// ExportQuery filters an event export.
type ExportQuery struct {
	TenantPath
	Format string    `query:"format" enum:"ndjson,csv" default:"ndjson" doc:"Output format: ndjson has one full event per line, and csv has the main fields."`
	Host   string    `query:"host" maxLength:"253" doc:"Filter by hostname."`
	Type   string    `query:"type" maxLength:"32" doc:"Filter by attack type."`
	Status string    `query:"status" enum:"blocked,monitored" doc:"Filter by block status."`
	Attack string    `query:"attack" maxLength:"64" doc:"Filter by attack ID."`
	Since  time.Time `query:"since" doc:"Start of the time range, inclusive."`
	Until  time.Time `query:"until" doc:"End of the time range, exclusive."`
}

func (in *ExportQuery) query() events.Query {
	return events.Query{
		Tenant: in.tenant(), Host: fleet.HostName(in.Host), Type: fleet.AttackType(in.Type),
		Status: fleet.BlockStatus(in.Status), Attack: fleet.AttackID(in.Attack),
		Since: in.Since, Until: in.Until, Limit: events.MaxLimit, Ascending: true,
	}
}

// export writes page and all following pages. It returns false if the export is incomplete.
func (a *API) export(ctx context.Context, s *stream, in *ExportQuery, page events.Page) bool {
	kind, encode := "application/x-ndjson", writeNDJSON
	if in.Format == "csv" {
		kind, encode = "text/csv; charset=utf-8; header=present", writeCSV
	}
	s.w.Header().Set("Content-Type", kind)
	s.w.WriteHeader(http.StatusOK)
	q, started := in.query(), false
	for {
		_ = s.rc.SetWriteDeadline(time.Now().Add(a.streams.stallTimeout)) // only test recorders lack deadline support
		if err := encode(s.w, page.Events, !started); err != nil || s.rc.Flush() != nil {
			return false
		}
		if started = true; page.Next == "" {
			_ = s.rc.SetWriteDeadline(time.Time{})
			return true
		}
		if !a.IsStillAuthorized(ctx, s.tenant) {
			return false
		}
		select {
		case <-a.Stopping():
			return false
		default:
		}
		q.Cursor = page.Next
		var err error
		if page, err = a.o.Events.Query(ctx, q); err != nil {
			a.o.Telemetry.Logger.WarnContext(ctx, "event export aborted: failed to read event store", "tenant",
				s.tenant, "err", err)
			return false
		}
	}
}

func writeNDJSON(w io.Writer, evs []fleet.Event, _ bool) error {
	e := json.NewEncoder(w)
	for _, ev := range evs {
		if err := e.Encode(ev); err != nil {
			return err
		}
	}
	return nil
}

// csvHeader lists the columns of csvRow.
var csvHeader = []string{
	"time", "event_id", "host", "type", "block_status", "mode", "method", "path", "point", "parameter", "payloads",
	"client_ip", "response_status", "anomaly_score", "rules", "node_id", "region", "request_id", "country",
}

func writeCSV(w io.Writer, evs []fleet.Event, header bool) error {
	c := csv.NewWriter(w)
	c.UseCRLF = true // RFC 4180
	if header {
		if err := c.Write(csvHeader); err != nil {
			return err
		}
	}
	for _, ev := range evs {
		if err := c.Write(csvRow(ev)); err != nil {
			return err
		}
	}
	c.Flush()
	return c.Error()
}

func csvRow(e fleet.Event) []string {
	rules := make([]string, len(e.Rules))
	for i, r := range e.Rules {
		rules[i] = r.ID
	}
	row := []string{
		e.Time.UTC().Format(time.RFC3339Nano), string(e.ID), string(e.Host), string(e.Type), string(e.Status),
		string(e.Mode), e.Method, e.Path, e.Point, e.Parameter,
		strings.Join(e.Payloads, "\n"), e.ClientIP, strconv.Itoa(e.ResponseStatus), strconv.Itoa(e.Score),
		strings.Join(rules, " "), string(e.NodeID), string(e.Region), e.RequestID, e.Country,
	}
	for i, cell := range row {
		row[i] = escapeFormula(cell)
	}
	return row
}

// escapeFormula prevents CSV injection by making spreadsheets treat attacker-controlled cells as text.
func escapeFormula(cell string) string {
	if text := strings.TrimLeft(cell, " "); text != "" && strings.ContainsRune("=+-@\t\r\n\uff1d\uff0b\uff0d\uff20",
		[]rune(text)[0]) {
		return "'" + cell
	}
	return cell
}

func (a *API) registerEventLedger() {
	server.Handle(a.Server, server.Operation{
		ID: "event-ledger", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/events/ledger",
		Scope: server.AnyToken, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing:     server.RouteLocal,
		Summary:     "Get the event ledger: hit counts per tenant and node, and whether they reconcile",
		Description: "A tenant token sees only its tenant.",
	}, a.eventLedger)
}

// LedgerQuery filters the event ledger.
type LedgerQuery struct {
	Tenant string    `query:"tenant" maxLength:"63" doc:"Filter by tenant."`
	Node   string    `query:"node" maxLength:"63" doc:"Filter by node."`
	Since  time.Time `query:"since" doc:"First UTC day to include. Defaults to the start of the retention period."`
	Until  time.Time `query:"until" doc:"Last UTC day to include."`
	Cursor string    `query:"cursor" maxLength:"127" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of ledger entries per page."`
}

func (a *API) eventLedger(ctx context.Context, in *LedgerQuery) (*Body[apiv1.Page[fleet.EventLedger]], error) {
	tenant, err := tenantFilter(ctx, in.Tenant)
	if err != nil {
		return nil, err
	}
	all, err := a.o.Events.Ledger(ctx, events.LedgerQuery{
		Tenant: tenant, Node: fleet.NodeID(in.Node), Since: in.Since, Until: in.Until,
	})
	if err != nil {
		return nil, err
	}
	after, node, _ := strings.Cut(in.Cursor, ":")
	from := slices.IndexFunc(all, func(e fleet.EventLedger) bool {
		return cmp.Or(cmp.Compare(string(e.Tenant), after), cmp.Compare(string(e.Node), node)) > 0
	})
	if from < 0 {
		from = len(all)
	}
	return page(all[from:], in.Limit, func(e fleet.EventLedger) string {
		return string(e.Tenant) + ":" + string(e.Node)
	}), nil
}

// registerEventPeers registers the operations that members use to repair their event stores.
func (a *API) registerEventPeers() {
	server.Handle(a.Server, server.Operation{
		ID: "events-inventory", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/cluster/events/inventory",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal,
		Summary: "List this member's event watermarks per node and boot",
	}, a.eventWatermarks)
	server.Handle(a.Server, server.Operation{
		ID: "events-part", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/cluster/events/part",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal,
		Summary: "Fetch a range of events by node, boot and sequence number",
	}, a.eventRange)
}

// WatermarkQuery is the position after which a page of watermarks starts.
type WatermarkQuery struct {
	Node string `query:"node" maxLength:"63" doc:"Node ID of the last item on the previous page."`
	Boot string `query:"boot" maxLength:"63" doc:"Boot ID of the last item on the previous page."`
}

func (a *API) eventWatermarks(ctx context.Context, in *WatermarkQuery) (*Body[apiv1.Page[events.BootWatermark]], error) {
	page, err := a.o.Events.Watermarks(ctx, events.BootWatermark{Node: fleet.NodeID(in.Node), Boot: in.Boot})
	return &Body[apiv1.Page[events.BootWatermark]]{Body: apiv1.Page[events.BootWatermark]{Items: page}}, err
}

// EventRangeQuery selects a range of events.
type EventRangeQuery struct {
	Node string `query:"node" required:"true" maxLength:"63" doc:"Node ID."`
	Boot string `query:"boot" required:"true" maxLength:"63" doc:"Boot ID of the node."`
	From uint64 `query:"from" required:"true" minimum:"1" doc:"First sequence number."`
	To   uint64 `query:"to" required:"true" minimum:"1" doc:"Last sequence number. The response may end earlier."`
}

func (a *API) eventRange(ctx context.Context, in *EventRangeQuery) (*Body[events.Part], error) {
	part, err := a.o.Events.Part(ctx, events.Span{Node: fleet.NodeID(in.Node), Boot: in.Boot, From: in.From, To: in.To})
	return &Body[events.Part]{Body: part}, err
}
