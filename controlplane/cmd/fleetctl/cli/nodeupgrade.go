package cli

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) nodeUpgrade() *cobra.Command {
	var in client.NodeUpgrade
	cmd := &cobra.Command{
		Use: "upgrade NODE…", Short: "Upgrade self-managed nodes", Args: variadicArgs("NODE"), ValidArgsFunction: a.completeNodes,
		Long: "Upgrade self-managed nodes, starting with one canary. A node that regresses rolls back automatically.\n" +
			"Vendor-managed nodes are upgraded with 'fleetctl rollout start'.\n\n" +
			"On a terminal the command shows progress. Ctrl-C detaches without stopping the upgrade.\n" +
			"Exits 7 if the release is rolled back.",
		Example: "  fleetctl node upgrade n1 n2\n  fleetctl node upgrade n1 --to 1.4.2 --allow-outage --wait\n  fleetctl node upgrade n1 n2 --ruleset --to 1.4.0",
	}
	cmd.Flags().StringVar(&in.Release, "to", "", "target release (default: the newest)")
	cmd.Flags().BoolVar(&in.Ruleset, "ruleset", false, "upgrade the managed rules; requires naming all nodes of the group")
	cmd.Flags().BoolVar(&in.AllowOutage, "allow-outage", false, "allow upgrading the only node in a region")
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false, "proceed despite open critical findings; requires --reason")
	cmd.Flags().BoolVar(&in.Supersede, "supersede", false, "cancel the upgrade in progress instead of waiting for it")
	completeFlag(cmd, "to", a.completeReleases)
	f := followFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		for _, id := range args {
			in.Nodes = append(in.Nodes, fleet.NodeID(id))
		}
		raw, err := s.Raw(cmd.Context(), http.MethodPost, apiPath("nodes", "upgrade"), nil, in)
		if err != nil {
			return err
		}
		return a.showStarted(cmd.Context(), s, raw, f)
	}
	return cmd
}
