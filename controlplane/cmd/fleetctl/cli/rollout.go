package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) rolloutCommand() *cobra.Command {
	return commandGroup("rollout", "Take a release of the edge hosts' programs, managed rules or a patch plan to the nodes, wave by wave", "",
		a.rolloutPlan(), a.rolloutStart(), a.rolloutStatus(),
		a.rolloutAct("pause", "Hold a rollout where it is", "nodes that switch finish, and no others begin", false, false),
		a.rolloutAct("resume", "Go on after a pause", "", false, true),
		a.rolloutSlow(), a.rolloutPromote(),
		a.rolloutAct("abort", "End a rollout where it is; nodes keep what they run", "no further node takes the release; to go back: fleetctl rollout rollback", true, false),
		a.rolloutAct("retry", "Have nodes try again that did not keep the release, or did not go back", "", false, true),
		a.rolloutAct("undo", "Take the nodes that took the release back to the last good one", "the nodes that took the release go back", true, true),
		a.rolloutHistory(), a.rolloutNodes(), a.rolloutEvents(), a.rolloutWait(), a.rolloutPolicy())
}

// changesPlanned is the exit code of a plan that has something to do, where that is asked for.
const changesPlanned = 10

// requestFlags are those that say what a rollout is of.
func (a *app) requestFlags(cmd *cobra.Command, q *client.RolloutRequest) {
	f := cmd.Flags()
	f.StringVar((*string)(&q.Group), "group", string(fleet.DefaultGroup), "node group")
	f.BoolVar(&q.Emergency, "emergency", false, "for a hole that must be closed now: fewer and shorter waves, and the client's windows are not waited for")
	f.BoolVar(&q.Ruleset, "ruleset", false, "RELEASE is one of the managed rules, or built-in for those of the nodes' program")
	completeFlag(cmd, "group", a.completeGroups)
	cmd.ValidArgsFunction = firstArg(func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if q.Ruleset {
			return a.completeRulesets(cmd, args, prefix)
		}
		return a.completeReleases(cmd, args, prefix)
	})
}

func (a *app) rolloutPlan() *cobra.Command {
	var q client.RolloutRequest
	cmd := &cobra.Command{
		Use: "plan RELEASE", Short: "Show which nodes would get a release, and when; nothing changes", Args: exactArgs("RELEASE"),
		Long:    "Show which nodes would get a release, and when; nothing changes. RELEASE is a version of the edge hosts' programs, or the name of a patch plan.",
		Example: "  fleetctl rollout plan 1.4.2 --group eu\n  fleetctl rollout plan 2027-07-openssl",
	}
	a.requestFlags(cmd, &q)
	code := cmd.Flags().Bool("exit-code", false, "exit 10 if there are nodes to change")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		q.Release = args[0]
		raw, err := s.Raw(cmd.Context(), http.MethodPost, apiPath("rollouts", "plan"), nil, q)
		if err != nil {
			return err
		}
		var p client.RolloutPlan
		if err := decode(raw, &p); err != nil {
			return err
		}
		if err := answer(a, raw, a.showPlan); err != nil {
			return err
		}
		if *code && len(p.Updates) > 0 {
			return exitCode(changesPlanned)
		}
		return nil
	}
	return cmd
}

// follow adds what says whether a command waits for the end of a rollout.
type follow struct{ wait, detach *bool }

func followFlags(cmd *cobra.Command) follow {
	f := follow{
		wait:   cmd.Flags().Bool("wait", false, "wait for the end, without a terminal too; exit 7 if the release was taken back"),
		detach: cmd.Flags().Bool("detach", false, "do not wait for the end, on a terminal neither"),
	}
	cmd.MarkFlagsMutuallyExclusive("wait", "detach")
	return f
}

func (f follow) on(a *app) bool { return *f.wait || isTerminal(a.Out) && !*f.detach }

func (a *app) rolloutStart() *cobra.Command {
	var in client.RolloutStart
	cmd := &cobra.Command{
		Use: "start RELEASE", Short: "Take a release to the nodes of a group", Args: exactArgs("RELEASE"),
		Long: `Take a release to the nodes of a group: first to one, and wave by wave to the others, as long as they do as well as those that do
not have it yet. If they do not, those that took it go back. On a terminal it shows how the rollout goes; Ctrl-C ends that, and not the rollout.

RELEASE may be the name of a patch plan for the hosts' operating system. A host leaves DNS, drains, is patched, and comes back. There is no way back from
packages: the first host that fails ends the rollout.`,
		Example: "  fleetctl rollout start 1.4.2 --group eu --plan plan-0123456789abcdef --reason 'ticket 7'\n  fleetctl rollout start --ruleset 1.4.0 --group eu",
	}
	a.requestFlags(cmd, &in.RolloutRequest)
	cmd.Flags().StringVar(&in.Plan, "plan", "", "id that 'rollout plan' said; exit 6 if the fleet changed since")
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false, "although critical findings of the release are open; needs a --reason")
	cmd.Flags().BoolVar(&in.Supersede, "supersede", false, "end the group's rollout that goes on; else this one waits for it")
	f, yes := followFlags(cmd), yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if in.Emergency {
			if err := a.confirm(cmd, *yes, "an emergency rollout to group "+string(in.Group)+" of release", args[0]); err != nil {
				return err
			}
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		in.Release = args[0]
		raw, err := s.Raw(cmd.Context(), http.MethodPost, apiPath("rollouts"), nil, in)
		if err != nil {
			return err
		}
		return a.started(cmd.Context(), s, raw, f)
	}
	return cmd
}

// started shows a rollout that has begun, until its end if that is waited for.
func (a *app) started(ctx context.Context, s *session, raw []byte, f follow) error {
	var r fleet.NodeRollout
	if err := decode(raw, &r); err != nil {
		return err
	}
	if f.on(a) {
		return a.followRollout(ctx, s, string(r.ID))
	}
	return answer(a, raw, func(r fleet.NodeRollout) error {
		return a.say("rollout %s of %s has begun; see: fleetctl rollout status %[1]s", r.ID, r.To)
	})
}

// rolloutAct is a command that has a rollout do something.
func (a *app) rolloutAct(act, short, then string, asks, goesOn bool) *cobra.Command {
	cmd := &cobra.Command{
		Use: act + " [ID]", Short: short, Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts), Long: short + ". Without an id it is the rollout that goes on, or was last; those of kill switches need theirs.",
		Example: "  fleetctl rollout " + act + " --reason 'ticket 7'",
	}
	yes, f := new(bool), follow{wait: new(bool), detach: new(bool)}
	if asks {
		yes = yesFlag(cmd)
	}
	if goesOn {
		f = followFlags(cmd)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, id, err := a.rolloutOf(cmd.Context(), args)
		if err != nil {
			return err
		}
		if asks {
			if err := a.confirm(cmd, *yes, act+" of rollout", id); err != nil {
				return err
			}
		}
		return a.act(cmd.Context(), s, id, client.RolloutAction{Action: act}, then, goesOn && f.on(a))
	}
	return cmd
}

func (a *app) act(ctx context.Context, s *session, id string, in client.RolloutAction, then string, wait bool) error {
	raw, err := s.Raw(ctx, http.MethodPost, apiPath("rollouts", id, "acts"), nil, in)
	if err != nil {
		return err
	}
	if wait {
		var r fleet.NodeRollout // kill switches are tried again by another
		if err := json.Unmarshal(raw, &r); err != nil {
			return fmt.Errorf("read the answer: %w", err)
		}
		return a.followRollout(ctx, s, string(r.ID))
	}
	return answer(a, raw, func(r fleet.NodeRollout) error {
		is := "is " + r.Stage()
		if r.State == fleet.NodeRolloutActive {
			is = "goes on"
		}
		if r.To.Kind == fleet.ReleaseKillSwitch && r.State == fleet.NodeRolloutCancelled { // a bare 'undo' would mean the last release
			then = "no further node takes it; to go back: fleetctl killswitch off, or on"
		}
		if then != "" {
			then = ": " + then
		}
		return a.say("rollout %s %s%s", r.ID, is, then)
	})
}

func (a *app) rolloutSlow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "slow [ID]", Short: "Have a rollout go on with fewer nodes at one time, or longer bakes", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		Example: "  fleetctl rollout throttle --max-unavailable 1 --bake 1h --reason 'the sale begins'",
	}
	most := cmd.Flags().Int("max-unavailable", 0, "how many nodes of a region may be out of service; no more than before")
	bake := cmd.Flags().Duration("bake", 0, "for how long each wave is watched at least, from the one that goes on")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		pace := fleet.Pace{MaxUnavailable: *most, Bake: int(*bake / time.Second)}
		if pace == (fleet.Pace{}) {
			return usagef(cmd, "nothing to change: give --max-unavailable or --bake")
		}
		s, id, err := a.rolloutOf(cmd.Context(), args)
		if err != nil {
			return err
		}
		return a.act(cmd.Context(), s, id, client.RolloutAction{Action: "throttle", Pace: pace}, "at the slower pace", false)
	}
	return cmd
}

func (a *app) rolloutPromote() *cobra.Command {
	cmd := &cobra.Command{
		Use: "promote [ID]", Short: "Go on to the next wave without a verdict", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		Long:    "Go on to the next wave although the one that is watched has no verdict yet, because it has no traffic, say. A release that shows to be bad is taken back all the same.",
		Example: "  fleetctl rollout promote --reason 'no traffic at night'\n  fleetctl rollout promote --full --yes",
	}
	wave := cmd.Flags().Int("wave", -1, "go on until this wave begins; default the next")
	full := cmd.Flags().Bool("full", false, "wait for no verdict any more")
	cmd.MarkFlagsMutuallyExclusive("wave", "full")
	f, yes := followFlags(cmd), yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := client.RolloutAction{Action: "promote"}
		if cmd.Flags().Changed("wave") {
			if *wave < 1 {
				return usagef(cmd, "wave %d: give 1, which follows the canary, or more", *wave)
			}
			in.Waves = *wave
		}
		s, id, err := a.rolloutOf(cmd.Context(), args)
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
		return a.act(cmd.Context(), s, id, in, "no verdict is waited for", f.on(a))
	}
	return cmd
}

func (a *app) rolloutStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status [ID]", Short: "Show how a rollout goes", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		Long:    "Show how a rollout goes: without an id the one that goes on, or was last. Exit 7 if the release was taken back.",
		Example: "  fleetctl rollout status -w",
	}
	watch := cmd.Flags().BoolP("watch", "w", false, "go on showing it until it ends; with -o json one object a line")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, id, err := a.rolloutOf(cmd.Context(), args)
		if err != nil {
			return err
		}
		if *watch {
			return a.followRollout(cmd.Context(), s, id)
		}
		return a.showRollout(cmd.Context(), s, id, func(r client.Rollout) error { return write(a.Out, []byte(a.tree(r))) })
	}
	return cmd
}

// showRollout shows one, and ends with the exit code that its state has.
func (a *app) showRollout(ctx context.Context, s *session, id string, show func(client.Rollout) error) error {
	raw, err := s.Raw(ctx, http.MethodGet, apiPath("rollouts", id), nil, nil)
	if err != nil {
		return err
	}
	var r client.Rollout
	if err := decode(raw, &r); err != nil {
		return err
	}
	if err := answer(a, raw, show); err != nil {
		return err
	}
	if takenBack(r.State) {
		return exitCode(fleet.ExitRolledBack)
	}
	return nil
}

// takenBack reports whether a release was bad.
func takenBack(s fleet.NodeRolloutState) bool {
	switch s { //nolint:exhaustive // the others are not
	case fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck, fleet.NodeRolloutFailed:
		return true
	}
	return false
}

func (a *app) rolloutWait() *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait [ID]", Short: "Wait until a rollout is in a state", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		Long:    "Wait until a rollout is in a state, or has ended in another. Exit 7 if the release was taken back, 5 when the time is over.",
		Example: "  fleetctl rollout wait --for succeeded --timeout 2h",
	}
	state := cmd.Flags().String("for", string(fleet.NodeRolloutSucceeded), "the state")
	timeout := cmd.Flags().Duration("timeout", time.Hour, "how long to wait")
	completeFlag(cmd, "for", completeWords(fleet.NodeRolloutSucceeded, fleet.NodeRolloutActive, fleet.NodeRolloutPaused, fleet.NodeRolloutFrozen, fleet.NodeRolloutRolledBack, fleet.NodeRolloutCancelled))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, id, err := a.rolloutOf(cmd.Context(), args)
		if err != nil {
			return err
		}
		var raw []byte
		var r client.Rollout
		err = a.wait(cmd.Context(), *timeout, "rollout "+id+" is not "+*state, func(ctx context.Context) (bool, string, error) {
			r = client.Rollout{}
			err := s.read(ctx, apiPath("rollouts", id), nil, &raw, &r)
			return err == nil && (string(r.State) == *state || r.State.IsTerminal()), a.headline(r), err
		})
		if err != nil {
			return err
		}
		if err := answer(a, raw, func(r client.Rollout) error { return a.say("%s", a.headline(r)) }); err != nil {
			return err
		}
		switch {
		case string(r.State) == *state:
			return nil
		case takenBack(r.State):
			return exitCode(fleet.ExitRolledBack)
		}
		return exitCode(fleet.ExitFailure)
	}
	return cmd
}
