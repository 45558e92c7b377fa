package cli

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (a *app) releaseCommand() *cobra.Command {
	return commandGroup("release", "Manage releases of binaries, managed rules and patch plans",
		"Releases are signed offline and stored by the members. Nodes run only signed releases.\n"+
			"Publishing a release does not deploy it: use 'fleetctl rollout start'.",
		a.releaseKey(), a.releaseAdd(), a.releasePublish(), a.releaseList(), a.releaseShow(), a.releasePromote(),
		a.releaseHold(), a.releaseWithdraw(), a.releaseEOL(), a.releaseFinding(), a.releaseRules(), a.releasePatch(),
		a.releasePull(), a.releaseExport(), a.releaseImport())
}

func (a *app) releaseAdd() *cobra.Command {
	var workers, supervisors, attach, follows []string
	var until string
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "add FILE VERSION", Short: "Add a release to a release list for signing",
		Args: exactArgs("FILE", "VERSION"), ValidArgsFunction: completeFiles,
		Long: "Add a release to the release list in FILE for signing. This command works offline.\n\n" +
			"--follows lists the versions that can upgrade directly. Other nodes must upgrade to one of them first.",
		Example: "  fleetctl release add releases.json 1.4.2 --worker linux/amd64=edgenode --supervisor " +
			"linux/amd64=edgesupervisor --follows 1.3.*,1.4.* --attach sbom.json,provenance.json",
	}
	cmd.Flags().StringSliceVar(&workers, "worker", nil, "edgenode binary as PLATFORM=FILE; repeatable")
	cmd.Flags().StringSliceVar(&supervisors, "supervisor", nil,
		"edgesupervisor binary as PLATFORM=FILE (default: nodes keep their supervisor)")
	cmd.Flags().StringSliceVar(&attach, "attach", nil, "files to attach, such as sbom.json and provenance.json")
	cmd.Flags().StringSliceVar(&follows, "follows", nil, "versions that can upgrade directly to this release, such as 1.3.*")
	cmd.Flags().StringVar(&until, "supported-until", "", "end-of-life date, such as 2027-12-31")
	expiresFlag(cmd, &expires)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		n := fleet.NodeRelease{
			Version: args[1], UpgradesFrom: follows, Binaries: map[string]fleet.Binaries{},
			Attachments: map[string]fleet.Content{},
		}
		if until != "" {
			var err error
			if n.SupportedUntil, err = time.Parse(time.DateOnly, until); err != nil {
				return usagef(cmd, "invalid --supported-until %q: use a date such as 2027-12-31", until)
			}
		}
		for i, binaries := range [][]string{workers, supervisors} {
			for _, text := range binaries {
				platform, path, ok := strings.Cut(text, "=")
				if !ok {
					return usagef(cmd, "invalid binary %q: use PLATFORM=FILE, such as linux/amd64=edgenode", text)
				}
				c, err := hashFile(path)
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
			c, err := hashFile(path)
			if err != nil {
				return err
			}
			n.Attachments[filepath.Base(path)] = c
		}
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			return r.Add(n, a.Now().Add(expires))
		})
	}
	return cmd
}

// hashFile returns the digest and size of a file.
func hashFile(path string) (c fleet.Content, err error) {
	f, err := os.Open(path)
	if err != nil {
		return c, fleet.Invalid("file", "%v", err)
	}
	defer func() { _ = f.Close() }() // read-only
	sum := sha256.New()
	if c.Size, err = io.Copy(sum, f); err != nil {
		return c, fleet.Invalid("file", "read %s: %v", path, err)
	}
	c.Digest = fleet.Digest("sha256:" + hex.EncodeToString(sum.Sum(nil)))
	return c, nil
}

func (a *app) releasePublish() *cobra.Command {
	cmd := &cobra.Command{
		Use: "publish FILE", Short: "Publish a signed release list and upload its files", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Publish a signed release list and upload the binaries, attachments and managed rules that it references.\n" +
			"New managed rules are validated first. Nodes run a release only after a rollout. Publishing is\n" +
			"idempotent, so an interrupted publish can be rerun.",
		Example: "  fleetctl release publish releases.json --upload edgenode,edgesupervisor,sbom.json,provenance.json",
	}
	paths := cmd.Flags().StringSlice("upload", nil, "files referenced by the releases")
	reset := cmd.Flags().Bool("reset", false,
		"replace the published list after its keys were lost; nodes must be given the new root metadata")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := a.readRepository(args[0])
		if err != nil {
			return err
		}
		var files []releaseFile
		for _, path := range *paths {
			c, err := hashFile(path)
			if err != nil {
				return err
			}
			f, err := os.Open(path)
			if err != nil {
				return fleet.Invalid("file", "%v", err)
			}
			defer func() { _ = f.Close() }() // read-only
			files = append(files, releaseFile{c, f})
		}
		s, err := a.sessionWithTimeout(slowChangeTimeout)
		if err != nil {
			return err
		}
		return a.publish(cmd.Context(), s, args[0], r, *reset, files)
	}
	return cmd
}

// releaseFile is a release file to upload.
type releaseFile struct {
	fleet.Content
	body io.ReadSeeker
}

// publish uploads files and publishes r, which was read from path.
func (a *app) publish(
	ctx context.Context, s *session, path string, r release.Repository, reset bool, files []releaseFile,
) error {
	missing, err := missingSignatures(path, r)
	if err != nil {
		return err
	}
	if missing != "" {
		return fleet.NewError(fleet.ErrDenied, "signatures", "%s", missing)
	}
	referenced, err := r.Contents()
	if err != nil {
		return err
	}
	for _, f := range files {
		if !slices.Contains(referenced, f.Content) {
			return fleet.Invalid("file",
				"no release in %s references the file with digest %s: add it with 'fleetctl release add', or omit it",
				path, f.Digest.Short())
		}
		if err := s.UploadReleaseFile(ctx, f.Digest, f.body, f.Size); err != nil {
			return err
		}
	}
	p, err := s.PublishRepository(ctx, r, client.PublishOptions{Reset: reset}, s.record)
	if err != nil {
		return err
	}
	return s.report(
		"published: %s; a release can be deployed once 'fleetctl release list' or 'fleetctl ruleset list' shows it as available",
		releaseNames(p.Releases, p.Rules))
}

// releaseNames formats the versions of binary releases and managed rules as one list.
func releaseNames(binaries, rules []string) string {
	names := slices.Clone(binaries)
	for _, version := range rules {
		names = append(names, "rules "+version)
	}
	return joinComma(names)
}

func (a *app) releaseList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List binary releases", Example: "  fleetctl release list", Args: exactArgs(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListReleases(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{
				"VERSION", "DIGEST", "AVAILABLE", "FOLLOWS", "PLATFORMS", "SUPPORTED UNTIL", "RING",
			}, func(r apiv1.NodeRelease) []any {
				return []any{
					r.Version, r.Digest.Short(), yesNo(r.Available), joinComma(r.UpgradesFrom),
					joinComma(slices.Sorted(maps.Keys(r.Binaries))), a.endOfLifeText(r.SupportedUntil), r.Ring,
				}
			})
		}),
	}
}

// endOfLifeText formats an end-of-life date and marks it if it has passed.
func (a *app) endOfLifeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	text := t.UTC().Format(time.DateOnly)
	if t.Before(a.Now()) {
		text += " (expired)"
	}
	return text
}

func (a *app) releaseShow() *cobra.Command {
	return &cobra.Command{
		Use: "show VERSION", Short: "Show a release and its files", Args: exactArgs("VERSION"),
		ValidArgsFunction: firstArg(a.completeReleases),
		Example:           "  fleetctl release show 1.4.2",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			all, err := s.ListReleases(cmd.Context())
			if err != nil {
				return err
			}
			i := slices.IndexFunc(all, func(r apiv1.NodeRelease) bool { return r.Version == args[0] })
			if i < 0 {
				return fleet.NewError(fleet.ErrNotFound, "version", "release %s not found: see 'fleetctl release list'",
					args[0])
			}
			r := all[i]
			if a.isJSON() {
				return a.printValue(r)
			}
			t := newTable(a.Out)
			t.row("version", r.Version)
			t.row("descriptor", r.Digest)
			t.row("available", yesNo(r.Available))
			t.row("open to ring", r.Ring)
			t.row("upgrades from", joinComma(r.UpgradesFrom))
			t.row("supported until", a.endOfLifeText(r.SupportedUntil))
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
		}),
	}
}

func (a *app) releaseWithdraw() *cobra.Command {
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "withdraw FILE VERSION", Short: "Withdraw a release from a release list",
		Args: exactArgs("FILE", "VERSION"), ValidArgsFunction: completeFiles,
		Long: "Remove a release from the release list in FILE. Once the list is signed and published, no node installs\n" +
			"the release or rolls back to it. Nodes that already run it continue until the next rollout.",
		Example: "  fleetctl release withdraw releases.json 1.4.2",
	}
	expiresFlag(cmd, &expires)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			return r.Withdraw(args[1], a.Now().Add(expires))
		})
	}
	return cmd
}

func (a *app) releaseEOL() *cobra.Command {
	cmd := &cobra.Command{
		Use: "eol VERSION", Short: "Set a release's end-of-life date", Args: exactArgs("VERSION"),
		ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Set a release's end-of-life date. The date is informational: nodes can still run the " +
			"release afterward.",
		Example: "  fleetctl release eol 1.3.0 --at 2027-06-30",
	}
	at := cmd.Flags().String("at", "", "end-of-life date, such as 2027-06-30")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		end, err := time.Parse(time.DateOnly, *at)
		if err != nil {
			return usagef(cmd, "invalid --at %q: use a date such as 2027-06-30", *at)
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		if _, err := s.SetReleaseEndOfLife(cmd.Context(), args[0], apiv1.ReleaseEndOfLife{At: end}, s.record); err != nil {
			return err
		}
		return s.report("release %s is supported until %s", args[0], a.endOfLifeText(end))
	}
	return cmd
}

func (a *app) releasePull() *cobra.Command {
	return &cobra.Command{
		Use: "pull FILE", Short: "Download the published release list for editing", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Example:           "  fleetctl release pull releases.json",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			r, err := s.GetRepository(cmd.Context())
			if err != nil {
				return err
			}
			if err := writeRepository(args[0], r); err != nil {
				return err
			}
			return a.printWritten(args[0], r)
		}),
	}
}

// completeReleases completes binary release versions.
func (a *app) completeReleases(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.NodeRelease, error) {
			return s.ListReleases(ctx, limit)
		}, func(v apiv1.NodeRelease) string { return v.Version })
}

func (a *app) releasePromote() *cobra.Command {
	var in apiv1.ReleasePromote
	cmd := &cobra.Command{
		Use: "promote VERSION", Short: "Promote a release to the next ring", Args: exactArgs("VERSION"),
		ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Make a release available to the node groups of the next ring. A new release is available to ring 0,\n" +
			"the default ring of a group. Promotion requires a successful rollout in the previous ring and no open\n" +
			"critical findings. It does not start a rollout.",
		Example: "  fleetctl release promote 1.4.2 --reason 'a week on our own sites'",
	}
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false,
		"proceed despite open critical findings; requires --reason")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		p, err := s.PromoteRelease(cmd.Context(), args[0], in, s.record)
		if err != nil {
			return err
		}
		return s.report("release %s promoted to ring %d; to deploy it, run: fleetctl rollout start %[1]s --group GROUP",
			args[0], p.Promotions[args[0]].Ring)
	})
	return cmd
}

func (a *app) releaseHold() *cobra.Command {
	cmd := &cobra.Command{
		Use: "hold VERSION", Short: "Hold vendor rollouts of a release in all groups", Args: exactArgs("VERSION"),
		ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Hold vendor rollouts of a release in all groups by creating a freeze. Nodes keep their current release.\n" +
			"No signatures are required.",
		Example: "  fleetctl release hold 1.4.2 --for 48h --reason 'ticket 8'",
	}
	ttl := cmd.Flags().Duration("for", 24*time.Hour, "duration of the hold")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.createFreeze(cmd.Context(), apiv1.FreezeCreate{Only: args[0], Expires: a.Now().Add(*ttl).UTC()})
	}
	return cmd
}

func (a *app) releaseFinding() *cobra.Command {
	cmd := commandGroup("finding", "Track vulnerabilities in releases", "", a.findingAdd(), a.findingList(), a.findingClose())
	cmd.Aliases = []string{"findings"}
	return cmd
}

func (a *app) findingAdd() *cobra.Command {
	var in apiv1.ReleaseFindingAdd
	cmd := &cobra.Command{
		Use: "add VERSION NAME", Short: "Record a vulnerability in a release", Args: exactArgs("VERSION", "NAME"),
		ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Record a vulnerability in a release. An open critical finding blocks rollouts of the release unless\n" +
			"--ignore-findings is set. Nodes that run the release are overdue after 7 days (critical), 30 (high),\n" +
			"90 (medium) or 180 (low).",
		Example: "  fleetctl release finding add 1.4.2 cve-2027-1234 --severity critical --note 'a request crashes the worker'",
	}
	cmd.Flags().StringVar((*string)(&in.Severity), "severity", "", "severity: critical, high, medium or low")
	cmd.Flags().StringVar(&in.Note, "note", "", "additional details")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		in.Release, in.Name = args[0], strings.ToLower(args[1])
		f, err := s.AddFinding(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		return s.report("%s is open", f)
	})
	return cmd
}

func (a *app) findingList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List release findings", Example: "  fleetctl release finding list", Args: exactArgs(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListFindings(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"RELEASE", "NAME", "SEVERITY", "FOUND", "CLOSED", "NOTE"},
				func(f fleet.ReleaseFinding) []any {
					return []any{f.Release, f.Name, f.Severity, a.age(f.CreatedAt), f.CloseReason, f.Note}
				})
		}),
	}
}

func (a *app) findingClose() *cobra.Command {
	return &cobra.Command{
		Use: "close VERSION NAME", Short: "Close a finding", Args: exactArgs("VERSION", "NAME"),
		ValidArgsFunction: firstArg(a.completeReleases),
		Example:           "  fleetctl release finding close 1.4.2 cve-2027-1234 --reason 'the code is never called'",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			f, err := s.CloseFinding(cmd.Context(), args[0], strings.ToLower(args[1]), s.record)
			if err != nil {
				return err
			}
			return s.report("%s is closed", f)
		}),
	}
}

func (a *app) releasePatch() *cobra.Command {
	return commandGroup("patch", "Manage operating system patch plans",
		"A patch plan lists exact package versions. It is signed and published as part of the release list.\n"+
			"Deploy it with 'fleetctl rollout start NAME'.", a.releasePatchAdd(), a.releasePatchWithdraw())
}

func (a *app) releasePatchAdd() *cobra.Command {
	var p fleet.PatchPlan
	var packages []string
	var severity fleet.FindingSeverity
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "add FILE NAME", Short: "Add a patch plan to a release list for signing", Args: exactArgs("FILE", "NAME"),
		ValidArgsFunction: completeFiles,
		Long: "Add a patch plan to the release list in FILE for signing. This command works offline.\n\n" +
			"Nodes install only the listed packages. If a dependency is missing, they reject the plan and report it.",
		Example: "  fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' " +
			"--package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot",
	}
	cmd.Flags().StringVar(&p.Description, "for", "", "purpose of the plan, such as the vulnerabilities that it fixes")
	cmd.Flags().StringVar(&p.OS, "os", "", "operating system release, as shown by 'fleetctl node show'")
	cmd.Flags().StringSliceVar(&packages, "package", nil, "package as PACKAGE=VERSION; repeatable")
	cmd.Flags().BoolVar(&p.Reboot, "reboot", false, "reboot the node after patching")
	cmd.Flags().StringVar((*string)(&severity), "severity", "",
		"severity of the fixed issue; unpatched nodes are overdue after 7 days (critical), 30 (high), 90 (medium) or 180 (low)")
	completeFlag(cmd, "severity", completeWords(fleet.FindingCritical, fleet.FindingHigh, fleet.FindingMedium,
		fleet.FindingLow))
	expiresFlag(cmd, &expires)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		p.Name = args[1]
		if severity != "" {
			if err := severity.Validate(); err != nil {
				return err
			}
			p.Due = severity.Due(a.Now().UTC().Truncate(24 * time.Hour))
		}
		for _, text := range packages {
			name, version, ok := strings.Cut(text, "=")
			if !ok {
				return usagef(cmd, "invalid package %q: use PACKAGE=VERSION, such as openssl=3.0.17-1~deb12u2", text)
			}
			p.Packages = append(p.Packages, fleet.PackageVersion{Name: name, Version: version})
		}
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			return r.AddPlan(p, a.Now().Add(expires))
		})
	}
	return cmd
}

func (a *app) releasePatchWithdraw() *cobra.Command {
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "withdraw FILE NAME", Short: "Withdraw a patch plan from a release list", Args: exactArgs("FILE", "NAME"),
		ValidArgsFunction: completeFiles,
		Example:           "  fleetctl release patch withdraw releases.json 2027-07-openssl",
	}
	expiresFlag(cmd, &expires)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			return r.WithdrawPlan(args[1], a.Now().Add(expires))
		})
	}
	return cmd
}

// patchPlanText formats a plan's packages, reboot requirement and due date.
func patchPlanText(p fleet.PatchPlan) string {
	text := make([]string, len(p.Packages))
	for i, k := range p.Packages {
		text[i] = k.Name + "=" + k.Version
	}
	if p.Reboot {
		text = append(text, "reboot")
	}
	if !p.Due.IsZero() {
		text = append(text, "due "+p.Due.UTC().Format(time.DateOnly))
	}
	return joinComma(text)
}
