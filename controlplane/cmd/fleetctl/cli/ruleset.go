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
	return commandGroup("ruleset", "A tenant's rules as its nodes run them, and releases of the managed rules", "", a.rulesetStatus(), a.rulesetHistory(), a.rulesetDiff(), a.rulesetSnapshot(), a.rulesetRestore(),
		a.rulesetKey(), a.rulesetSign(), a.rulesetPublish(), a.rulesetList(), a.rulesetCompare(), a.rulesetWithdraw())
}

func (a *app) rulesetStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show which nodes run what was committed last; exit 0 when all do", Args: exactArgs(),
		Long: "Show which nodes run what was committed last, and how long it took from the commit to their swap. A change goes to one node first,\n" +
			"and from there to the others after a short clean bake; one that the first node shows to be bad is stopped, and named here with the reason.\n" +
			"Exit 0 when all nodes run it, 7 when it was stopped or the tenant is in quarantine, else 1; with --wait 5 when the time is over.",
		Example: "  fleetctl ruleset status --wait\n  fleetctl ruleset status --kind config",
	}
	kind := cmd.Flags().String("kind", string(fleet.ManifestRuleset), "config, ruleset, certs, lists or managed")
	waitFlag := cmd.Flags().Bool("wait", false, "wait until every node runs it")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "how long to wait")
	completeFlag(cmd, "kind", completeWords(fleet.TenantKinds...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		var raw []byte
		var r client.RulesetStatus
		look := func(ctx context.Context) (bool, string, error) {
			r = client.RulesetStatus{} // a field that an answer leaves out must not be that of the one before
			err := s.read(ctx, s.path("ruleset", "status"), url.Values{"kind": {*kind}}, &raw, &r)
			return err == nil && (live(r) || held(r)), receipt(r), err
		}
		if *waitFlag {
			err = a.wait(cmd.Context(), *timeout, "not live on every node", look)
		} else {
			_, _, err = look(cmd.Context())
		}
		if err != nil {
			return err
		}
		if err := answer(a, raw, a.showReceipt); err != nil {
			return err
		}
		if held(r) {
			return exitCode(fleet.ExitRolledBack)
		}
		if !live(r) {
			return exitCode(fleet.ExitFailure)
		}
		return nil
	}
	return cmd
}

// live reports whether every node runs it; nothing is live without nodes.
func live(r client.RulesetStatus) bool { return r.Nodes > 0 && r.Live == r.Nodes }

// held reports whether the change goes no further by itself.
func held(r client.RulesetStatus) bool {
	return r.Change != nil && (r.Change.State == fleet.RolloutStopped || r.Change.Quarantine != nil)
}

// receipt is the convergence receipt in one line.
func receipt(r client.RulesetStatus) string {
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
	if err := a.printLine("%s", receipt(r)); err != nil || len(r.Waiting) == 0 {
		return err
	}
	t := newTable(a.Out, "WAITING", "STATE", "REASON")
	for _, w := range r.Waiting {
		t.row(w.Node, w.State, w.Reason)
	}
	return t.flush()
}
