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
		Use: "promote VERSION", Short: "Open a release to the node groups of the next ring", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeReleases),
		Long: `Open a release to the node groups of the next ring. A published release is open to ring 0, where groups are unless their policy or their
customer says otherwise. It is refused until a rollout succeeded in the ring before, and while a critical finding is open. It starts no rollout.`,
		Example: "  fleetctl release promote 1.4.2 --reason 'a week on our own sites'",
	}
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false, "although critical findings of the release are open; needs a --reason")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("releases", args[0], "promote"), in, func(p updates.Summary) error {
			return a.say("release %s is open to ring %d; to run it: fleetctl rollout start %[1]s --group GROUP", args[0], p.Promotions[args[0]].Ring)
		})
	}
	return cmd
}

func (a *app) releaseHold() *cobra.Command {
	cmd := &cobra.Command{
		Use: "hold VERSION", Short: "Hold the vendor's rollouts of one release, in all groups", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeReleases),
		Long:    "Hold the vendor's rollouts of one release, in all groups, while it is in doubt. Nodes keep what they run. It is a freeze, and needs no signatures.",
		Example: "  fleetctl release hold 1.4.2 --for 48h --reason 'ticket 8'",
	}
	life := cmd.Flags().Duration("for", 24*time.Hour, "how long it holds")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.freeze(cmd.Context(), client.FreezeCreate{Only: args[0], Expires: a.Now().Add(*life).UTC()})
	}
	return cmd
}
