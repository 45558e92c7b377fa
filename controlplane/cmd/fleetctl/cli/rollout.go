package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) rolloutCommand() *cobra.Command {
	return commandGroup("rollout", "Deploy binary releases, managed rules and patch plans in waves", "",
		a.rolloutPlan(), a.rolloutStart(), a.rolloutStatus(),
		a.rolloutAction("pause", "Pause a rollout", "node updates in progress will finish, and no new ones start",
			false, false),
		a.rolloutAction("resume", "Resume a paused rollout", "", false, true),
		a.rolloutThrottle(), a.rolloutPromote(),
		a.rolloutAction("abort", "Cancel a rollout without rolling back",
			"no more nodes are updated; to roll back, run: fleetctl rollout rollback", true, false),
		a.rolloutAction("retry", "Retry failed node updates or rollbacks", "", false, true),
		a.rolloutAction("rollback", "Roll updated nodes back to the last stable release",
			"updated nodes are rolling back", true, true),
		a.rolloutHistory(), a.rolloutNodes(), a.rolloutEvents(), a.rolloutWait(), a.rolloutPolicy())
}

// exitChangesPlanned is the exit code of "rollout plan --exit-code" when the plan is not empty.
const exitChangesPlanned = 10

// rolloutRequestFlags registers the flags that select a rollout's group and release kind.
func (a *app) rolloutRequestFlags(cmd *cobra.Command, q *apiv1.RolloutRequest) {
	f := cmd.Flags()
	f.StringVar((*string)(&q.Group), "group", string(fleet.DefaultGroup), "node group")
	f.BoolVar(&q.Emergency, "emergency", false,
		"deploy an urgent fix with fewer, shorter waves, ignoring the customer's update windows")
	f.BoolVar(&q.Ruleset, "ruleset", false,
		"RELEASE is a managed rules release, or 'built-in' for the rules embedded in the node binary")
	completeFlag(cmd, "group", a.completeGroups)
	cmd.ValidArgsFunction = firstArg(func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if q.Ruleset {
			return a.completeRulesets(cmd, args, prefix)
		}
		return a.completeReleases(cmd, args, prefix)
	})
}

func (a *app) rolloutPlan() *cobra.Command {
	var q apiv1.RolloutRequest
	cmd := &cobra.Command{
		Use: "plan RELEASE", Short: "Preview a rollout without starting it", Args: exactArgs("RELEASE"),
		Long: "Show which nodes a rollout would update, and when. RELEASE is a binary release version or the name " +
			"of\na patch plan.",
		Example: "  fleetctl rollout plan 1.4.2 --group eu\n  fleetctl rollout plan 2027-07-openssl",
	}
	a.rolloutRequestFlags(cmd, &q)
	code := cmd.Flags().Bool("exit-code", false, "exit 10 if any node would be updated")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		q.Release = args[0]
		p, err := s.PlanRollout(cmd.Context(), q, s.record)
		if err != nil {
			return err
		}
		if err := printResult(s, p, a.showPlan); err != nil {
			return err
		}
		if *code && len(p.NodeUpdates) > 0 {
			return exitCode(exitChangesPlanned)
		}
		return nil
	})
	return cmd
}

// followOptions holds the flags that control whether a command waits for a rollout to finish.
type followOptions struct{ wait, detach *bool }

func followFlags(cmd *cobra.Command) followOptions {
	f := followOptions{
		wait: cmd.Flags().Bool("wait", false,
			"wait for the rollout to finish (default on a terminal); exit 7 if it is rolled back"),
		detach: cmd.Flags().Bool("detach", false, "return without waiting for the rollout to finish"),
	}
	cmd.MarkFlagsMutuallyExclusive("wait", "detach")
	return f
}

func (f followOptions) enabled(a *app) bool { return *f.wait || isTerminal(a.Out) && !*f.detach }

func (a *app) rolloutStart() *cobra.Command {
	var in apiv1.RolloutStart
	cmd := &cobra.Command{
		Use: "start RELEASE", Short: "Start a rollout to a node group", Args: exactArgs("RELEASE"),
		Long: "Deploy a release to a node group: first to a canary, then wave by wave while the updated nodes perform\n" +
			"as well as the others. A failed gate rolls the updated nodes back.\n\n" +
			"RELEASE can also name an operating system patch plan. Each node is removed from DNS, drained, patched\n" +
			"and returned to service. Patches cannot be rolled back, so the first failure stops the rollout.\n\n" +
			"On a terminal the command shows progress. Ctrl-C detaches without stopping the rollout.",
		Example: "  fleetctl rollout start 1.4.2 --group eu --plan plan-0123456789abcdef --reason 'ticket 7'\n  " +
			"fleetctl rollout start --ruleset 1.4.0 --group eu",
	}
	a.rolloutRequestFlags(cmd, &in.RolloutRequest)
	cmd.Flags().StringVar(&in.Plan, "plan", "", "plan ID from 'rollout plan'; exit 6 if the fleet has changed since")
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false,
		"proceed despite open critical findings; requires --reason")
	cmd.Flags().BoolVar(&in.Supersede, "supersede", false, "cancel the group's current rollout instead of waiting for it")
	f, yes := followFlags(cmd), yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if in.Emergency {
			if err := a.confirm(cmd, *yes, "an emergency rollout to group "+string(in.Group)+" of release",
				args[0]); err != nil {
				return err
			}
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		in.Release = args[0]
		r, err := s.StartRollout(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		return a.showStarted(cmd.Context(), s, r, f)
	}
	return cmd
}

// showStarted prints a new rollout, or follows it to completion if f is enabled.
func (a *app) showStarted(ctx context.Context, s *session, r fleet.NodeRollout, f followOptions) error {
	if f.enabled(a) {
		return a.followRollout(ctx, s, string(r.ID))
	}
	return s.report("rollout %s of %s started; see: fleetctl rollout status %[1]s", r.ID, r.To)
}

// rolloutAction returns a command that applies an operator action to a rollout.
func (a *app) rolloutAction(action, short, detail string, needsConfirm, canFollow bool) *cobra.Command {
	cmd := &cobra.Command{
		Use: action + " [ID]", Short: short, Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		Long:    short + ". ID defaults to the current or most recent rollout,\nexcluding kill switch rollouts.",
		Example: "  fleetctl rollout " + action + " --reason 'ticket 7'",
	}
	yes, f := new(bool), followOptions{wait: new(bool), detach: new(bool)}
	if needsConfirm {
		yes = yesFlag(cmd)
	}
	if canFollow {
		f = followFlags(cmd)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, id, err := a.resolveRollout(cmd.Context(), args)
		if err != nil {
			return err
		}
		if needsConfirm {
			if err := a.confirm(cmd, *yes, action+" of rollout", id); err != nil {
				return err
			}
		}
		return a.sendRolloutAction(cmd.Context(), s, id, apiv1.RolloutAction{Action: action}, detail,
			canFollow && f.enabled(a))
	}
	return cmd
}

func (a *app) sendRolloutAction(
	ctx context.Context, s *session, id string, in apiv1.RolloutAction, detail string, wait bool,
) error {
	r, err := s.ControlRollout(ctx, id, in, s.record)
	if err != nil {
		return err
	}
	if wait {
		return a.followRollout(ctx, s, string(r.ID)) // retrying a kill switch rollout creates a new rollout
	}
	status := "is " + r.Stage()
	if r.State == fleet.NodeRolloutActive {
		status = "is active"
	}
	// Do not suggest "rollout rollback" for a kill switch: without an ID, it would select the last release rollout.
	if r.To.Kind == fleet.ReleaseKillSwitch && r.State == fleet.NodeRolloutCanceled {
		detail = "no more nodes are updated; to revert, run: fleetctl killswitch off, or on"
	}
	if detail != "" {
		detail = ": " + detail
	}
	return s.report("rollout %s %s%s", r.ID, status, detail)
}

func (a *app) rolloutThrottle() *cobra.Command {
	cmd := &cobra.Command{
		Use: "throttle [ID]", Short: "Reduce a rollout's concurrency or extend its bake time", Args: maxArgs("ID"),
		ValidArgsFunction: firstArg(a.completeRollouts),
		Example:           "  fleetctl rollout throttle --max-unavailable 1 --bake 1h --reason 'the sale begins'",
	}
	maxUnavailable := cmd.Flags().Int("max-unavailable", 0, "maximum unavailable nodes per region; cannot be increased")
	bake := cmd.Flags().Duration("bake", 0, "minimum bake time of the current and later waves")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		pace := fleet.Pace{MaxUnavailable: *maxUnavailable, Bake: int(*bake / time.Second)}
		if pace == (fleet.Pace{}) {
			return usagef(cmd, "nothing to change: specify --max-unavailable or --bake")
		}
		s, id, err := a.resolveRollout(cmd.Context(), args)
		if err != nil {
			return err
		}
		return a.sendRolloutAction(cmd.Context(), s, id, apiv1.RolloutAction{Action: "throttle", Pace: pace},
			"throttled", false)
	}
	return cmd
}

func (a *app) rolloutPromote() *cobra.Command {
	cmd := &cobra.Command{
		Use: "promote [ID]", Short: "Advance to the next wave without a gate verdict", Args: maxArgs("ID"),
		ValidArgsFunction: firstArg(a.completeRollouts),
		Long: "Advance to the next wave although the current wave has no gate verdict, for example because it has no\n" +
			"traffic. A failed gate still rolls the release back.",
		Example: "  fleetctl rollout promote --reason 'no traffic at night'\n  fleetctl rollout promote --full --yes",
	}
	wave := cmd.Flags().Int("wave", -1, "advance until this wave starts (default: the next wave)")
	full := cmd.Flags().Bool("full", false, "skip waiting for all remaining verdicts")
	cmd.MarkFlagsMutuallyExclusive("wave", "full")
	f, yes := followFlags(cmd), yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := apiv1.RolloutAction{Action: "promote"}
		if cmd.Flags().Changed("wave") {
			if *wave < 1 {
				return usagef(cmd, "invalid wave %d: use 1 (the wave after the canary) or higher", *wave)
			}
			in.Waves = *wave
		}
		s, id, err := a.resolveRollout(cmd.Context(), args)
		if err != nil {
			return err
		}
		if *full {
			in.Waves = fleet.MaxWaves
		}
		if in.Waves > 1 {
			if err := a.confirm(cmd, *yes, "a promotion past the gates of rollout", id); err != nil {
				return err
			}
		}
		return a.sendRolloutAction(cmd.Context(), s, id, in, "not waiting for a verdict", f.enabled(a))
	}
	return cmd
}

func (a *app) rolloutStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status [ID]", Short: "Show the status of a rollout", Args: maxArgs("ID"),
		ValidArgsFunction: firstArg(a.completeRollouts),
		Long: "Show the status of a rollout. ID defaults to the current or most recent rollout.\nExits 7 if the " +
			"release was rolled back.",
		Example: "  fleetctl rollout status -w",
	}
	watch := cmd.Flags().BoolP("watch", "w", false,
		"watch until the rollout finishes; with -o json, print one object per line")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, id, err := a.resolveRollout(cmd.Context(), args)
		if err != nil {
			return err
		}
		if *watch {
			return a.followRollout(cmd.Context(), s, id)
		}
		return a.showRollout(cmd.Context(), s, id, func(r apiv1.Rollout) error {
			return write(a.Out, []byte(a.renderRollout(r)))
		})
	}
	return cmd
}

// showRollout prints a rollout and returns the exit code for its state.
func (a *app) showRollout(ctx context.Context, s *session, id string, show func(apiv1.Rollout) error) error {
	r, err := s.GetRollout(ctx, id, s.record)
	if err != nil {
		return err
	}
	if err := printResult(s, r, show); err != nil {
		return err
	}
	if isRolloutFailure(r.State) {
		return exitCode(fleet.ExitRolledBack)
	}
	return nil
}

// isRolloutFailure reports whether a rollout in state s has failed or is being rolled back.
func isRolloutFailure(s fleet.NodeRolloutState) bool {
	switch s { //nolint:exhaustive // only the failure states matter
	case fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck,
		fleet.NodeRolloutFailed:
		return true
	}
	return false
}

func (a *app) rolloutWait() *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait [ID]", Short: "Wait for a rollout to reach a state", Args: maxArgs("ID"),
		ValidArgsFunction: firstArg(a.completeRollouts),
		Long: "Wait until a rollout reaches a state or finishes in another. Exits 7 if the release was rolled " +
			"back\nand 5 on timeout.",
		Example: "  fleetctl rollout wait --for succeeded --timeout 2h",
	}
	state := cmd.Flags().String("for", string(fleet.NodeRolloutSucceeded), "state to wait for")
	timeout := cmd.Flags().Duration("timeout", time.Hour, "maximum time to wait")
	completeFlag(cmd, "for", completeWords(fleet.NodeRolloutSucceeded, fleet.NodeRolloutActive, fleet.NodeRolloutPaused,
		fleet.NodeRolloutFrozen, fleet.NodeRolloutRolledBack, fleet.NodeRolloutCanceled))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, id, err := a.resolveRollout(cmd.Context(), args)
		if err != nil {
			return err
		}
		var r apiv1.Rollout
		err = a.wait(cmd.Context(), *timeout, "rollout "+id+" is not "+*state,
			func(ctx context.Context) (bool, string, error) {
				var err error
				r, err = s.GetRollout(ctx, id, s.record)
				return err == nil && (string(r.State) == *state || r.State.IsTerminal()), a.headline(r), err
			})
		if err != nil {
			return err
		}
		if err := s.report("%s", a.headline(r)); err != nil {
			return err
		}
		switch {
		case string(r.State) == *state:
			return nil
		case isRolloutFailure(r.State):
			return exitCode(fleet.ExitRolledBack)
		}
		return exitCode(fleet.ExitFailure)
	}
	return cmd
}

// completeRulesets completes managed rules release versions.
func (a *app) completeRulesets(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.ManagedRelease, error) {
			return s.ListManagedReleases(ctx, limit)
		}, func(v apiv1.ManagedRelease) string { return v.Version })
}

func (a *app) completeRollouts(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.NodeRollout, error) {
			return s.ListRollouts(ctx, limit)
		}, func(v fleet.NodeRollout) string { return string(v.ID) })
}
