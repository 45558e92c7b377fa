package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) auditCommand() *cobra.Command {
	return commandGroup("audit", "View, export and verify the audit log", "Every change is recorded in the audit log. Entries form a hash chain that the control plane signs,\n"+
		"so modified or removed entries are detectable.",
		a.auditList(), a.auditVerify(), a.auditExport(), a.auditKey())
}

// auditFilters registers the filter flags and returns them by API parameter name.
func auditFilters(cmd *cobra.Command) map[string]*string {
	f := cmd.Flags()
	return map[string]*string{
		"actor":      f.String("actor", "", "filter by actor, such as token/tok-1 or leader/hosts"),
		"object":     f.String("object", "", "filter by object, such as host/shop.example.com"),
		"operation":  f.String("operation", "", "filter by operation, such as host_put"),
		"request_id": f.String("request-id", "", "filter by request ID (the X-Request-Id response header)"),
	}
}

func (a *app) auditList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List audit entries, oldest first", Args: exactArgs(),
		Long: "List audit entries, oldest first. Tenants see their own entries. Operators see all entries, or one\n" +
			"tenant's with --tenant. With --follow and -o json, each entry is printed on one line.",
		Example: "  fleetctl audit list --newest -n 20\n  fleetctl audit list --object host/shop.example.com --since 7d --all\n  fleetctl audit list --follow",
	}
	filters := auditFilters(cmd)
	f := cmd.Flags()
	since := f.String("since", "", "start time, relative (1h, 7d) or absolute (2026-11-21T14:00:00Z)")
	until := f.String("until", "", "end time (exclusive), in the same format as --since")
	after := f.Uint64("after", 0, "list entries after this sequence number, or before it with --newest")
	newest := f.Bool("newest", false, "list the newest entries first")
	follow := f.Bool("follow", false, "stream new entries until interrupted")
	limit := f.IntP("limit", "n", 50, "maximum number of results")
	all := f.Bool("all", false, "list all results")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := url.Values{}
		for name, v := range filters {
			setIfNotEmpty(q, name, *v)
		}
		for name, v := range map[string]string{"since": *since, "until": *until} {
			if v == "" {
				continue
			}
			t, err := a.parseTime(cmd, v)
			if err != nil {
				return err
			}
			q.Set(name, t.UTC().Format(time.RFC3339))
		}
		if *after > 0 {
			q.Set("cursor", strconv.FormatUint(*after, 10))
		}
		n, err := resolveLimit(cmd, *limit, *all)
		if err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		setIfNotEmpty(q, "tenant", a.flags.tenant)
		l := listing{path: apiPath("audit"), query: q, cursor: "cursor", limit: n}
		switch {
		case *follow && *newest:
			return usagef(cmd, "--follow and --newest are mutually exclusive")
		case *follow:
			return a.auditFollow(cmd.Context(), s, l, *after)
		case *newest:
			q.Set("newest", "true")
		}
		header := []string{"SEQ", "TIME", "ACTOR", "PARTY", "OPERATION", "OBJECT", "TENANT", "REASON"}
		return printList(cmd.Context(), a, s, l, header, func(e fleet.AuditEntry) []any {
			return []any{e.Seq, a.age(e.Time), e.Name, e.Party, e.Operation, e.Object, e.Tenant, e.Reason}
		})
	}
	return cmd
}

func setIfNotEmpty(q url.Values, name, value string) {
	if value != "" {
		q.Set(name, value)
	}
}

// followInterval is the polling interval of --follow.
const followInterval = time.Second

// auditFollow streams the entries that follow sequence number after. If after is 0, it starts at the end of the log.
func (a *app) auditFollow(ctx context.Context, s *session, l listing, after uint64) error {
	if after == 0 {
		page, err := client.Get[client.Page[fleet.AuditEntry]](ctx, s.Client, l.path, url.Values{"newest": {"true"}, "limit": {"1"}})
		if err != nil {
			return err
		}
		for _, e := range page.Items {
			after = e.Seq
		}
	}
	l.limit = 0
	for {
		l.query.Set("cursor", strconv.FormatUint(after, 10))
		err := l.each(ctx, s, func(items []json.RawMessage) error {
			for _, item := range items {
				var e fleet.AuditEntry
				if err := json.Unmarshal(item, &e); err != nil {
					return fleet.NewError(fleet.ErrCorrupt, "audit", "decode audit entry after %d: %v", after, err)
				}
				after = e.Seq
				if err := a.printAuditEntry(item, e); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(followInterval):
		}
	}
}

func (a *app) printAuditEntry(raw json.RawMessage, e fleet.AuditEntry) error {
	if a.isJSON() {
		return write(a.Out, append(raw[:len(raw):len(raw)], '\n'))
	}
	return write(a.Out, fmt.Appendf(nil, "%8d  %s  %-24s  %-18s  %s  %s\n", e.Seq, e.Time.UTC().Format(time.RFC3339), sanitize(e.Name), sanitize(e.Operation), sanitize(e.Object), sanitize(e.Reason)))
}

func (a *app) auditKey() *cobra.Command {
	return &cobra.Command{
		Use: "key [FILE]", Short: "Show the public key that verifies audit exports", Args: maxArgs("FILE"),
		Long: "Print the audit public key (Ed25519, PEM), or write it to FILE.\n\n" +
			"Give auditors the key and its fingerprint over a separate channel. Verifying an export with its\n" +
			"embedded key does not prove who created it.",
		Example: "  fleetctl audit key audit-key.pem\n  fleetctl audit verify audit.ndjson --key audit-key.pem",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			k, err := client.Get[client.AuditKey](cmd.Context(), s.Client, apiPath("audit", "key"), nil)
			switch {
			case err != nil:
				return err
			case len(args) > 0:
				if err := replaceFile(args[0], writeBytes([]byte(k.PEM))); err != nil {
					return fleet.Invalid("file", "write %s: %v", args[0], err)
				}
				a.notef("wrote the audit key of cluster %s to %s (fingerprint %s)", k.Cluster, args[0], k.Fingerprint)
				return nil
			case a.isJSON():
				return a.printValue(k)
			}
			a.notef("audit key of cluster %s, fingerprint %s", k.Cluster, k.Fingerprint)
			return write(a.Out, []byte(k.PEM))
		},
	}
}
