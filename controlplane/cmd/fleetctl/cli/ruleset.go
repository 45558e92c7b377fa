package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

func (a *app) rulesetCommand() *cobra.Command {
	return commandGroup("ruleset", "Manage rule versions, deployment status and managed rules releases", "",
		a.rulesetStatus(), a.rulesetHistory(), a.rulesetDiff(), a.rulesetSnapshot(), a.rulesetRestore(),
		a.rulesetList(), a.rulesetCompare(), a.rulesetWithdraw())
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
	kind := cmd.Flags().String("kind", string(fleet.ManifestRuleset), "bundle kind: config, ruleset, certs or lists")
	waitFlag := cmd.Flags().Bool("wait", false, "wait until every node runs the change")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "maximum time to wait")
	completeFlag(cmd, "kind", completeWords(fleet.TenantKinds...))
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
		var r apiv1.RulesetStatus
		poll := func(ctx context.Context) (bool, string, error) {
			var err error
			r, err = s.GetRulesetStatus(ctx, s.tenant, client.RulesetStatusOptions{Kind: fleet.ManifestKind(*kind)}, s.record)
			return err == nil && (isLive(r) || isBlocked(r)), receiptText(r), err
		}
		var err error
		if *waitFlag {
			err = a.wait(cmd.Context(), *timeout, "not live on every node", poll)
		} else {
			_, _, err = poll(cmd.Context())
		}
		if err != nil {
			return err
		}
		if err := printResult(s, r, a.showReceipt); err != nil {
			return err
		}
		if isBlocked(r) {
			return exitCode(fleet.ExitRolledBack)
		}
		if !isLive(r) {
			return exitCode(fleet.ExitFailure)
		}
		return nil
	})
	return cmd
}

// isLive reports whether there is at least one node and all nodes run the change.
func isLive(r apiv1.RulesetStatus) bool { return r.Nodes > 0 && r.Live == r.Nodes }

// isBlocked reports whether the change was stopped or the tenant is quarantined.
func isBlocked(r apiv1.RulesetStatus) bool {
	return r.Change != nil && (r.Change.State == fleet.RolloutStopped || r.Change.Quarantine != nil)
}

// receiptText summarizes the deployment status of a change in one line.
func receiptText(r apiv1.RulesetStatus) string {
	line := fmt.Sprintf("generation %d live on %d/%d nodes", r.Version.Generation, r.Live, r.Nodes)
	if r.Live > 0 {
		line += fmt.Sprintf(", p50 %.1f s, p99 %.1f s", r.P50, r.P99)
	}
	if r.Change != nil {
		line += "; the change " + r.Change.String()
	}
	return line
}

func (a *app) showReceipt(r apiv1.RulesetStatus) error {
	if err := a.printLine("%s", receiptText(r)); err != nil || len(r.Waiting) == 0 {
		return err
	}
	t := newTable(a.Out, "WAITING", "STATE", "REASON")
	for _, w := range r.Waiting {
		t.row(w.Node, w.State, w.Reason)
	}
	return t.flush()
}

func (a *app) rulesetHistory() *cobra.Command {
	return &cobra.Command{
		Use: "history", Short: "List versions of the tenant's rules, newest first", Args: exactArgs(),
		Example: "  fleetctl ruleset history",
		Long: "List changes to the tenant's rules, newest first. A version identifies the rules after that change and\n" +
			"is accepted by 'ruleset diff', 'snapshot' and 'restore'.",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			header := []string{"VERSION", "AGE", "ACTOR", "ADDED", "CHANGED", "DELETED", "REASON"}
			items, err := s.ListRulesetVersions(cmd.Context(), s.tenant, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, header, func(v apiv1.RulesetVersion) []any {
				return []any{
					v.Version, a.age(v.Time), v.Actor, summarizeRuleIDs(v.Added), summarizeRuleIDs(v.Changed),
					summarizeRuleIDs(v.Deleted), v.Reason,
				}
			})
		}),
	}
}

// summarizeRuleIDs lists up to two rule IDs and otherwise returns their count.
func summarizeRuleIDs(ids []fleet.RuleID) string {
	if len(ids) > 2 {
		return fmt.Sprintf("%d rules", len(ids))
	}
	var names []string
	for _, id := range ids {
		names = append(names, string(id))
	}
	return strings.Join(names, ", ")
}

// rulesAt returns the tenant's rules at a version and records the response.
func (s *session) rulesAt(ctx context.Context, version string) (apiv1.RulesetSnapshot, error) {
	n, err := strconv.ParseUint(version, 10, 64)
	if err != nil {
		return apiv1.RulesetSnapshot{}, fleet.Invalid("version", "invalid version %q: see 'fleetctl ruleset history'",
			version)
	}
	return s.GetRulesetVersion(ctx, s.tenant, n, s.record)
}

func (a *app) rulesetSnapshot() *cobra.Command {
	return &cobra.Command{
		Use: "snapshot VERSION", Short: "Print the tenant's rules at a version", Args: exactArgs("VERSION"),
		ValidArgsFunction: cobra.NoFileCompletions, Example: "  fleetctl ruleset snapshot 1042 > rules.yaml",
		Long: "Print the tenant's rules at a version as YAML for 'fleetctl rule import'. Use 'fleetctl rule " +
			"export'\nfor the current rules.",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			snap, err := s.rulesAt(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			return a.writeRules(rulesFile{Rules: snap.Rules})
		}),
	}
}

func (a *app) rulesetDiff() *cobra.Command {
	return &cobra.Command{
		Use: "diff VERSION VERSION", Short: "Show which rules differ between two versions",
		Args: exactArgs("VERSION", "VERSION"), ValidArgsFunction: cobra.NoFileCompletions,
		Example: "  fleetctl ruleset diff 1042 1077",
		Long: "Show the rules that differ between two versions. Lines from the first start with - and lines from " +
			"the\nsecond with +.",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			before, err := s.rulesAt(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			after, err := s.rulesAt(cmd.Context(), args[1])
			if err != nil {
				return err
			}
			removed, added := subtractRules(before.Rules, after.Rules), subtractRules(after.Rules, before.Rules)
			if a.isJSON() {
				return a.printValue(map[string][]apiv1.RuleEntry{"before": removed, "after": added})
			}
			if len(removed)+len(added) == 0 {
				return a.printLine("no differences")
			}
			if err := a.printRuleDiff("-", removed); err != nil {
				return err
			}
			return a.printRuleDiff("+", added)
		}),
	}
}

// subtractRules returns the rules that have no identical entry in others.
func subtractRules(rules, others []apiv1.RuleEntry) []apiv1.RuleEntry {
	known := map[fleet.RuleID]apiv1.RuleEntry{}
	for _, r := range others {
		known[r.ID] = r
	}
	out := []apiv1.RuleEntry{}
	for _, r := range rules {
		if o, ok := known[r.ID]; !ok || !reflect.DeepEqual(o, r) {
			out = append(out, r)
		}
	}
	return out
}

func (a *app) printRuleDiff(sign string, rules []apiv1.RuleEntry) error {
	for _, r := range rules {
		b, err := yaml.Marshal(r)
		if err != nil {
			return fmt.Errorf("write rule %s as YAML: %w", r.ID, err)
		}
		for line := range strings.Lines(string(b)) {
			if err := a.printLine("%s %s", sign, sanitize(strings.TrimRight(line, "\n"))); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *app) rulesetRestore() *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore VERSION", Short: "Restore the tenant's rules to a version", Args: exactArgs("VERSION"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: "Restore the tenant's rules to a version, deleting rules that were added since. The restore creates a\n" +
			"new version and is deployed through the canary like any other change.",
		Example: "  fleetctl ruleset restore 1042 --dry-run\n  fleetctl ruleset restore 1042 --yes --reason 'rule r7 " +
			"blocks the shop'",
	}
	dry := cmd.Flags().Bool("dry-run", false, "show the changes without applying them")
	yes := yesFlag(cmd)
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		snap, err := s.rulesAt(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		if !*dry {
			if err := a.confirmRules(cmd, *yes, s.tenant); err != nil {
				return err
			}
		}
		in := apiv1.RuleImport{Rules: snap.Rules, Prune: true, DryRun: *dry}
		res, err := s.ImportRules(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showImported)
	})
	return cmd
}

func (a *app) rulesetList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List managed rules releases", Example: "  fleetctl ruleset list", Args: exactArgs(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListManagedReleases(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{
				"VERSION", "DIGEST", "AVAILABLE", "AGE", "GROUPS", "CANARY GROUPS", "WITHDRAWN",
			}, func(r apiv1.ManagedRelease) []any {
				withdrawn := ""
				if r.Withdrawn != nil {
					withdrawn = r.Withdrawn.Reason
				}
				return []any{
					r.Version, r.Digest.Short(), yesNo(r.Available), a.age(r.PublishedAt), joinComma(r.Groups),
					joinComma(r.CanaryGroups), withdrawn,
				}
			})
		}),
	}
}

// rulesetText describes the managed rules release that a group runs.
func rulesetText(g fleet.Group) string {
	if g.Ruleset == nil {
		return fleet.BuiltIn
	}
	text := "runs " + cmp.Or(g.Ruleset.Release, fleet.BuiltIn)
	if t := g.Ruleset.Canary; t != nil {
		return fmt.Sprintf("%s, canary of %s on %d nodes", text, cmp.Or(t.Release, fleet.BuiltIn), len(t.Nodes))
	}
	if g.Ruleset.RollbackReason != "" {
		text += "; the last canary ended: " + g.Ruleset.RollbackReason
	}
	return text
}

func (a *app) rulesetWithdraw() *cobra.Command {
	cmd := &cobra.Command{
		Use: "withdraw VERSION", Short: "Withdraw a managed rules release", Args: exactArgs("VERSION"),
		ValidArgsFunction: firstArg(a.completeRulesets),
		Long: "Withdraw a managed rules release. Groups that run it immediately roll back to their previous release\n" +
			"on all nodes, and no node loads it again. No signatures are required. To also prevent a compromised\n" +
			"control plane from restoring the release, use 'fleetctl release rules withdraw' afterward.",
		Example: "  fleetctl ruleset withdraw 1.4.0 --reason 'blocks uploads, ticket 7' --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if a.flags.reason == "" {
			return usagef(cmd, "--reason is required to withdraw release %s", args[0])
		}
		if err := a.confirm(cmd, *yes, "withdrawing release", args[0]); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		if _, err := s.WithdrawManagedRelease(cmd.Context(), args[0], s.record); err != nil {
			return err
		}
		return s.report("release %s withdrawn", args[0])
	}
	return cmd
}

func (a *app) rulesetCompare() *cobra.Command {
	return &cobra.Command{
		Use: "compare FROM TO", Short: "Compare two managed rules releases", Args: exactArgs("FROM", "TO"),
		ValidArgsFunction: perArg(a.completeRulesets, a.completeRulesets),
		Long: "Show the rules, lists, detectors and exclusions that differ between two releases. FROM and TO " +
			"are\npublished versions or files.",
		Example: "  fleetctl ruleset compare 1.3.0 ruleset-1.4.0.json",
		RunE: func(cmd *cobra.Command, args []string) error {
			var both [2]managed.Content
			for i, source := range args {
				var err error
				if both[i], err = a.rulesetContent(cmd.Context(), source); err != nil {
					return err
				}
			}
			changes := managed.Diff(both[0], both[1])
			if a.isJSON() {
				raw, err := json.Marshal(changes)
				if err != nil {
					return fmt.Errorf("encode changes: %w", err)
				}
				return a.printJSON(raw)
			}
			if len(changes) == 0 {
				return a.printLine("no differences")
			}
			t := newTable(a.Out, "CHANGE", "KIND", "NAME", "NOTE")
			for _, c := range changes {
				t.row(c.Change, c.Kind, c.Name, c.Note)
			}
			return t.flush()
		},
	}
}

// rulesetContent loads managed rules from a file or, if there is no such file, from the published version.
func (a *app) rulesetContent(ctx context.Context, source string) (managed.Content, error) {
	if b, err := os.ReadFile(source); err == nil {
		return managed.Decode(b)
	}
	s, err := a.session()
	if err != nil {
		return managed.Content{}, err
	}
	all, err := s.ListManagedReleases(ctx)
	if err != nil {
		return managed.Content{}, err
	}
	i := slices.IndexFunc(all, func(r apiv1.ManagedRelease) bool { return r.Version == source })
	if i < 0 {
		return managed.Content{}, fleet.NewError(fleet.ErrNotFound, "version",
			"release %s does not exist: see 'fleetctl ruleset list'", source)
	}
	var b bytes.Buffer
	if err := s.DownloadReleaseFile(ctx, all[i].Digest, &b); err != nil {
		return managed.Content{}, err
	}
	if fleet.DigestOf(b.Bytes()) != all[i].Digest {
		return managed.Content{}, fleet.NewError(fleet.ErrCorrupt, "digest",
			"release %s was corrupted in transit: try again", source)
	}
	return managed.Decode(b.Bytes())
}
