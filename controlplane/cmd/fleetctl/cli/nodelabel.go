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
		Use: "label NODE NAME=VALUE", Short: "Label a node, for waves of rollouts to choose it by", Args: exactArgs("NODE", "NAME=VALUE"), ValidArgsFunction: firstArg(a.completeNodes),
		Long:    "Label a node, for waves of rollouts to choose it by. Without a value the label is taken away.",
		Example: "  fleetctl node label n1 tier=internal\n  fleetctl node label n1 tier=",
		RunE: func(cmd *cobra.Command, args []string) error {
			name, value, ok := strings.Cut(args[1], "=")
			if !ok {
				return usagef(cmd, "%q is not a label such as tier=internal", args[1])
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
				return a.say("node %s has %s", n.ID, cmp.Or(n.Spec.Labels.String(), "no labels"))
			})
		},
	}
}
