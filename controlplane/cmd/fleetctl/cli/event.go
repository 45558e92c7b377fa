package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

func (a *app) eventCommand() *cobra.Command {
	return commandGroup("event", "View and export attack events", "", a.eventList(), a.eventShow(), a.eventTail(),
		a.eventQuery(), a.eventExport(), a.eventMark(), a.eventLedger())
}

func (a *app) eventList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List attack events, newest first", Args: exactArgs(),
		Example: "  fleetctl event list --since 1h --status blocked\n  fleetctl event list --host shop.example.com " +
			"--type sqli --all -o json",
	}
	f := cmd.Flags()
	q := a.eventFilterFlags(cmd)
	since := f.String("since", "", "start time, relative (1h, 7d) or absolute (2026-11-21T14:00:00Z)")
	limit := f.Int("limit", 50, "maximum number of results")
	all := f.Bool("all", false, "list all results")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var err error
		if q.Since, err = a.parseFilterTime(cmd, *since); err != nil {
			return err
		}
		n, err := resolveLimit(cmd, *limit, *all)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		header := []string{"TIME", "HOST", "TYPE", "STATUS", "CLIENT", "METHOD", "PATH", "RULES", "EVENT"}
		items, err := s.ListEvents(cmd.Context(), s.tenant, *q, client.Limit(n), s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(e fleet.Event) []any {
			return []any{a.age(e.Time), e.Host, e.Type, e.Status, e.ClientIP, e.Method, e.Path, ruleIDs(e), e.ID}
		})
	}
	return cmd
}

// parseFilterTime parses a bound of a time range, in whole seconds. It returns the zero time if text is empty.
func (a *app) parseFilterTime(cmd *cobra.Command, text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	t, err := a.parseTime(cmd, text)
	return t.Truncate(time.Second), err
}

// eventFilterFlags registers the flags that select events, except for the time range.
func (a *app) eventFilterFlags(cmd *cobra.Command) *client.EventFilter {
	q, f := &client.EventFilter{}, cmd.Flags()
	f.StringVar((*string)(&q.Host), "host", "", "filter by host")
	f.StringVar((*string)(&q.Type), "type", "", "filter by attack type")
	f.StringVar(&q.Status, "status", "", "filter by status: blocked or monitored")
	f.StringVar((*string)(&q.Attack), "attack", "", "filter by attack ID")
	completeFlag(cmd, "host", a.completeHosts)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "status", completeWords(fleet.Blocked, fleet.Monitored))
	return q
}

// resolveLimit returns the item limit selected by --limit and --all. Zero means no limit.
func resolveLimit(cmd *cobra.Command, limit int, all bool) (int, error) {
	switch {
	case all && cmd.Flags().Changed("limit"):
		return 0, usagef(cmd, "--limit and --all are mutually exclusive")
	case all:
		return 0, nil
	case limit < 1:
		return 0, usagef(cmd, "invalid --limit %d: use a positive number or --all", limit)
	}
	return limit, nil
}

// parseTime parses an RFC 3339 time or a duration before now, such as "1h" or "7d".
func (a *app) parseTime(cmd *cobra.Command, text string) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, nil
	}
	d, err := time.ParseDuration(text)
	if days, ok := strings.CutSuffix(text, "d"); ok {
		var n int
		n, err = strconv.Atoi(days)
		d = time.Duration(n) * 24 * time.Hour
	}
	if err != nil || d < 0 {
		return time.Time{}, usagef(cmd,
			"invalid time %q: use a duration such as 1h or 7d, or a timestamp such as 2026-11-21T14:00:00Z", text)
	}
	return a.Now().Add(-d), nil
}

func ruleIDs(e fleet.Event) string {
	ids := make([]string, len(e.Rules))
	for i, r := range e.Rules {
		ids[i] = r.ID
	}
	return joinComma(ids)
}

func (a *app) eventShow() *cobra.Command {
	return &cobra.Command{
		Use: "show EVENT", Short: "Show an attack event", Example: "  fleetctl event show n1:0123456789abcdef:17",
		Args: exactArgs("EVENT"), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, _, _, err := fleet.ParseEventID(fleet.EventID(args[0])); err != nil {
				return err
			}
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			res, err := s.GetEvent(cmd.Context(), s.tenant, fleet.EventID(args[0]), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showEvent)
		},
	}
}

func (a *app) showEvent(e fleet.Event) error {
	t := newTable(a.Out)
	t.row("event", e.ID)
	t.row("time", e.Time.UTC().Format(time.RFC3339)+" ("+a.age(e.Time)+")")
	t.row("host", e.Host)
	t.row("request", e.Method+" "+e.Path+" "+e.Protocol)
	t.row("client", e.ClientIP+" port "+strconv.Itoa(int(e.ClientPort)))
	if e.Country != "" {
		t.row("country", e.Country)
	}
	t.row("attack type", e.Type)
	t.row("status", string(e.Status)+" in mode "+string(e.Mode))
	t.row("response status", e.ResponseStatus)
	t.row("point", e.Point)
	t.row("parameter", e.Parameter)
	for _, p := range e.Payloads {
		t.row("payload", p)
	}
	for _, r := range e.Rules {
		message := r.Message
		if message == "rule "+r.ID { // default message of a tenant rule without a comment
			message = ""
		}
		t.row("rule", strings.TrimSpace(r.ID+" "+r.Severity+" "+message))
	}
	t.row("anomaly score", e.Score)
	t.row("masked points", joinComma(e.MaskedPoints))
	t.row("node", string(e.NodeID)+" in region "+string(e.Region)+", version "+e.Software)
	t.row("ruleset", "generation "+strconv.FormatUint(e.Ruleset.Generation, 10))
	if e.SampledCount > 0 {
		t.row("sampled", fmt.Sprintf("%d more identical hits were counted but not stored", e.SampledCount))
	}
	for _, reason := range slices.Sorted(maps.Keys(e.Dropped)) {
		t.row("dropped before", fmt.Sprintf("%d hits of the tenant (%s); see 'fleetctl event ledger'",
			e.Dropped[reason], reason))
	}
	t.row("request id", e.RequestID)
	t.row("trace id", e.TraceID)
	if _, err := falsePositivePoint(e); err == nil {
		t.row("false positive?", "fleetctl event mark-fp "+string(e.ID))
	}
	return t.flush()
}

func (a *app) eventTail() *cobra.Command {
	return &cobra.Command{
		Use: "tail", Short: "Stream attack events", Args: exactArgs(),
		Long: "Stream attack events until interrupted. With -o json, print one event per line. If a member becomes\n" +
			"unavailable, the stream resumes on another at the same position.",
		Example: "  fleetctl event tail\n  fleetctl event tail -o json | jq .path",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			// Fail fast on a wrong address, token or tenant. Later failures are retried.
			if _, err := s.ListEvents(cmd.Context(), s.tenant, client.EventFilter{}, client.Limit(1)); err != nil {
				return err
			}
			if !a.isJSON() {
				if err := a.tailLine("TIME", "STATUS", "TYPE", "HOST", "CLIENT", "REQUEST"); err != nil {
					return err
				}
			}
			return a.streamEvents(cmd, s)
		}),
	}
}

// streamEvents streams events until the command is canceled, reconnecting as needed.
func (a *app) streamEvents(cmd *cobra.Command, s *session) error {
	onError := func(err error) { a.notef("fleetctl: %v; reconnecting", err) }
	return s.FollowEvents(cmd.Context(), s.tenant, onError, func(e fleet.Event) error {
		if a.isJSON() {
			return write(a.Out, s.recordedLine())
		}
		return a.tailLine(e.Time.UTC().Format(time.TimeOnly), string(e.Status), string(e.Type), string(e.Host),
			e.ClientIP, e.Method+" "+e.Path)
	}, s.record)
}

// tailLine prints one event with fixed column widths, because future rows are unknown.
func (a *app) tailLine(at, status, attack, host, client, request string) error {
	return write(a.Out, fmt.Appendf(nil, "%-8s  %-9s  %-8s  %-24s  %-15s  %s\n", sanitize(at), sanitize(status),
		sanitize(attack), sanitize(host), sanitize(client), sanitize(request)))
}

func (a *app) eventQuery() *cobra.Command {
	cmd := &cobra.Command{
		Use: "query", Short: "Aggregate attack events", Args: exactArgs(),
		Long: "Count attack events, optionally grouped by field.\n\n" +
			"Fields: type, host, status, node, region, client_ip, method, path, point, parameter, response_status.\n" +
			"--group-by also accepts minute, hour and day.\n\n" +
			"Conditions have the form FIELD:eq|ne|in|prefix:VALUE and must all match. Repeat 'in' for more values.",
		Example: "  fleetctl event query --group-by type,status --since 7d\n  fleetctl event query --group-by " +
			"client_ip --where type:eq:sqli --where path:prefix:/api/ --order-by -blocked --select count,blocked\n" +
			"  fleetctl event query --group-by hour,type --since 24h -o json",
	}
	f := cmd.Flags()
	groupBy := f.StringSlice("group-by", nil, "fields to group by (default: a single total)")
	sel := f.StringSlice("select", []string{"count"}, "measures to show: count, blocked, first, last")
	where := f.StringArray("where", nil, "condition FIELD:COMPARISON:VALUE; repeatable")
	orderBy := f.StringSlice("order-by", nil, "fields or measures to sort by; prefix with - for descending order")
	times := a.timeFlags(cmd)
	limit := f.Int("limit", 50, "maximum number of groups")
	all := f.Bool("all", false, "list all groups")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := client.EventQuery{Select: *sel, GroupBy: *groupBy, Where: *where, OrderBy: *orderBy}
		if err := times(&q.Since, &q.Until); err != nil {
			return err
		}
		n, err := resolveLimit(cmd, *limit, *all)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		columns := append(append([]string{}, *groupBy...), *sel...)
		header := make([]string, len(columns))
		for i, c := range columns {
			header[i] = strings.ToUpper(c)
		}
		items, err := s.QueryEvents(cmd.Context(), s.tenant, q, client.Limit(n), s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(row map[string]json.RawMessage) []any {
			cells := make([]any, len(columns))
			for i, c := range columns {
				var text string
				if json.Unmarshal(row[c], &text) != nil {
					text = string(row[c])
				}
				cells[i] = text
			}
			return cells
		})
	}
	return cmd
}

// timeFlags registers --since and --until and returns a function that parses them.
func (a *app) timeFlags(cmd *cobra.Command) func(since, until *time.Time) error {
	since := cmd.Flags().String("since", "", "start time, relative (1h, 7d) or absolute (2026-11-21T14:00:00Z)")
	until := cmd.Flags().String("until", "", "end time (exclusive), in the same format as --since")
	return func(start, end *time.Time) (err error) {
		if *start, err = a.parseFilterTime(cmd, *since); err != nil {
			return err
		}
		*end, err = a.parseFilterTime(cmd, *until)
		return err
	}
}

func (a *app) eventExport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "export FILE", Short: "Export attack events to a file", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Write attack events to FILE (mode 0600), oldest first. Use - for standard output. The file is created\n" +
			"only when the export is complete. In CSV, cells that look like spreadsheet formulas are prefixed with '.",
		Example: "  fleetctl event export --since 7d events.ndjson\n  fleetctl event export --format csv --type sqli " +
			"--since 24h sqli.csv",
	}
	f := cmd.Flags()
	format := f.String("format", "ndjson", "file format: ndjson or csv")
	q := a.eventFilterFlags(cmd)
	times := a.timeFlags(cmd)
	completeFlag(cmd, "format", completeWords("ndjson", "csv"))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := times(&q.Since, &q.Until); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		get := func(ctx context.Context, w io.Writer) error {
			return s.ExportEvents(ctx, s.tenant, client.EventExport{EventFilter: *q, Format: *format}, w)
		}
		if args[0] == "-" {
			return get(cmd.Context(), a.Out)
		}
		return downloadToFile(cmd.Context(), args[0], get)
	}
	return cmd
}

// downloadToFile writes to path.part and renames it to path on success.
func downloadToFile(ctx context.Context, path string, get func(context.Context, io.Writer) error) error {
	f, err := os.OpenFile(path+".part", os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	if err := get(ctx, f); err != nil {
		return errors.Join(fmt.Errorf("export to %s: %w", path, err), f.Close(), os.Remove(path+".part"))
	}
	if err = errors.Join(f.Sync(), f.Close()); err == nil {
		err = os.Rename(path+".part", path)
	}
	if err != nil {
		return fleet.Invalid("file", "write %s: %v", path, err)
	}
	return nil
}

func (a *app) eventMark() *cobra.Command {
	cmd := &cobra.Command{
		Use: "mark-fp EVENT", Short: "Mark an event as a false positive", Args: exactArgs("EVENT"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: "Add an expiring rule that ignores the event's attack type at the same host, path and point. If the\n" +
			"event has no point, the rule covers the whole path. A masked path segment (*) matches any segment.\n\n" +
			"The output shows the share of last week's hits that the rule would have suppressed. Use --dry-run to\n" +
			"see that without adding the rule.",
		Example: "  fleetctl event mark-fp n1:0123456789abcdef:17 --dry-run\n  fleetctl event mark-fp " +
			"n1:0123456789abcdef:17 --comment 'ticket 7' --expires 90d",
	}
	f := cmd.Flags()
	expires := f.String("expires", "30d", "rule expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	comment := f.String("comment", "", "comment to store with the rule")
	dry := f.Bool("dry-run", false, "show the rule's impact without adding it")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if _, _, _, err := fleet.ParseEventID(fleet.EventID(args[0])); err != nil {
			return err
		}
		end, err := a.parseExpiry(cmd, *expires)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		e, err := s.GetEvent(cmd.Context(), s.tenant, fleet.EventID(args[0]))
		if err != nil {
			return err
		}
		point, err := falsePositivePoint(e)
		if err != nil {
			return err
		}
		spec := fleet.RuleSpec{
			Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{e.Type}, Point: point, ExpiresAt: end,
			Comment: *comment,
			Conditions: []fleet.RuleCondition{
				{Type: fleet.MatchEqual, Point: "host", Value: string(e.Host)},
				// conditions match the decoded path
				{Type: fleet.MatchEqual, Point: "uri", Value: request.Locate(e.Path).Readings[0]},
			},
		}
		if spec.Comment == "" {
			spec.Comment = "false positive: event " + args[0]
		}
		if *dry {
			res, err := s.EstimateRuleImpact(cmd.Context(), s.tenant, apiv1.RuleImpact{Spec: spec}, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showRuleImpact)
		}
		return a.addRule(cmd, "rule", "", spec)
	}
	return cmd
}

// falsePositivePoint returns the request point that triggered e. If no rule can be derived from e, the error suggests
// an alternative.
func falsePositivePoint(e fleet.Event) (fleet.Point, error) {
	switch e.Type { //nolint:exhaustive // all other types come from request inspection
	case fleet.AttackRateLimit:
		return nil, fleet.Invalid("event",
			"%s exceeded rate limit %s and is not a detection: see 'fleetctl ratelimit list'", e.ID, ruleIDs(e))
	case fleet.AttackBlockedSource:
		return nil, fleet.Invalid("event",
			"%s was blocked by its address %s and is not a detection: see 'fleetctl iplist check %s'", e.ID,
			e.ClientIP, e.ClientIP)
	case fleet.AttackVPatch:
		return nil, fleet.Invalid("event",
			"%s was blocked by virtual patch %s, which exclusions do not affect: narrow or delete it, see 'fleetctl vpatch list'",
			e.ID, ruleIDs(e))
	}
	if strings.Contains(e.Point, mask.Hidden) || strings.HasPrefix(e.Path, mask.Hidden) {
		return nil, fleet.Invalid("event",
			"the path or parameter name of %s is masked, so no rule can be derived from it: add the rule with 'fleetctl rule add'",
			e.ID)
	}
	point := request.PointOf(e.Point, e.Parameter)
	if point == nil && e.Point != "" {
		return nil, fleet.Invalid("event",
			"the point of %s (%s) is ambiguous because a name contains a dot: add the rule with 'fleetctl rule add' "+
				"and an explicit point", e.ID, e.Point)
	}
	return point, nil
}

func (a *app) eventLedger() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ledger", Short: "Account for every detected hit", Args: exactArgs(),
		Long: "Account for every detected hit by tenant and node:\n\n" +
			"  DETECTED = STORED + SAMPLED + SPOOLED + DROPPED + MISSING\n\n" +
			"Sampled hits were counted with an identical event. Spooled hits await delivery. If hits are missing,\n" +
			"the ACCOUNT column suggests a next step. Operators who omit --tenant see all tenants.",
		Example: "  fleetctl event ledger\n  fleetctl event ledger --node n1 --since 24h\n  fleetctl event ledger -o json",
	}
	node := cmd.Flags().String("node", "", "filter by node")
	times := a.timeFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := client.LedgerFilter{Node: fleet.NodeID(*node)}
		if err := times(&q.Since, &q.Until); err != nil {
			return err
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		q.Tenant = s.tenant
		header := []string{"TENANT", "NODE", "DETECTED", "STORED", "SAMPLED", "SPOOLED", "DROPPED", "MISSING", "ACCOUNT"}
		items, err := s.ListEventLedgers(cmd.Context(), q, s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(e fleet.EventLedger) []any {
			dropped := uint64(0)
			for _, n := range e.Dropped {
				dropped += n
			}
			return []any{e.Tenant, e.Node, e.Detected, e.Stored, e.Sampled, e.Spooled, dropped, e.Missing, e.Explanation}
		})
	}
	return cmd
}
