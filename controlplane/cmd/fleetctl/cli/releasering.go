package cli

import (
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func (a *app) releasePromote() *cobra.Command {
	var in client.ReleasePromote
	cmd := &cobra.Command{
		Use: "promote VERSION", Short: "Promote a release to the next ring", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Make a release available to the node groups of the next ring. A new release is available to ring 0,\n" +
			"the default ring of a group. Promotion requires a successful rollout in the previous ring and no open\n" +
			"critical findings. It does not start a rollout.",
		Example: "  fleetctl release promote 1.4.2 --reason 'a week on our own sites'",
	}
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false, "proceed despite open critical findings; requires --reason")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("releases", args[0], "promote"), in, func(p updates.Summary) error {
			return a.printLine("release %s promoted to ring %d; to deploy it, run: fleetctl rollout start %[1]s --group GROUP", args[0], p.Promotions[args[0]].Ring)
		})
	}
	return cmd
}

func (a *app) releaseHold() *cobra.Command {
	cmd := &cobra.Command{
		Use: "hold VERSION", Short: "Hold vendor rollouts of a release in all groups", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeReleases),
		Long: "Hold vendor rollouts of a release in all groups by creating a freeze. Nodes keep their current release.\n" +
			"No signatures are required.",
		Example: "  fleetctl release hold 1.4.2 --for 48h --reason 'ticket 8'",
	}
	ttl := cmd.Flags().Duration("for", 24*time.Hour, "duration of the hold")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.createFreeze(cmd.Context(), client.FreezeCreate{Only: args[0], Expires: a.Now().Add(*ttl).UTC()})
	}
	return cmd
}
