package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) eventQuery() *cobra.Command {
	cmd := &cobra.Command{
		Use: "query", Short: "Aggregate attack events", Args: exactArgs(),
		Long: "Count attack events, optionally grouped by field.\n\n" +
			"Fields: type, host, status, node, region, client_ip, method, path, point, parameter, response_status.\n" +
			"--group-by also accepts minute, hour and day.\n\n" +
			"Conditions have the form FIELD:eq|ne|in|prefix:VALUE and must all match. Repeat 'in' for more values.",
		Example: "  fleetctl event query --group-by type,status --since 7d\n  fleetctl event query --group-by client_ip --where type:eq:sqli --where path:prefix:/api/ --order-by -blocked --select count,blocked\n" +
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
		q := url.Values{"where": *where}
		setIfNotEmpty(q, "group_by", strings.Join(*groupBy, ","))
		setIfNotEmpty(q, "select", strings.Join(*sel, ","))
		setIfNotEmpty(q, "order_by", strings.Join(*orderBy, ","))
		if err := times(q); err != nil {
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
		l := listing{path: s.path("events:query"), query: q, cursor: "cursor", limit: n}
		return printList(cmd.Context(), a, s, l, header, func(row map[string]json.RawMessage) []any {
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

// timeFlags registers --since and --until and returns a function that adds them to a query.
func (a *app) timeFlags(cmd *cobra.Command) func(url.Values) error {
	since := cmd.Flags().String("since", "", "start time, relative (1h, 7d) or absolute (2026-11-21T14:00:00Z)")
	until := cmd.Flags().String("until", "", "end time (exclusive), in the same format as --since")
	return func(q url.Values) error {
		for name, text := range map[string]string{"since": *since, "until": *until} {
			if err := a.setTime(cmd, q, name, text); err != nil {
				return err
			}
		}
		return nil
	}
}

func (a *app) eventExport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "export FILE", Short: "Export attack events to a file", Args: exactArgs("FILE"),
		Long: "Write attack events to FILE (mode 0600), oldest first. Use - for standard output. The file is created\n" +
			"only when the export is complete. In CSV, cells that look like spreadsheet formulas are prefixed with '.",
		Example: "  fleetctl event export --since 7d events.ndjson\n  fleetctl event export --format csv --type sqli --since 24h sqli.csv",
	}
	f := cmd.Flags()
	format := f.String("format", "ndjson", "file format: ndjson or csv")
	host := f.String("host", "", "filter by host")
	kind := f.String("type", "", "filter by attack type")
	status := f.String("status", "", "filter by status: blocked or monitored")
	attack := f.String("attack", "", "filter by attack ID")
	times := a.timeFlags(cmd)
	completeFlag(cmd, "format", completeWords("ndjson", "csv"))
	completeFlag(cmd, "host", a.completeHosts)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "status", completeWords(fleet.Blocked, fleet.Monitored))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		q := url.Values{}
		for name, v := range map[string]string{"format": *format, "host": *host, "type": *kind, "status": *status, "attack": *attack} {
			setIfNotEmpty(q, name, v)
		}
		if err := times(q); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		get := func(ctx context.Context, w io.Writer) error { return s.Fetch(ctx, s.path("events:export"), q, w) }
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
