package cli

import (
	"bufio"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

const iplistImportLong = `Import a feed: a large list that is kept as a whole, such as the address ranges of a provider. The file has one address or
range a line; what follows a space, comma or # is passed over. What the feed had before and is not in the file is gone. Only
what changed is sent.`

func (a *app) iplistImport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import FEED", Short: "Import a large list as a feed", Long: iplistImportLong, Args: exactArgs("FEED"), ValidArgsFunction: firstArg(a.completeField("name", "iplists", "feeds")),
		Example: "  fleetctl iplist import scanners -f scanners.txt --list deny --expires 7d",
	}
	f := cmd.Flags()
	file := f.StringP("file", "f", "", "file with the addresses; - for the standard input")
	list := f.String("list", "deny", "list that the feed is a part of: allow, deny or gray")
	expires := f.String("expires", "", "when the feed ends, unless it is imported again: a time such as 7d or 2026-12-24T00:00:00Z")
	completeFlag(cmd, "list", completeWords(fleet.IPLists...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *file == "" {
			return usagef(cmd, "which file? give -f FILE, or -f - for the standard input")
		}
		in := client.FeedWrite{List: fleet.IPList(*list)}
		if err := in.List.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}
		if *expires != "" {
			var err error
			if in.ExpiresAt, err = a.parseEnd(cmd, *expires); err != nil {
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
		return a.importFeed(cmd.Context(), s, args[0], in, prefixes)
	}
	return cmd
}

// readPrefixes reads one address or range a line.
func (a *app) readPrefixes(file string) ([]netip.Prefix, error) {
	in := a.In
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, fleet.Invalid("file", "%v", err)
		}
		defer func() { _ = f.Close() }() // it was only read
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
			return nil, fleet.NewError(fleet.ErrTooLarge, "file", "%s has over %d lines; a tenant's feeds have at most %d ranges", file, len(list)-1, fleet.MaxFeedPrefixes)
		}
	}
	if err := lines.Err(); err != nil {
		return nil, fleet.Invalid("file", "read %s: %v", file, err)
	}
	return iplist.Sort(list), nil
}

// stageBytes bounds the chunks of one request, before base64.
const stageBytes = 500 << 10

// importFeed sends the chunks that the feed does not have, and then makes them its content.
func (a *app) importFeed(ctx context.Context, s *session, name string, in client.FeedWrite, prefixes []netip.Prefix) error {
	path := s.path("iplists", "feeds", name)
	old, err := client.Get[fleet.Feed](ctx, s.Client, path, nil)
	condition := client.IfMatch(old)
	if errors.Is(err, fleet.ErrNotFound) {
		condition, err = client.IfNoneMatch(), nil
	}
	if err != nil {
		return err
	}
	var send client.FeedChunks
	size := 0
	flush := func() error {
		if len(send.Chunks) == 0 {
			return nil
		}
		_, err := s.Raw(ctx, http.MethodPost, path+"/chunks", nil, send)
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
	return call(ctx, a, s, http.MethodPut, path, in, func(f fleet.Feed) error {
		return a.say("feed %s has %d ranges on the list %s %s; %d bytes were sent; see it reach the nodes with 'fleetctl ruleset status --kind lists --wait'", f.Name, f.Prefixes, f.List, untilText(f.ExpiresAt), sent)
	}, condition)
}

func (a *app) iplistExport() *cobra.Command {
	return &cobra.Command{
		Use: "export [FEED]", Short: "Print a feed, or all single entries, one a line", Args: maxArgs("FEED"), ValidArgsFunction: firstArg(a.completeField("name", "iplists", "feeds")),
		Long:    "Print the addresses and ranges of a feed, as 'fleetctl iplist import' reads them; without a feed, the single entries with their list, end and reason.",
		Example: "  fleetctl iplist export scanners > scanners.txt",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			if len(args) > 0 {
				b, err := s.Raw(cmd.Context(), http.MethodGet, s.path("iplists", "feeds", args[0], "prefixes"), nil, nil)
				if err != nil {
					return err
				}
				return write(a.Out, b)
			}
			return show(cmd.Context(), a, s, listing{path: s.path("iplists", "entries"), query: url.Values{}, cursor: "cursor"}, nil, func(e client.ListEntryView) []any {
				return []any{e.Target, "# " + string(e.List), untilText(e.ExpiresAt), e.Reason}
			})
		},
	}
}

func (a *app) iplistFeeds() *cobra.Command {
	return &cobra.Command{
		Use: "feeds", Short: "List the feeds", Args: exactArgs(), Example: "  fleetctl iplist feeds",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			header := []string{"FEED", "LIST", "RANGES", "BYTES", "ENDS", "BY", "REASON", "AGE"}
			return show(cmd.Context(), a, s, listing{path: s.path("iplists", "feeds"), cursor: "cursor"}, header, func(f fleet.Feed) []any {
				return []any{f.Name, f.List, strconv.Itoa(f.Prefixes), strconv.Itoa(f.Bytes), a.age(f.ExpiresAt), f.By, f.Reason, a.age(f.UpdatedAt)}
			})
		},
	}
}

func (a *app) iplistDrop() *cobra.Command {
	return &cobra.Command{
		Use: "drop FEED", Short: "Delete a feed", Args: exactArgs("FEED"), ValidArgsFunction: firstArg(a.completeField("name", "iplists", "feeds")), Example: "  fleetctl iplist delete-feed scanners",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.removeOfTenant(cmd, "feed "+args[0]+" is deleted", "iplists", "feeds", args[0])
		},
	}
}

// removeOfTenant deletes an object of the tenant as it is now.
func (a *app) removeOfTenant(cmd *cobra.Command, done string, parts ...string) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	path := s.path(parts...)
	before, err := s.Raw(cmd.Context(), http.MethodGet, path, nil, nil)
	if err != nil {
		return err
	}
	return a.deleteIfUnchanged(cmd.Context(), s, path, nil, before, done)
}
