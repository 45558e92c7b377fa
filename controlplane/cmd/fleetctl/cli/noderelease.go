package cli

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func (a *app) releaseCommand() *cobra.Command {
	return commandGroup("release", "Releases of the edge hosts' programs", `People sign which releases there are, the members keep them, and hosts run nothing else. Publishing a release has no host run it.`,
		a.releaseKey(), a.releaseAdd(), a.releasePublish(), a.releaseList(), a.releaseShow(), a.releasePromote(), a.releaseHold(), a.releaseWithdraw(), a.releaseEOL(), a.releaseFinding(), a.releasePatch(), a.releasePull(), a.releaseExport(), a.releaseImport())
}

func (a *app) releaseAdd() *cobra.Command {
	var workers, supervisors, attach, follows []string
	var until string
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "add FILE VERSION", Short: "Add a release to a list, for people to sign", Args: exactArgs("FILE", "VERSION"),
		Long: `Add a release to the list in FILE, for people to sign. It needs no control plane. --follows are the versions from which a host may go to it
directly; a host that runs another goes by one of them first.`,
		Example: "  fleetctl release add releases.json 1.4.2 --worker linux/amd64=edgenode --supervisor linux/amd64=edgesupervisor --follows 1.3.*,1.4.* --attach sbom.json,provenance.json",
	}
	cmd.Flags().StringSliceVar(&workers, "worker", nil, "PLATFORM=PROGRAM of edgenode; several")
	cmd.Flags().StringSliceVar(&supervisors, "supervisor", nil, "PLATFORM=PROGRAM of edgesupervisor; without it hosts keep theirs")
	cmd.Flags().StringSliceVar(&attach, "attach", nil, "files for people, such as sbom.json and provenance.json")
	cmd.Flags().StringSliceVar(&follows, "follows", nil, "versions that it may follow, such as 1.3.*")
	cmd.Flags().StringVar(&until, "supported-until", "", "date at which support ends, such as 2027-12-31")
	expiresFlag(cmd, &expires)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		n := fleet.NodeRelease{Version: args[1], UpgradesFrom: follows, Binaries: map[string]fleet.Binaries{}, Attachments: map[string]fleet.Content{}}
		if until != "" {
			var err error
			if n.SupportedUntil, err = time.Parse(time.DateOnly, until); err != nil {
				return usagef(cmd, "--supported-until %q: give a date such as 2027-12-31", until)
			}
		}
		for i, programs := range [][]string{workers, supervisors} {
			for _, text := range programs {
				platform, path, ok := strings.Cut(text, "=")
				if !ok {
					return usagef(cmd, "%q: give PLATFORM=PROGRAM, such as linux/amd64=edgenode", text)
				}
				c, err := contentOf(path)
				if err != nil {
					return err
				}
				p := n.Binaries[platform]
				if p.Worker = c; i == 1 {
					p.Worker, p.Supervisor = n.Binaries[platform].Worker, &c
				}
				n.Binaries[platform] = p
			}
		}
		for _, path := range attach {
			c, err := contentOf(path)
			if err != nil {
				return err
			}
			n.Attachments[filepath.Base(path)] = c
		}
		return a.changeRepository(args[0], func(r updates.Repository) (updates.Repository, error) { return r.Add(n, a.Now().Add(expires)) })
	}
	return cmd
}

// contentOf names a file by digest.
func contentOf(path string) (c fleet.Content, err error) {
	f, err := os.Open(path)
	if err != nil {
		return c, fleet.Invalid("file", "%v", err)
	}
	defer func() { _ = f.Close() }() // it was only read
	sum := sha256.New()
	if c.Size, err = io.Copy(sum, f); err != nil {
		return c, fleet.Invalid("file", "read %s: %v", path, err)
	}
	c.Digest = fleet.Digest("sha256:" + hex.EncodeToString(sum.Sum(nil)))
	return c, nil
}

func (a *app) releasePublish() *cobra.Command {
	cmd := &cobra.Command{
		Use: "publish FILE", Short: "Publish a signed list of releases, and upload their programs", Args: exactArgs("FILE"),
		Long: `Publish a signed list of releases, and upload the files that its releases name: programs and attachments. No host runs a release before a
rollout brings it there. Publishing the same again changes nothing, so that a publish that broke off is repeated as it was.`,
		Example: "  fleetctl release publish releases.json --upload edgenode,edgesupervisor,sbom.json,provenance.json",
	}
	paths := cmd.Flags().StringSlice("upload", nil, "files that the releases name")
	anew := cmd.Flags().Bool("anew", false, "replace what is published, because its keys were lost; hosts follow after they were given the new list")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := a.repository(args[0])
		if err != nil {
			return err
		}
		var files []upload
		for _, path := range *paths {
			c, err := contentOf(path)
			if err != nil {
				return err
			}
			f, err := os.Open(path)
			if err != nil {
				return fleet.Invalid("file", "%v", err)
			}
			defer func() { _ = f.Close() }() // it was only read
			files = append(files, upload{c, f})
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return a.publish(cmd.Context(), s, args[0], r, *anew, files)
	}
	return cmd
}

// upload is a file of a release.
type upload struct {
	fleet.Content
	body io.ReadSeeker
}

// publish uploads files and publishes r, which came from path.
func (a *app) publish(ctx context.Context, s *session, path string, r updates.Repository, anew bool, files []upload) error {
	missing, err := wanted(path, r)
	if err != nil {
		return err
	}
	if missing != "" {
		return fleet.NewError(fleet.ErrDenied, "signatures", "%s", missing)
	}
	var named []fleet.Content
	for _, n := range (updates.Published{Repository: r}).Releases() {
		named = append(named, n.Contents()...)
	}
	for _, f := range files {
		if !slices.Contains(named, f.Content) {
			return fleet.Invalid("file", "no release in %s names the file with the digest %s: add it with 'fleetctl release add', or leave it out", path, f.Digest.Short())
		}
		if _, err := s.Upload(ctx, apiPath("release-files", string(f.Digest)), nil, f.body, f.Size, nil); err != nil {
			return err
		}
	}
	query := url.Values{}
	if anew {
		query.Set("anew", "true")
	}
	raw, err := s.Raw(ctx, http.MethodPost, apiPath("releases"), query, r)
	if err != nil {
		return err
	}
	return answer(a, raw, func(p updates.Summary) error {
		return a.say("published: %s; hosts can have a release when 'fleetctl release list' says that it is available", list(p.Releases))
	})
}

func (a *app) releaseList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the releases of the edge hosts' programs", Example: "  fleetctl release list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return show(cmd.Context(), a, s, listing{path: apiPath("releases")}, []string{"VERSION", "DIGEST", "AVAILABLE", "FOLLOWS", "PLATFORMS", "SUPPORTED UNTIL", "RING"}, func(r client.NodeRelease) []any {
				return []any{r.Version, r.Digest.Short(), yesNo(r.Available), list(r.UpgradesFrom), list(slices.Sorted(maps.Keys(r.Binaries))), a.until(r.SupportedUntil), r.Ring}
			})
		},
	}
}

// until is a date, and whether it is over.
func (a *app) until(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	text := t.UTC().Format(time.DateOnly)
	if t.Before(a.Now()) {
		text += " (over)"
	}
	return text
}

func (a *app) releaseShow() *cobra.Command {
	return &cobra.Command{
		Use: "show VERSION", Short: "Show a release and its files", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeReleases),
		Example: "  fleetctl release show 1.4.2",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			all, err := client.Get[client.Page[client.NodeRelease]](cmd.Context(), s.Client, apiPath("releases"), nil)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(all.Items, func(r client.NodeRelease) bool { return r.Version == args[0] })
			if i < 0 {
				return fleet.NewError(fleet.ErrNotFound, "version", "release %s is not listed: see 'fleetctl release list'", args[0])
			}
			r := all.Items[i]
			if a.json() {
				return a.printValue(r)
			}
			t := newTable(a.Out)
			t.row("version", r.Version)
			t.row("manifest", r.Digest)
			t.row("available", yesNo(r.Available))
			t.row("open to ring", r.Ring)
			t.row("follows", list(r.UpgradesFrom))
			t.row("supported until", a.until(r.SupportedUntil))
			for _, platform := range slices.Sorted(maps.Keys(r.Binaries)) {
				p := r.Binaries[platform]
				t.row("worker "+platform, fmt.Sprintf("%s, %d bytes", p.Worker.Digest, p.Worker.Size))
				if p.Supervisor != nil {
					t.row("supervisor "+platform, fmt.Sprintf("%s, %d bytes", p.Supervisor.Digest, p.Supervisor.Size))
				}
			}
			for _, name := range slices.Sorted(maps.Keys(r.Attachments)) {
				t.row(name, fmt.Sprintf("%s, %d bytes", r.Attachments[name].Digest, r.Attachments[name].Size))
			}
			return t.flush()
		},
	}
}

func (a *app) releaseWithdraw() *cobra.Command {
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "withdraw FILE VERSION", Short: "Take a release from a list, for people to sign: no host runs it again", Args: exactArgs("FILE", "VERSION"),
		Long: `Take a release from the list in FILE. After people signed it and 'fleetctl release publish', no host takes the release or goes back to it.
Hosts that run it go on until a rollout brings them another.`,
		Example: "  fleetctl release withdraw releases.json 1.4.2",
	}
	expiresFlag(cmd, &expires)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r updates.Repository) (updates.Repository, error) {
			return r.Withdraw(args[1], a.Now().Add(expires))
		})
	}
	return cmd
}

func (a *app) releaseEOL() *cobra.Command {
	cmd := &cobra.Command{
		Use: "eol VERSION", Short: "Announce the end of a release's support", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeReleases),
		Long:    "Announce the end of a release's support. It stops nothing: hosts may run the release after that date, and lists say that it is over.",
		Example: "  fleetctl release eol 1.3.0 --at 2027-06-30",
	}
	at := cmd.Flags().String("at", "", "date, such as 2027-06-30")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		end, err := time.Parse(time.DateOnly, *at)
		if err != nil {
			return usagef(cmd, "--at %q: give a date such as 2027-06-30", *at)
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("releases", args[0], "end"), client.ReleaseEndOfLife{At: end}, func(updates.Summary) error {
			return a.say("release %s is supported until %s", args[0], a.until(end))
		})
	}
	return cmd
}

func (a *app) releasePull() *cobra.Command {
	return &cobra.Command{
		Use: "pull FILE", Short: "Write the published list of releases to a file, to change it there", Args: exactArgs("FILE"),
		Example: "  fleetctl release pull releases.json",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			r, err := client.Get[updates.Repository](cmd.Context(), s.Client, apiPath("releases", "repository"), nil)
			if err != nil {
				return err
			}
			if err := writeRepository(args[0], r); err != nil {
				return err
			}
			return a.sayWritten(args[0], r)
		},
	}
}

// completeReleases lists the releases of the edge hosts' programs.
func (a *app) completeReleases(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	s, err := a.session()
	return complete(cmd, s, err, func() listing { return listing{path: "/v1/releases"} }, "version")
}
