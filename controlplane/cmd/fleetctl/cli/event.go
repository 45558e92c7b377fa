package cli

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) eventCommand() *cobra.Command {
	return commandGroup("event", "View and export attack events", "", a.eventList(), a.eventShow(), a.eventTail(), a.eventQuery(), a.eventExport(), a.eventMark(), a.eventLedger())
}

func (a *app) eventList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List attack events, newest first", Args: exactArgs(),
		Example: "  fleetctl event list --since 1h --status blocked\n  fleetctl event list --host shop.example.com --type sqli --all -o json",
	}
	f := cmd.Flags()
	host := f.String("host", "", "filter by host")
	kind := f.String("type", "", "filter by attack type")
	status := f.String("status", "", "filter by status: blocked or monitored")
	attack := f.String("attack", "", "filter by attack ID")
	since := f.String("since", "", "start time, relative (1h, 7d) or absolute (2026-11-21T14:00:00Z)")
	limit := f.Int("limit", 50, "maximum number of results")
	all := f.Bool("all", false, "list all results")
	completeFlag(cmd, "host", a.completeHosts)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "status", completeWords(fleet.Blocked, fleet.Monitored))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := url.Values{}
		for name, v := range map[string]string{"host": *host, "type": *kind, "status": *status, "attack": *attack} {
			if v != "" {
				q.Set(name, v)
			}
		}
		if err := a.setTime(cmd, q, "since", *since); err != nil {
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
		l := listing{path: s.path("events"), query: q, cursor: "cursor", limit: n}
		return printList(cmd.Context(), a, s, l, header, func(e fleet.Event) []any {
			return []any{a.age(e.Time), e.Host, e.Type, e.Status, e.ClientIP, e.Method, e.Path, ruleIDs(e), e.ID}
		})
	}
	return cmd
}

// setTime parses text and sets it as the query parameter name. It does nothing if text is empty.
func (a *app) setTime(cmd *cobra.Command, q url.Values, name, text string) error {
	if text == "" {
		return nil
	}
	t, err := a.parseTime(cmd, text)
	if err == nil {
		q.Set(name, t.UTC().Format(time.RFC3339))
	}
	return err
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
		return time.Time{}, usagef(cmd, "invalid time %q: use a duration such as 1h or 7d, or a timestamp such as 2026-11-21T14:00:00Z", text)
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
		Use: "show EVENT", Short: "Show an attack event", Example: "  fleetctl event show n1:0123456789abcdef:17", Args: exactArgs("EVENT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, _, _, err := fleet.ParseEventID(fleet.EventID(args[0])); err != nil {
				return err
			}
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("events", args[0]), a.showEvent)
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
		t.row("dropped before", fmt.Sprintf("%d hits of the tenant (%s); see 'fleetctl event ledger'", e.Dropped[reason], reason))
	}
	t.row("request id", e.RequestID)
	t.row("trace id", e.TraceID)
	if _, err := falsePositivePoint(e); err == nil {
		t.row("false positive?", "fleetctl event mark-fp "+string(e.ID))
	}
	return t.flush()
}
