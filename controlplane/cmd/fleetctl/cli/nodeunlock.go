package cli

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) nodeUnlock() *cobra.Command {
	cmd := &cobra.Command{
		Use: "unlock NODE", Short: "Unlock a node after a clone was detected", Args: exactArgs("NODE"), ValidArgsFunction: firstArg(a.completeNodes),
		Long: "Unlock a node. A node is locked when two machines use its identity, for example after a disk was\n" +
			"cloned. Both keep serving but receive no updates.\n\n" +
			"First stop the duplicate and delete its data directory, or the node is locked again. The machine that\n" +
			"last renewed its certificate keeps the identity. If that is the wrong machine, revoke the node and\n" +
			"enroll the correct one again.",
		Example: "  fleetctl node unlock n1 --reason 'the copy in rack 7 is off and wiped'",
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		raw, err := s.Raw(cmd.Context(), http.MethodPost, apiPath("nodes", args[0], "unlock"), nil, nil)
		if err != nil {
			return err
		}
		return printResponse(a, raw, func(n fleet.Node) error {
			return a.printLine("node %s unlocked; it reconnects on its next attempt", n.ID)
		})
	}
	return cmd
}
