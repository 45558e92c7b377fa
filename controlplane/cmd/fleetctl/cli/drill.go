package cli

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const drillLong = "A drill rehearses a disaster on the running fleet and measures recovery. RTO is the longest gap between\n" +
	"acknowledged writes after the failure, or the duration of the restore. RPO is the acknowledged data " +
	"lost.\n\n" +
	"  leader-loss   Kill the leader with SIGKILL. Members need 'drills: true' and a service manager that\n" +
	"                restarts them.\n" +
	"  region-loss   Kill all members in --region, or those in --members, at the same time.\n" +
	"  restore       Restore the newest backup into a temporary single-member cluster on the leader, compare\n" +
	"                the state hash, test a write and discard it. The live cluster is not modified.\n\n" +
	"A drill that would lose quorum is rejected unless --lose-majority is set. In that case writes fail\n" +
	"until the killed members restart, and RTO measures that time.\n\n" +
	"Results are recorded (see 'fleetctl drill list'). Exits 1 if the drill fails."

func (a *app) drillCommand() *cobra.Command {
	return commandGroup("drill", "Run disaster recovery drills and measure RTO and RPO", drillLong, a.drillRun(), a.drillList())
}

func (a *app) drillRun() *cobra.Command {
	cmd := &cobra.Command{
		Use: "run KIND", Short: "Run a drill: leader-loss, region-loss or restore", Long: drillLong, Args: exactArgs("KIND"),
		Example:           "  fleetctl drill run restore\n  fleetctl drill run leader-loss\n  fleetctl drill run region-loss --region eu-west\n  fleetctl drill run region-loss --members m2,m3",
		ValidArgsFunction: firstArg(completeWords(fleet.DrillKinds...)),
	}
	var t drillTarget
	cmd.Flags().StringVar((*string)(&t.region), "region", "", "region whose members are killed")
	cmd.Flags().StringSliceVar(&t.named, "members", nil, "members to kill, as an alternative to --region")
	cmd.Flags().BoolVar(&t.allowQuorumLoss, "lose-majority", false, "allow the drill to lose quorum")
	completeFlag(cmd, "region", a.completeRegions)
	completeFlag(cmd, "members", a.completeMembers)
	timeout := cmd.Flags().Duration("timeout", 2*time.Minute, "maximum time for the recovery or restore, at most 10m")
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		kind := fleet.DrillKind(args[0])
		switch {
		case !slices.Contains(fleet.DrillKinds, kind):
			return usagef(cmd, "unknown drill %q: use one of %s", args[0], joinComma(fleet.DrillKinds))
		case t.region != "" && len(t.named) > 0:
			return usagef(cmd, "--region and --members are mutually exclusive")
		case (kind == fleet.DrillRegionLoss) != (t.region != "" || len(t.named) > 0):
			return usagef(cmd, "region-loss requires --region or --members; other drills accept neither")
		case t.allowQuorumLoss && kind == fleet.DrillRestore:
			return usagef(cmd, "--lose-majority does not apply to a restore drill")
		case *timeout <= 0 || *timeout > maxDrillDuration:
			return usagef(cmd, "invalid --timeout %s: use 1s to %s", *timeout, maxDrillDuration)
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		var d fleet.Drill
		if kind == fleet.DrillRestore {
			d, err = restoreDrill(ctx, s, *timeout)
		} else {
			d, err = a.runLossDrill(ctx, cmd, s, kind, t, *yes)
		}
		if err != nil {
			return err
		}
		if err := a.showDrill(d); err != nil {
			return err
		}
		if d.State != fleet.DrillPassed {
			return exitCode(fleet.ExitFailure)
		}
		return nil
	}
	return cmd
}

// maxDrillDuration is how long members accept crash requests for a drill.
const maxDrillDuration = 10 * time.Minute

func (a *app) showDrill(d fleet.Drill) error {
	if a.isJSON() {
		return a.printValue(d)
	}
	t := newTable(a.Out)
	t.row("drill", d.ID)
	t.row("kind", d.Kind)
	t.row("target", d.Target)
	t.row("result", d.State)
	t.row("RTO", time.Duration(d.RTO)*time.Millisecond)
	t.row("RPO", time.Duration(d.RPO)*time.Millisecond)
	if d.Kind != fleet.DrillRestore {
		t.row("acknowledged writes", d.Acknowledged)
		t.row("lost writes", d.Lost)
	}
	t.row("detail", d.Detail)
	return t.flush()
}

// restoreDrill starts a restore drill on the leader and waits for its result.
func restoreDrill(ctx context.Context, s *session, timeout time.Duration) (fleet.Drill, error) {
	d, err := client.Post[fleet.Drill](ctx, s.Client, apiPath("drills"), client.DrillCreate{Kind: fleet.DrillRestore})
	for err == nil && d.State == fleet.DrillRunning {
		if !sleep(ctx, 250*time.Millisecond) {
			return d, fleet.NewError(fleet.ErrTimeout, "timeout", "drill %s did not finish within %s and is still running on the leader: see 'fleetctl drill list'", d.ID, timeout)
		}
		var now fleet.Drill
		if now, err = client.Get[fleet.Drill](ctx, s.Client, apiPath("drills", d.ID), nil); errors.Is(err, fleet.ErrUnavailable) || ctx.Err() != nil {
			now, err = d, nil // keep polling: the next leader reports the outcome
		}
		d = now
	}
	return d, err
}

// sleep waits for d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}

func (a *app) drillList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List drill results, oldest first", Example: "  fleetctl drill list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("drills")}, []string{"DRILL", "KIND", "TARGET", "RESULT", "RTO", "RPO", "WRITES", "LOST", "STARTED"}, func(d fleet.Drill) []any {
				return []any{d.ID, d.Kind, d.Target, d.State, time.Duration(d.RTO) * time.Millisecond, time.Duration(d.RPO) * time.Millisecond, d.Acknowledged, d.Lost, a.age(d.CreatedAt)}
			})
		},
	}
}
