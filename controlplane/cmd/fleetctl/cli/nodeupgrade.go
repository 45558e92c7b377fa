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
		Use: "upgrade NODE…", Short: "Have nodes that you run yourself take a release", Args: someArgs("NODE"), ValidArgsFunction: a.completeNodes,
		Long: `Have nodes that you run yourself take a release: first one, then the others. A node that does worse with it goes back by itself. Where the
vendor runs the nodes, it takes releases to them with 'fleetctl rollout start'. On a terminal it shows how the upgrade goes; Ctrl-C ends that, and not
the upgrade. Exit 7 if the release was taken back.`,
		Example: "  fleetctl node upgrade n1 n2\n  fleetctl node upgrade n1 --to 1.4.2 --allow-outage --wait\n  fleetctl node upgrade n1 n2 --ruleset --to 1.4.0",
	}
	cmd.Flags().StringVar(&in.Release, "to", "", "release (default the newest)")
	cmd.Flags().BoolVar(&in.Ruleset, "ruleset", false, "the release is of the managed rules; name all nodes of the group")
	cmd.Flags().BoolVar(&in.AllowOutage, "allow-outage", false, "also a node that is the only one of its region")
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false, "although critical findings of the release are open; needs a --reason")
	cmd.Flags().BoolVar(&in.Supersede, "supersede", false, "end the upgrade that goes on; else this one waits for it")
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
		return a.started(cmd.Context(), s, raw, f)
	}
	return cmd
}
