package cli

import (
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) releaseFinding() *cobra.Command {
	cmd := commandGroup("finding", "Track vulnerabilities in releases", "", a.findingAdd(), a.findingList(), a.findingClose())
	cmd.Aliases = []string{"findings"}
	return cmd
}

func (a *app) findingAdd() *cobra.Command {
	var in client.ReleaseFindingAdd
	cmd := &cobra.Command{
		Use: "add VERSION NAME", Short: "Record a vulnerability in a release", Args: exactArgs("VERSION", "NAME"), ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Record a vulnerability in a release. An open critical finding blocks rollouts of the release unless\n" +
			"--ignore-findings is set. Nodes that run the release are overdue after 7 days (critical), 30 (high),\n" +
			"90 (medium) or 180 (low).",
		Example: "  fleetctl release finding add 1.4.2 cve-2027-1234 --severity critical --note 'a request crashes the worker'",
	}
	cmd.Flags().StringVar((*string)(&in.Severity), "severity", "", "severity: critical, high, medium or low")
	cmd.Flags().StringVar(&in.Note, "note", "", "additional details")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		in.Release, in.Name = args[0], strings.ToLower(args[1])
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("release-findings"), in, func(f fleet.ReleaseFinding) error {
			return a.printLine("%s is open", f)
		})
	}
	return cmd
}

func (a *app) findingList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List release findings", Example: "  fleetctl release finding list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("release-findings")}, []string{"RELEASE", "NAME", "SEVERITY", "FOUND", "CLOSED", "NOTE"}, func(f fleet.ReleaseFinding) []any {
				return []any{f.Release, f.Name, f.Severity, a.age(f.CreatedAt), f.CloseReason, f.Note}
			})
		},
	}
}

func (a *app) findingClose() *cobra.Command {
	return &cobra.Command{
		Use: "close VERSION NAME", Short: "Close a finding", Args: exactArgs("VERSION", "NAME"), ValidArgsFunction: firstArg(a.completeReleases),
		Example: "  fleetctl release finding close 1.4.2 cve-2027-1234 --reason 'the code is never called'",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return call(cmd.Context(), a, s, http.MethodPost, apiPath("release-findings", args[0], strings.ToLower(args[1]), "close"), nil, func(f fleet.ReleaseFinding) error {
				return a.printLine("%s is closed", f)
			})
		},
	}
}
