package cli

import (
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const iplistLong = `A tenant has three lists of client addresses:
  allow  these clients are not analysed, nor held to rate limits
  deny   these are blocked in every mode but off
  gray   of these, malicious requests are blocked in the mode safe_blocking too

On a list are addresses (203.0.113.7), ranges (2001:db8::/32), countries (country:DE), autonomous systems (asn:64500) and
datacenter: every address of a hosting provider. Nodes know the last three by databases that their operator supplies
(geo_files). A client on several lists counts as on the first of allow, deny, gray. With --expires an entry ends by itself.

Large lists are imported as feeds: up to 1,000,000 ranges, of which a change of one moves a small part.`

func (a *app) iplistCommand() *cobra.Command {
	return commandGroup("iplist", "Lists of client addresses: allow, deny, gray", iplistLong,
		a.iplistAdd(), a.iplistRemove(), a.iplistList(), a.iplistCheck(), a.iplistHistory(), a.iplistImport(), a.iplistExport(), a.iplistFeeds(), a.iplistDrop())
}

func someArgs(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < strings.Count(what, " ")+1 {
			return usagef(cmd, "give %s", what)
		}
		return nil
	}
}

func (a *app) iplistAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add allow|deny|gray TARGET…", Short: "Put addresses, ranges or places on a list", Long: iplistLong, Args: someArgs("LIST TARGET"), ValidArgsFunction: firstArg(completeWords(fleet.IPLists...)),
		Example: "  fleetctl iplist add deny 203.0.113.7 --expires 24h --reason 'scans for backups'\n  fleetctl iplist add allow 198.51.100.0/24 --reason 'our office'",
	}
	expires := cmd.Flags().String("expires", "", "when the entries end: in a time such as 12h or 30d, or at a time such as 2026-12-24T00:00:00Z")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		list := fleet.IPList(args[0])
		if err := list.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}
		var in client.ListsChange
		var end time.Time
		if *expires != "" {
			var err error
			if end, err = a.parseEnd(cmd, *expires); err != nil {
				return err
			}
		}
		for _, target := range args[1:] {
			in.Put = append(in.Put, client.ListPut{Target: target, List: list, ExpiresAt: end})
		}
		return a.changeLists(cmd, in, func(out client.ListsChanged) error {
			for _, e := range out.Put {
				if err := a.say("%s is on the list %s %s", e.Target, e.List, untilText(e.ExpiresAt)); err != nil {
					return err
				}
			}
			return a.say("see it reach the nodes with 'fleetctl ruleset status --kind lists --wait'")
		})
	}
	return cmd
}

func untilText(t time.Time) string {
	if t.IsZero() {
		return "until it is taken off"
	}
	return "until " + t.UTC().Format(time.RFC3339)
}

func (a *app) changeLists(cmd *cobra.Command, in client.ListsChange, show func(client.ListsChanged) error) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	return call(cmd.Context(), a, s, http.MethodPost, s.path("iplists", "entries"), in, show)
}

func (a *app) iplistRemove() *cobra.Command {
	return &cobra.Command{
		Use: "rm TARGET…", Aliases: []string{"remove"}, Short: "Take addresses, ranges or places off their lists", Args: someArgs("TARGET"), ValidArgsFunction: a.completeField("target", "iplists", "entries"),
		Example: "  fleetctl iplist delete 203.0.113.7",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeLists(cmd, client.ListsChange{Remove: args}, func(out client.ListsChanged) error {
				for _, e := range out.Removed {
					if err := a.say("%s is off the list %s", e.Target, e.List); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}
}

func (a *app) iplistList() *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "Show what is on the lists, feeds aside", Args: exactArgs(), Example: "  fleetctl iplist list --list deny"}
	list := cmd.Flags().String("list", "", "only this list: allow, deny or gray")
	completeFlag(cmd, "list", completeWords(fleet.IPLists...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		q := url.Values{}
		setIfNotEmpty(q, "list", *list)
		header := []string{"TARGET", "LIST", "ENDS", "BY", "REASON", "AGE"}
		return show(cmd.Context(), a, s, listing{path: s.path("iplists", "entries"), query: q, cursor: "cursor"}, header, func(e client.ListEntryView) []any {
			end := a.age(e.ExpiresAt)
			if e.Expired {
				end = "ended"
			}
			return []any{e.Target, e.List, end, e.By, e.Reason, a.age(e.UpdatedAt)}
		})
	}
	return cmd
}

func (a *app) iplistCheck() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check ADDRESS", Short: "Say which list an address is on, and why", Args: exactArgs("ADDRESS"), Example: "  fleetctl iplist check 203.0.113.7",
	}
	country := cmd.Flags().String("country", "", "country that the address is in, such as DE: nodes have databases for that, members do not")
	asn := cmd.Flags().Uint32("asn", 0, "its autonomous system")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		q := url.Values{"address": {args[0]}}
		setIfNotEmpty(q, "country", *country)
		if *asn != 0 {
			q.Set("asn", strconv.FormatUint(uint64(*asn), 10))
		}
		raw, err := s.Raw(cmd.Context(), http.MethodGet, s.path("iplists", "check"), q, nil)
		if err != nil {
			return err
		}
		return answer(a, raw, a.showChecked)
	}
	return cmd
}

func (a *app) showChecked(c client.ListCheckResult) error {
	if c.List == "" {
		if err := a.say("%s is on no list", c.Address); err != nil {
			return err
		}
	} else if err := a.say("%s counts as on the list %s", c.Address, c.List); err != nil {
		return err
	}
	if len(c.Entries)+len(c.Feeds) > 0 {
		t := newTable(a.Out, "LIST", "COVERED BY", "ENDS", "BY", "REASON")
		for _, e := range c.Entries {
			t.row(e.List, e.Target, a.age(e.ExpiresAt), e.By, e.Reason)
		}
		for _, f := range c.Feeds {
			t.row(f.List, f.Prefix+" of feed "+string(f.Feed), "", "", "")
		}
		if err := t.flush(); err != nil {
			return err
		}
	}
	if c.Places > 0 {
		return a.say("%d entries name countries, autonomous systems or datacenters: say where the address is with --country or --asn", c.Places)
	}
	return nil
}

func (a *app) iplistHistory() *cobra.Command {
	cmd := &cobra.Command{
		Use: "history [TARGET]", Short: "Show who changed the lists and why, newest first", Args: maxArgs("TARGET"), ValidArgsFunction: firstArg(a.completeField("target", "iplists", "entries")),
		Long:    "Show who changed the lists and why, newest first: of one target, or all. It is read from the audit log (fleetctl audit list).",
		Example: "  fleetctl iplist history 203.0.113.7",
	}
	limit := cmd.Flags().IntP("limit", "n", 50, "how many changes are looked at, at most")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		tenant := string(s.tenant)
		q := url.Values{"object": {"iplists/" + tenant}, "tenant": {tenant}, "newest": {"true"}}
		target := ""
		if len(args) > 0 {
			if target, err = fleet.ParseListTarget(args[0]); err != nil {
				return err
			}
		}
		header := []string{"WHEN", "WHO", "TARGET", "WAS ON", "IS ON", "ENDS", "REASON"}
		return showMany(cmd.Context(), a, s, listing{path: apiPath("audit"), query: q, cursor: "cursor", limit: *limit}, header, func(e fleet.AuditEntry) [][]any {
			var rows [][]any
			for _, c := range listChanges(e) {
				if target == "" || c.target == target {
					rows = append(rows, []any{e.Time.UTC().Format(time.RFC3339), e.Name, c.target, c.before.List, c.after.List, a.age(c.after.ExpiresAt), c.after.Reason})
				}
			}
			return rows
		})
	}
	return cmd
}

type listChange struct {
	target        string
	before, after fleet.ListEntry
}

// listChanges are the targets that an audit entry is about.
func listChanges(e fleet.AuditEntry) []listChange {
	changes := map[string]listChange{}
	for i, raw := range [][]byte{e.Before, e.After} {
		var said struct {
			Entries []fleet.ListEntry `json:"entries"`
		}
		if len(raw) == 0 || fleet.DecodeStrict(raw, &said) != nil {
			continue
		}
		for _, entry := range said.Entries {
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
