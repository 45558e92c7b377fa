package cli

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) rulesetCommand() *cobra.Command {
	return commandGroup("ruleset", "Manage rule versions, deployment status and managed rules releases", "", a.rulesetStatus(), a.rulesetHistory(), a.rulesetDiff(), a.rulesetSnapshot(), a.rulesetRestore(),
		a.rulesetKey(), a.rulesetSign(), a.rulesetPublish(), a.rulesetList(), a.rulesetCompare(), a.rulesetWithdraw())
}

func (a *app) rulesetStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the deployment status of the latest change", Args: exactArgs(),
		Long: "Show which nodes run the latest change and its latency from commit to activation. A change reaches a\n" +
			"canary first and the other nodes after a short bake. If the canary fails, the reason is shown.\n\n" +
			"Exits 0 if all nodes run the change, 7 if it was stopped or the tenant is quarantined, 5 if --wait\n" +
			"times out, and 1 otherwise.",
		Example: "  fleetctl ruleset status --wait\n  fleetctl ruleset status --kind config",
	}
	kind := cmd.Flags().String("kind", string(fleet.ManifestRuleset), "bundle kind: config, ruleset, certs, lists or managed")
	waitFlag := cmd.Flags().Bool("wait", false, "wait until every node runs the change")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "maximum time to wait")
	completeFlag(cmd, "kind", completeWords(fleet.TenantKinds...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		var raw []byte
		var r client.RulesetStatus
		poll := func(ctx context.Context) (bool, string, error) {
			r = client.RulesetStatus{} // do not carry over fields that this response omits
			err := s.read(ctx, s.path("ruleset", "status"), url.Values{"kind": {*kind}}, &raw, &r)
			return err == nil && (isLive(r) || isBlocked(r)), receiptText(r), err
		}
		if *waitFlag {
			err = a.wait(cmd.Context(), *timeout, "not live on every node", poll)
		} else {
			_, _, err = poll(cmd.Context())
		}
		if err != nil {
			return err
		}
		if err := printResponse(a, raw, a.showReceipt); err != nil {
			return err
		}
		if isBlocked(r) {
			return exitCode(fleet.ExitRolledBack)
		}
		if !isLive(r) {
			return exitCode(fleet.ExitFailure)
		}
		return nil
	}
	return cmd
}

// isLive reports whether there is at least one node and all nodes run the change.
func isLive(r client.RulesetStatus) bool { return r.Nodes > 0 && r.Live == r.Nodes }

// isBlocked reports whether the change was stopped or is quarantined.
func isBlocked(r client.RulesetStatus) bool {
	return r.Change != nil && (r.Change.State == fleet.RolloutStopped || r.Change.Quarantine != nil)
}

// receiptText summarizes the convergence receipt in one line.
func receiptText(r client.RulesetStatus) string {
	line := fmt.Sprintf("generation %d live on %d/%d nodes", r.Version.Generation, r.Live, r.Nodes)
	if r.Live > 0 {
		line += fmt.Sprintf(", p50 %.1f s, p99 %.1f s", r.P50, r.P99)
	}
	if r.Change != nil {
		line += "; the change " + r.Change.String()
	}
	return line
}

func (a *app) showReceipt(r client.RulesetStatus) error {
	if err := a.printLine("%s", receiptText(r)); err != nil || len(r.Waiting) == 0 {
		return err
	}
	t := newTable(a.Out, "WAITING", "STATE", "REASON")
	for _, w := range r.Waiting {
		t.row(w.Node, w.State, w.Reason)
	}
	return t.flush()
}
