package cli

import (
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (a *app) releaseRules() *cobra.Command {
	return commandGroup("rules", "Add and withdraw managed rules releases",
		"Managed rules are signed and published as part of the release list. List them with\n"+
			"'fleetctl ruleset list' and deploy them with 'fleetctl rollout start --ruleset VERSION'.", a.releaseRulesAdd(),
		a.releaseRulesWithdraw())
}

func (a *app) releaseRulesAdd() *cobra.Command {
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "add FILE VERSION RULES", Short: "Add managed rules to a release list for signing",
		Args: exactArgs("FILE", "VERSION", "RULES"), ValidArgsFunction: completeFiles,
		Long: "Add the file RULES from 'edgenode ruleset build' to the release list in FILE for signing. This command\n" +
			"works offline. Upload RULES when you publish the list.",
		Example: "  fleetctl release rules add releases.json 1.4.0 ruleset-1.4.0.json",
	}
	expiresFlag(cmd, &expires)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		content, err := os.ReadFile(args[2])
		if err != nil {
			return fleet.Invalid("rules", "%v", err)
		}
		if _, err := managed.Decode(content); err != nil {
			return err
		}
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			return r.AddRules(args[1], content, a.Now().Add(expires))
		})
	}
	return cmd
}

func (a *app) releaseRulesWithdraw() *cobra.Command {
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "withdraw FILE VERSION", Short: "Withdraw managed rules from a release list",
		Args: exactArgs("FILE", "VERSION"), ValidArgsFunction: completeFiles,
		Long: "Remove a managed rules release from the release list in FILE. Once the list is signed and published,\n" +
			"groups that run the release roll back, and even a compromised control plane cannot restore it.\n" +
			"To roll back without waiting for the signers, use 'fleetctl ruleset withdraw'.",
		Example: "  fleetctl release rules withdraw releases.json 1.4.0",
	}
	expiresFlag(cmd, &expires)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			return r.WithdrawRules(args[1], a.Now().Add(expires))
		})
	}
	return cmd
}
