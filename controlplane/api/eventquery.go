package api

import (
	"context"
	"encoding/csv"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerEventQueries() {
	handle(a, op("event-query", http.MethodGet, "/v1/tenants/{tenant}/events:query", "Aggregate attack events", tenantOwn, fleet.PermEventsRead, fleet.DutyConsole).locally(), a.eventQuery)
	export := operation{
		longRunning: true,
		id:          "event-export", method: http.MethodGet, path: "/v1/tenants/{tenant}/events:export", scope: tenantOwn, permission: fleet.PermEventsRead, duty: fleet.DutyConsole,
		summary: "Export attack events as NDJSON or CSV, oldest first. An aborted connection means that the export is incomplete",
	}.locally()
	handle(a, export, func(ctx context.Context, in *ExportQuery) (*huma.StreamResponse, error) {
		first, err := a.o.Events.Query(ctx, in.query())
		if err != nil {
			return nil, err // an error status can still be sent
		}
		leave, err := a.streams.acquire(in.tenant())
		if err != nil {
			return nil, err
		}
		return &huma.StreamResponse{Body: func(hc huma.Context) {
			defer leave()
			_, w := humago.Unwrap(hc)
			if !a.export(ctx, a.newStream(w, in.tenant(), export), in, first) {
				panic(http.ErrAbortHandler) // the client must not mistake a partial export for a complete export
			}
		}}, nil
	})
	content := a.huma.OpenAPI().Paths[export.path].Get.Responses["200"]
	content.Content = map[string]*huma.MediaType{"application/x-ndjson": {}, "text/csv": {}}
}

// AggregateQuery defines an event aggregation.
type AggregateQuery struct {
	TenantPath
	Select  []string  `query:"select" maxItems:"4" doc:"Measures to compute: count (default), blocked, first, last."`
	GroupBy []string  `query:"group_by" maxItems:"8" doc:"Fields to group by: type, host, status, node, region, client_ip, method, path, point, parameter, response_status, minute, hour, day."`
	Where   []string  `query:"where,explode" maxItems:"100" doc:"Filters of the form field:operator:value, where operator is eq, ne, in or prefix. All filters must match. Repeated in filters on a field form one set." example:"[\"type:in:sqli\",\"type:in:xss\",\"path:prefix:/api/\"]"`
	OrderBy []string  `query:"order_by" maxItems:"8" doc:"Fields or measures to sort by, prefixed with - for descending order. Defaults to the first measure descending, or to time." example:"[\"-count\"]"`
	Since   time.Time `query:"since" doc:"Start of the time range, inclusive. Defaults to one day before until."`
	Until   time.Time `query:"until" doc:"End of the time range, exclusive. Defaults to now."`
	Cursor  string    `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit   int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of groups per page."`
}

func (in *AggregateQuery) aggregation() (events.Aggregation, error) {
	a := events.Aggregation{Tenant: in.tenant(), Select: in.Select, GroupBy: in.GroupBy, Since: in.Since, Until: in.Until, Cursor: in.Cursor, Limit: in.Limit}
	sets := map[string]int{}
	for _, w := range in.Where {
		parts := strings.SplitN(w, ":", 3)
		if len(parts) != 3 {
			return a, fleet.Invalid("where", "%.100q is not field:comparison:value, such as type:eq:sqli", w)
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

func (a *API) eventQuery(ctx context.Context, in *AggregateQuery) (*Body[client.Page[map[string]any]], error) {
	q, err := in.aggregation()
	if err != nil {
		return nil, err
	}
	p, err := a.o.Events.Aggregate(ctx, q)
	return &Body[client.Page[map[string]any]]{Body: client.Page[map[string]any]{Items: p.Rows, Next: p.Next}}, err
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
		Tenant: in.tenant(), Host: fleet.HostName(in.Host), Type: fleet.AttackType(in.Type), Status: fleet.BlockStatus(in.Status), Attack: fleet.AttackID(in.Attack),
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
		if !a.isStillAuthorized(ctx, s.op, s.tenant) {
			return false
		}
		select {
		case <-a.streams.stopping:
			return false
		default:
		}
		q.Cursor = page.Next
		var err error
		if page, err = a.o.Events.Query(ctx, q); err != nil {
			a.o.Telemetry.Logger.WarnContext(ctx, "event export aborted: failed to read event store", "tenant", s.tenant, "err", err)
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
	"time", "event_id", "host", "type", "block_status", "mode", "method", "path", "point", "parameter", "payloads", "client_ip", "response_status", "anomaly_score", "rules", "node_id", "region", "request_id", "country",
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
		e.Time.UTC().Format(time.RFC3339Nano), string(e.ID), string(e.Host), string(e.Type), string(e.Status), string(e.Mode), e.Method, e.Path, e.Point, e.Parameter,
		strings.Join(e.Payloads, "\n"), e.ClientIP, strconv.Itoa(e.ResponseStatus), strconv.Itoa(e.Score), strings.Join(rules, " "), string(e.NodeID), string(e.Region), e.RequestID, e.Country,
	}
	for i, cell := range row {
		row[i] = escapeFormula(cell)
	}
	return row
}

// escapeFormula prevents CSV injection by making spreadsheets treat attacker-controlled cells as text.
func escapeFormula(cell string) string {
	if text := strings.TrimLeft(cell, " "); text != "" && strings.ContainsRune("=+-@\t\r\n\uff1d\uff0b\uff0d\uff20", []rune(text)[0]) {
		return "'" + cell
	}
	return cell
}
