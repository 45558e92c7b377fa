package cli

import (
	"bufio"
	"context"
	"errors"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

const iplistLong = "Each tenant has three IP lists:\n\n" +
	"  allow   skip inspection and rate limits\n" +
	"  deny    block in every mode except off\n" +
	"  gray    block malicious requests in safe_blocking mode as well\n\n" +
	"A target is an address (203.0.113.7), a range (2001:db8::/32), a country (country:DE), an autonomous\n" +
	"system (asn:64500) or 'datacenter' (all hosting providers). The last three require geolocation databases\n" +
	"on the nodes (geo_files). If a client is on several lists, the precedence is allow, deny, gray.\n\n" +
	"Import large lists as feeds of up to 1,000,000 ranges. Feed updates are incremental."

func (a *app) iplistCommand() *cobra.Command {
	return commandGroup("iplist", "Manage IP allow, deny and gray lists", iplistLong,
		a.iplistAdd(), a.iplistDelete(), a.iplistList(), a.iplistCheck(), a.iplistHistory(), a.iplistImport(),
		a.iplistExport(), a.iplistFeeds(), a.iplistDeleteFeed())
}

func variadicArgs(names string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < strings.Count(names, " ")+1 {
			return usagef(cmd, "missing arguments: %s", names)
		}
		return nil
	}
}

func (a *app) iplistAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add allow|deny|gray TARGET…", Short: "Add addresses, ranges or locations to a list", Long: iplistLong,
		Args: variadicArgs("LIST TARGET"), ValidArgsFunction: firstArg(completeWords(fleet.IPLists...)),
		Example: "  fleetctl iplist add deny 203.0.113.7 --expires 24h --reason 'scans for backups'\n  fleetctl " +
			"iplist add allow 198.51.100.0/24 --reason 'our office'",
	}
	expires := cmd.Flags().String("expires", "", "entry expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		list := fleet.IPList(args[0])
		if err := list.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}
		var in apiv1.ListsChange
		var end time.Time
		if *expires != "" {
			var err error
			if end, err = a.parseExpiry(cmd, *expires); err != nil {
				return err
			}
		}
		for _, target := range args[1:] {
			in.Put = append(in.Put, apiv1.ListPut{Target: target, List: list, ExpiresAt: end})
		}
		return a.changeLists(cmd, in, func(out apiv1.ListsChanged) error {
			for _, e := range out.Put {
				if err := a.printLine("%s is on the %s list %s", e.Target, e.List, untilText(e.ExpiresAt)); err != nil {
					return err
				}
			}
			return a.printLine("follow the deployment with 'fleetctl ruleset status --kind lists --wait'")
		})
	}
	return cmd
}

func untilText(t time.Time) string {
	if t.IsZero() {
		return "until removed"
	}
	return "until " + t.UTC().Format(time.RFC3339)
}

func (a *app) changeLists(cmd *cobra.Command, in apiv1.ListsChange, show func(apiv1.ListsChanged) error) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	res, err := s.ChangeIPLists(cmd.Context(), s.tenant, in, s.record)
	if err != nil {
		return err
	}
	return printResult(s, res, show)
}

func (a *app) iplistDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete TARGET…", Aliases: []string{"remove"},
		Short: "Remove addresses, ranges or locations from their lists", Args: variadicArgs("TARGET"),
		ValidArgsFunction: a.completeListTargets,
		Example:           "  fleetctl iplist delete 203.0.113.7",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeLists(cmd, apiv1.ListsChange{Remove: args}, func(out apiv1.ListsChanged) error {
				for _, e := range out.Removed {
					if err := a.printLine("%s removed from the %s list", e.Target, e.List); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}
}

func (a *app) iplistList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List entries, excluding feeds", Args: exactArgs(), Example: "  fleetctl iplist list --list deny",
	}
	list := cmd.Flags().String("list", "", "filter by list: allow, deny or gray")
	completeFlag(cmd, "list", completeWords(fleet.IPLists...))
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
		q := client.IPListFilter{List: fleet.IPList(*list)}
		header := []string{"TARGET", "LIST", "EXPIRES", "CREATED BY", "REASON", "AGE"}
		items, err := s.ListIPListEntries(cmd.Context(), s.tenant, q, s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(e apiv1.ListEntryView) []any {
			end := a.age(e.ExpiresAt)
			if e.Expired {
				end = "expired"
			}
			return []any{e.Target, e.List, end, e.CreatedBy, e.Reason, a.age(e.UpdatedAt)}
		})
	})
	return cmd
}

func (a *app) iplistCheck() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check ADDRESS", Short: "Show which list applies to an address", Args: exactArgs("ADDRESS"),
		ValidArgsFunction: cobra.NoFileCompletions, Example: "  fleetctl iplist check 203.0.113.7",
	}
	country := cmd.Flags().String("country", "", "country of the address, such as DE (only nodes have geolocation databases)")
	asn := cmd.Flags().Uint32("asn", 0, "autonomous system number of the address")
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		res, err := s.CheckAddress(cmd.Context(), s.tenant,
			client.AddressQuery{Address: args[0], Country: *country, ASN: *asn}, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showChecked)
	})
	return cmd
}

func (a *app) showChecked(c apiv1.ListCheckResult) error {
	if c.List == "" {
		if err := a.printLine("%s is not on any list", c.Address); err != nil {
			return err
		}
	} else if err := a.printLine("%s matches the %s list", c.Address, c.List); err != nil {
		return err
	}
	if len(c.Entries)+len(c.Feeds) > 0 {
		t := newTable(a.Out, "LIST", "COVERED BY", "EXPIRES", "CREATED BY", "REASON")
		for _, e := range c.Entries {
			t.row(e.List, e.Target, a.age(e.ExpiresAt), e.CreatedBy, e.Reason)
		}
		for _, f := range c.Feeds {
			t.row(f.List, f.Prefix+" of feed "+string(f.Feed), "", "", "")
		}
		if err := t.flush(); err != nil {
			return err
		}
	}
	if c.LocationEntries > 0 {
		return a.printLine(
			"%d entries match by country, autonomous system or datacenter: use --country or --asn to check them",
			c.LocationEntries)
	}
	return nil
}

func (a *app) iplistHistory() *cobra.Command {
	cmd := &cobra.Command{
		Use: "history [TARGET]", Short: "Show the change history of the lists", Args: maxArgs("TARGET"),
		ValidArgsFunction: firstArg(a.completeListTargets),
		Long:              "Show changes to one target or to all lists, newest first, as recorded in the audit log.",
		Example:           "  fleetctl iplist history 203.0.113.7",
	}
	limit := cmd.Flags().IntP("limit", "n", 50, "maximum number of audit entries to read")
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		q := client.AuditFilter{Object: "iplists/" + string(s.tenant), Tenant: s.tenant, Newest: true}
		target := ""
		if len(args) > 0 {
			var err error
			if target, err = fleet.ParseListTarget(args[0]); err != nil {
				return err
			}
		}
		header := []string{"TIME", "ACTOR", "TARGET", "OLD LIST", "NEW LIST", "EXPIRES", "REASON"}
		items, err := s.ListAuditEntries(cmd.Context(), q, client.Limit(*limit), s.recordItems)
		if err != nil {
			return err
		}
		return printTableRows(s, items, header, func(e fleet.AuditEntry) [][]any {
			var rows [][]any
			for _, c := range listChanges(e) {
				if target == "" || c.target == target {
					rows = append(rows, []any{
						e.Time.UTC().Format(time.RFC3339), e.Name, c.target, c.before.List, c.after.List,
						a.age(c.after.ExpiresAt), c.after.Reason,
					})
				}
			}
			return rows
		})
	})
	return cmd
}

type listChange struct {
	target        string
	before, after fleet.ListEntry
}

// listChanges returns the per-target changes in an audit entry, sorted by target.
func listChanges(e fleet.AuditEntry) []listChange {
	changes := map[string]listChange{}
	for i, raw := range [][]byte{e.Before, e.After} {
		var state struct {
			Entries []fleet.ListEntry `json:"entries"`
		}
		if len(raw) == 0 || fleet.DecodeStrict(raw, &state) != nil {
			continue
		}
		for _, entry := range state.Entries {
			c := changes[entry.Target]
			c.target = entry.Target
			if i == 0 {
				c.before = entry
			} else {
				c.after = entry
			}
			changes[entry.Target] = c
		}
	}
	out := make([]listChange, 0, len(changes))
	for _, c := range changes {
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b listChange) int { return strings.Compare(a.target, b.target) })
	return out
}

const iplistImportLong = "Import a large list, such as a provider's address ranges, as a feed. The file has one " +
	"address or range\n" +
	"per line. Text after a space, comma or # is ignored. The import replaces the feed's content and uploads\n" +
	"only the changed chunks."

func (a *app) iplistImport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import FEED", Short: "Import a large list as a feed", Long: iplistImportLong, Args: exactArgs("FEED"),
		ValidArgsFunction: firstArg(a.completeFeeds),
		Example:           "  fleetctl iplist import scanners -f scanners.txt --list deny --expires 7d",
	}
	f := cmd.Flags()
	file := f.StringP("file", "f", "", "file with the addresses; - for standard input")
	list := f.String("list", "deny", "list that the feed belongs to: allow, deny or gray")
	expires := f.String("expires", "", "feed expiry unless reimported, relative (7d) or absolute (2026-12-24T00:00:00Z)")
	completeFlag(cmd, "list", completeWords(fleet.IPLists...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *file == "" {
			return usagef(cmd, "specify -f FILE, or -f - for standard input")
		}
		in := apiv1.FeedWrite{List: fleet.IPList(*list)}
		if err := in.List.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}
		if *expires != "" {
			var err error
			if in.ExpiresAt, err = a.parseExpiry(cmd, *expires); err != nil {
				return err
			}
		}
		prefixes, err := a.readPrefixes(*file)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		return a.importFeed(cmd.Context(), s, fleet.FeedName(args[0]), in, prefixes)
	}
	return cmd
}

// readPrefixes reads one address or range per line and returns them sorted.
func (a *app) readPrefixes(file string) ([]netip.Prefix, error) {
	in := a.In
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, fleet.Invalid("file", "%v", err)
		}
		defer func() { _ = f.Close() }() // read-only
		in = f
	}
	var list []netip.Prefix
	lines := bufio.NewScanner(in)
	for n := 1; lines.Scan(); n++ {
		text := lines.Text()
		if i := strings.IndexAny(text, " \t,;#"); i >= 0 {
			text = text[:i]
		}
		if text == "" {
			continue
		}
		p, err := fleet.ParseListPrefix(text)
		if err != nil {
			return nil, fleet.Invalid("file", "%s:%d: %.60q is neither an address nor a range", file, n, text)
		}
		if list = append(list, p); len(list) > 2*fleet.MaxFeedPrefixes {
			return nil, fleet.NewError(fleet.ErrTooLarge, "file",
				"%s has more than %d lines; a tenant's feeds are limited to %d ranges", file, len(list)-1,
				fleet.MaxFeedPrefixes)
		}
	}
	if err := lines.Err(); err != nil {
		return nil, fleet.Invalid("file", "read %s: %v", file, err)
	}
	return iplist.Sort(list), nil
}

// stageBytes is the maximum total chunk size per request, before base64 encoding.
const stageBytes = 500 << 10

// importFeed uploads the chunks that the feed lacks, then replaces the feed's chunk list.
func (a *app) importFeed(
	ctx context.Context, s *session, name fleet.FeedName, in apiv1.FeedWrite, prefixes []netip.Prefix,
) error {
	old, err := s.GetFeed(ctx, s.tenant, name)
	condition := client.IfMatch(old)
	if errors.Is(err, fleet.ErrNotFound) {
		condition, err = client.IfNoneMatch(), nil
	}
	if err != nil {
		return err
	}
	var send apiv1.FeedChunks
	size := 0
	flush := func() error {
		if len(send.Chunks) == 0 {
			return nil
		}
		err := s.StageFeedChunks(ctx, s.tenant, name, send)
		send.Chunks, size = nil, 0
		return err
	}
	sent := 0
	for _, c := range iplist.Split(prefixes) {
		d := fleet.DigestOf(c)
		if in.Chunks = append(in.Chunks, d); slices.Contains(old.Chunks, d) {
			continue
		}
		if len(send.Chunks) == 64 || size+len(c) > stageBytes {
			if err := flush(); err != nil {
				return err
			}
		}
		send.Chunks, size, sent = append(send.Chunks, c), size+len(c), sent+len(c)
	}
	if err := flush(); err != nil {
		return err
	}
	f, err := s.PutFeed(ctx, s.tenant, name, in, condition, s.record)
	if err != nil {
		return err
	}
	return s.report("feed %s has %d ranges on the %s list %s; uploaded %d bytes; follow the deployment with 'fleetctl "+
		"ruleset status --kind lists --wait'", f.Name, f.Prefixes, f.List, untilText(f.ExpiresAt), sent)
}

func (a *app) iplistExport() *cobra.Command {
	return &cobra.Command{
		Use: "export [FEED]", Short: "Export a feed or the individual entries", Args: maxArgs("FEED"),
		ValidArgsFunction: firstArg(a.completeFeeds),
		Long: "Print a feed's addresses and ranges in the format of 'fleetctl iplist import'. Without FEED, print the\n" +
			"individual entries with their list, expiry and reason.",
		Example: "  fleetctl iplist export scanners > scanners.txt",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			if len(args) > 0 {
				b, err := s.ExportFeed(cmd.Context(), s.tenant, fleet.FeedName(args[0]))
				if err != nil {
					return err
				}
				return write(a.Out, b)
			}
			items, err := s.ListIPListEntries(cmd.Context(), s.tenant, client.IPListFilter{}, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, nil, func(e apiv1.ListEntryView) []any {
				return []any{e.Target, "# " + string(e.List), untilText(e.ExpiresAt), e.Reason}
			})
		}),
	}
}

func (a *app) iplistFeeds() *cobra.Command {
	return &cobra.Command{
		Use: "feeds", Short: "List feeds", Args: exactArgs(), Example: "  fleetctl iplist feeds",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			header := []string{"FEED", "LIST", "RANGES", "BYTES", "EXPIRES", "CREATED BY", "REASON", "AGE"}
			items, err := s.ListFeeds(cmd.Context(), s.tenant, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, header, func(f fleet.Feed) []any {
				return []any{
					f.Name, f.List, strconv.Itoa(f.Prefixes), strconv.Itoa(f.Bytes), a.age(f.ExpiresAt), f.CreatedBy,
					f.Reason, a.age(f.UpdatedAt),
				}
			})
		}),
	}
}

func (a *app) iplistDeleteFeed() *cobra.Command {
	return &cobra.Command{
		Use: "delete-feed FEED", Short: "Delete a feed", Args: exactArgs("FEED"),
		ValidArgsFunction: firstArg(a.completeFeeds), Example: "  fleetctl iplist delete-feed scanners",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			id := fleet.FeedName(args[0])
			get := func(o client.Option) (fleet.Feed, error) { return s.GetFeed(cmd.Context(), s.tenant, id, o) }
			return modify(get, func(current fleet.Feed) error {
				if err := s.DeleteFeed(cmd.Context(), s.tenant, id, client.IfMatch(current), s.record); err != nil {
					return err
				}
				return s.report("feed %s deleted", id)
			})
		}),
	}
}

func (a *app) completeListTargets(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.tenantSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.ListEntryView, error) {
			return s.ListIPListEntries(ctx, s.tenant, client.IPListFilter{}, limit)
		}, func(v apiv1.ListEntryView) string { return v.Target })
}

func (a *app) completeFeeds(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.tenantSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Feed, error) {
			return s.ListFeeds(ctx, s.tenant, limit)
		}, func(v fleet.Feed) string { return string(v.Name) })
}
