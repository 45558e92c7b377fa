package cli

import (
	"cmp"
	"maps"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) nodeLabel() *cobra.Command {
	return &cobra.Command{
		Use: "label NODE NAME=VALUE", Short: "Set or remove a node label", Args: exactArgs("NODE", "NAME=VALUE"), ValidArgsFunction: firstArg(a.completeNodes),
		Long:    "Set a node label, which rollout waves can select on. An empty value removes the label.",
		Example: "  fleetctl node label n1 tier=internal\n  fleetctl node label n1 tier=",
		RunE: func(cmd *cobra.Command, args []string) error {
			name, value, ok := strings.Cut(args[1], "=")
			if !ok {
				return usagef(cmd, "invalid label %q: use NAME=VALUE, such as tier=internal", args[1])
			}
			s, err := a.session()
			if err != nil {
				return err
			}
			edit := func(n fleet.Node) any {
				labels := fleet.NodeLabels{}
				maps.Copy(labels, n.Spec.Labels)
				if labels[name] = value; value == "" {
					delete(labels, name)
				}
				return client.NodeUpdate{Labels: &labels}
			}
			return patchObject(cmd.Context(), a, s, apiPath("nodes", args[0]), edit, func(n fleet.Node) error {
				return a.printLine("node %s has %s", n.ID, cmp.Or(n.Spec.Labels.String(), "no labels"))
			})
		},
	}
}
