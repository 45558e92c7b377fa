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

const iplistImportLong = "Import a large list, such as a provider's address ranges, as a feed. The file has one address or range\n" +
	"per line. Text after a space, comma or # is ignored. The import replaces the feed's content and uploads\n" +
	"only the changed chunks."

func (a *app) iplistImport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import FEED", Short: "Import a large list as a feed", Long: iplistImportLong, Args: exactArgs("FEED"), ValidArgsFunction: firstArg(a.completeField("name", "iplists", "feeds")),
		Example: "  fleetctl iplist import scanners -f scanners.txt --list deny --expires 7d",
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
		in := client.FeedWrite{List: fleet.IPList(*list)}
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
		return a.importFeed(cmd.Context(), s, args[0], in, prefixes)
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
			return nil, fleet.NewError(fleet.ErrTooLarge, "file", "%s has more than %d lines; a tenant's feeds are limited to %d ranges", file, len(list)-1, fleet.MaxFeedPrefixes)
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
		return a.printLine("feed %s has %d ranges on the %s list %s; uploaded %d bytes; follow the deployment with 'fleetctl "+
			"ruleset status --kind lists --wait'", f.Name, f.Prefixes, f.List, untilText(f.ExpiresAt), sent)
	}, condition)
}

func (a *app) iplistExport() *cobra.Command {
	return &cobra.Command{
		Use: "export [FEED]", Short: "Export a feed or the individual entries", Args: maxArgs("FEED"), ValidArgsFunction: firstArg(a.completeField("name", "iplists", "feeds")),
		Long: "Print a feed's addresses and ranges in the format of 'fleetctl iplist import'. Without FEED, print the\n" +
			"individual entries with their list, expiry and reason.",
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
			return printList(cmd.Context(), a, s, listing{path: s.path("iplists", "entries"), query: url.Values{}, cursor: "cursor"}, nil, func(e client.ListEntryView) []any {
				return []any{e.Target, "# " + string(e.List), untilText(e.ExpiresAt), e.Reason}
			})
		},
	}
}

func (a *app) iplistFeeds() *cobra.Command {
	return &cobra.Command{
		Use: "feeds", Short: "List feeds", Args: exactArgs(), Example: "  fleetctl iplist feeds",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			header := []string{"FEED", "LIST", "RANGES", "BYTES", "EXPIRES", "BY", "REASON", "AGE"}
			return printList(cmd.Context(), a, s, listing{path: s.path("iplists", "feeds"), cursor: "cursor"}, header, func(f fleet.Feed) []any {
				return []any{f.Name, f.List, strconv.Itoa(f.Prefixes), strconv.Itoa(f.Bytes), a.age(f.ExpiresAt), f.CreatedBy, f.Reason, a.age(f.UpdatedAt)}
			})
		},
	}
}

func (a *app) iplistDeleteFeed() *cobra.Command {
	return &cobra.Command{
		Use: "delete-feed FEED", Short: "Delete a feed", Args: exactArgs("FEED"), ValidArgsFunction: firstArg(a.completeField("name", "iplists", "feeds")), Example: "  fleetctl iplist delete-feed scanners",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.deleteTenantObject(cmd, "feed "+args[0]+" deleted", "iplists", "feeds", args[0])
		},
	}
}

// deleteTenantObject reads an object of the tenant and deletes it at that revision.
func (a *app) deleteTenantObject(cmd *cobra.Command, done string, parts ...string) error {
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
