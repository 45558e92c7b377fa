package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const drillLong = "A drill rehearses a disaster on the running fleet and measures recovery. RTO is the longest gap between\n" +
	"acknowledged writes after the failure, or the duration of the restore. RPO is the acknowledged data lost.\n\n" +
	"  leader-loss   Kill the leader with SIGKILL. Members need 'drills: true' and a service manager that\n" +
	"                restarts them.\n" +
	"  region-loss   Kill all members in --region, or those in --members, at the same time.\n" +
	"  restore       Restore the newest backup into a temporary single-member cluster on the leader, compare\n" +
	"                the state hash, test a write and discard it. The live cluster is not modified.\n\n" +
	"A drill that would lose quorum is rejected unless --lose-majority is set. In that case writes fail\n" +
	"until the killed members restart, and RTO measures that time.\n\n" +
	"Results are recorded (see 'fleetctl drill list'). Exits 1 if the drill fails."

func (a *app) drillCommand() *cobra.Command {
	return commandGroup("drill", "Run disaster recovery drills and measure RTO and RPO", drillLong,
		a.drillRun(), a.drillList())
}

func (a *app) drillRun() *cobra.Command {
	cmd := &cobra.Command{
		Use: "run KIND", Short: "Run a drill: leader-loss, region-loss or restore", Long: drillLong, Args: exactArgs("KIND"),
		Example: "  fleetctl drill run restore\n  fleetctl drill run leader-loss\n  fleetctl drill run " +
			"region-loss --region eu-west\n  fleetctl drill run region-loss --members m2,m3",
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
	d, err := s.StartDrill(ctx, apiv1.DrillCreate{Kind: fleet.DrillRestore})
	for err == nil && d.State == fleet.DrillRunning {
		if !retry.Sleep(ctx, 250*time.Millisecond) {
			return d, fleet.NewError(fleet.ErrTimeout, "timeout",
				"drill %s did not finish within %s and is still running on the leader: see 'fleetctl drill list'", d.ID,
				timeout)
		}
		var now fleet.Drill
		if now, err = s.GetDrill(ctx, d.ID); errors.Is(err, fleet.ErrUnavailable) || ctx.Err() != nil {
			now, err = d, nil // keep polling: the next leader reports the outcome
		}
		d = now
	}
	return d, err
}

func (a *app) drillList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List drill results, oldest first", Example: "  fleetctl drill list", Args: exactArgs(),
		Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListDrills(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{
				"DRILL", "KIND", "TARGET", "RESULT", "RTO", "RPO", "WRITES", "LOST", "STARTED",
			}, func(d fleet.Drill) []any {
				return []any{
					d.ID, d.Kind, d.Target, d.State, time.Duration(d.RTO) * time.Millisecond,
					time.Duration(d.RPO) * time.Millisecond, d.Acknowledged, d.Lost, a.age(d.CreatedAt),
				}
			})
		}),
	}
}

const (
	// warmUpWrites and settleWrites are the numbers of acknowledged writes before and after the failure.
	warmUpWrites = 20
	settleWrites = 50
	// markerTimeout limits each request so that a dying member cannot stall the measurement.
	markerTimeout = time.Second
	// markerRetryDelay is the delay between attempts.
	markerRetryDelay = 10 * time.Millisecond
)

// drillTarget selects the members to kill, by region or by ID, and whether losing quorum is allowed.
type drillTarget struct {
	region          fleet.RegionName
	named           []string
	allowQuorumLoss bool
}

// lossPlan holds the IDs of the members that a drill kills, and a direct client for each of them and for every voter.
type lossPlan struct {
	ids     []string
	clients map[fleet.MemberID]*client.Client
	options client.Options
	addrs   []string // surviving voters, or all voters if quorum is lost
	// losesQuorum reports that the drill deliberately loses quorum.
	losesQuorum bool
}

// victims returns the IDs of the members to kill. Members that have not joined yet are excluded.
func (t drillTarget) victims(c apiv1.ClusterStatus, kind fleet.DrillKind) ([]string, error) {
	if kind == fleet.DrillLeaderLoss {
		if c.Leader == "" {
			return nil, fleet.NewError(fleet.ErrUnavailable, "leader",
				"the cluster has no leader: see 'fleetctl cluster status'")
		}
		return []string{string(c.Leader)}, nil
	}
	var joined, regions []string
	named := t.named
	for _, m := range c.Members {
		if m.Suffrage != "voter" && m.Suffrage != "nonvoter" {
			continue
		}
		joined, regions = append(joined, string(m.ID)), append(regions, cmp.Or(string(m.Region), "none"))
		if t.region != "" && m.Region == t.region {
			named = append(named, string(m.ID))
		}
	}
	slices.Sort(regions)
	if len(named) == 0 {
		return nil, fleet.NewError(fleet.ErrNotFound, "region",
			"no member runs in region %s (member regions: %s); check 'region' in the member configuration", t.region,
			joinComma(slices.Compact(regions)))
	}
	named = slices.Sorted(slices.Values(named))
	for i, id := range named {
		if !slices.Contains(joined, id) || i > 0 && named[i-1] == id {
			return nil, fleet.NewError(fleet.ErrNotFound, "members",
				"%s must be distinct members of this cluster: see 'fleetctl cluster status'", joinComma(named))
		}
	}
	return named, nil
}

// planLoss selects the members to kill. It fails if the reachable survivors would lack quorum, unless t allows that.
func (a *app) planLoss(ctx context.Context, c apiv1.ClusterStatus, kind fleet.DrillKind, t drillTarget) (*lossPlan, error) {
	ids, err := t.victims(c, kind)
	if err != nil {
		return nil, err
	}
	o, _, err := a.clientOptions()
	if err != nil {
		return nil, err
	}
	o.Timeout, o.Key = markerTimeout, "" // each write gets a fresh idempotency key
	l := &lossPlan{ids: ids, clients: map[fleet.MemberID]*client.Client{}, options: o}
	voters, remain := 0, 0
	var unreachable, all []string
	for _, m := range c.Members {
		isVictim := slices.Contains(ids, string(m.ID))
		if m.Suffrage != "voter" && !isVictim {
			continue
		}
		o.Addrs, o.Timeout = []string{m.API}, 5*time.Second
		if l.clients[m.ID], err = client.New(o); err != nil {
			return nil, err
		}
		if m.Suffrage != "voter" {
			continue
		}
		voters++
		all = append(all, m.API)
		if isVictim {
			continue
		}
		if _, err := l.clients[m.ID].GetCluster(ctx, client.ClusterOptions{}); err != nil {
			unreachable = append(unreachable, string(m.ID))
			continue
		}
		remain++
		l.addrs = append(l.addrs, m.API)
	}
	switch lost := 2*remain <= voters; {
	case lost && t.allowQuorumLoss:
		l.losesQuorum, l.addrs = true, all
	case lost && len(unreachable) > 0:
		return nil, fleet.NewError(fleet.ErrConflict, "members",
			"killing %s while %s is unreachable would lose quorum (%d of %d voters left); restore the unreachable members first",
			joinComma(ids), joinComma(unreachable), remain, voters)
	case lost:
		return nil, fleet.NewError(fleet.ErrConflict, "members",
			"killing %s would lose quorum (%d of %d voters left); use --lose-majority to proceed",
			joinComma(ids), remain, voters)
	}
	return l, nil
}

// runLossDrill kills members while writing markers, and continues until writes are acknowledged again.
func (a *app) runLossDrill(
	ctx context.Context, cmd *cobra.Command, s *session, kind fleet.DrillKind, t drillTarget, yes bool,
) (fleet.Drill, error) {
	c, err := s.GetCluster(ctx, client.ClusterOptions{})
	if err != nil {
		return fleet.Drill{}, err
	}
	l, err := a.planLoss(ctx, c, kind, t)
	if err != nil {
		return fleet.Drill{}, err
	}
	action := "killing " + joinComma(l.ids) + " in cluster"
	if l.losesQuorum {
		action = "killing " + joinComma(l.ids) + " (writes fail until they restart) in cluster"
	}
	if err := a.confirm(cmd, yes, action, string(c.ID)); err != nil {
		return fleet.Drill{}, err
	}
	w := &markerWriter{lossPlan: l, now: time.Now}
	l.options.Addrs = l.addrs
	if w.survivors, err = client.New(l.options); err != nil {
		return fleet.Drill{}, err
	}
	if w.drill, err = s.StartDrill(ctx, apiv1.DrillCreate{
		Kind: kind, Target: strings.Join(l.ids, ","), LoseMajority: l.losesQuorum,
	}); err != nil {
		return fleet.Drill{}, err
	}
	if err := w.run(ctx); err != nil {
		return w.drill, errors.Join(err, w.recordAborted(ctx, err))
	}
	return w.finish(ctx)
}

// markerWriter writes consecutive numbers to the drill record. Each write is conditional on the previous revision, so
// the loss of an acknowledged write is detected by the next write.
type markerWriter struct {
	*lossPlan
	survivors   *client.Client
	drill       fleet.Drill
	acked, lost int
	// last is the time of the latest acknowledged write. gap is the longest interval between two acknowledged writes
	// since the failure.
	last time.Time
	gap  time.Duration
	now  func() time.Time
}

func (w *markerWriter) run(ctx context.Context) error {
	for _, id := range w.ids { // dry run first, so that a rejection by one member prevents killing any
		if err := w.crash(ctx, id, true); err != nil {
			return err
		}
	}
	for w.acked < warmUpWrites {
		if err := w.write(ctx); err != nil {
			return err
		}
	}
	w.gap = 0
	killed := make(chan error, len(w.ids)) // buffered so that the senders never block
	for _, id := range w.ids {
		go func() { killed <- w.crash(ctx, id, false) }()
	}
	dying, target := len(w.ids), 0
	for dying > 0 || w.acked < target {
		select {
		case err := <-killed:
			if err != nil {
				return err
			}
			dying, target = dying-1, w.acked+settleWrites
		default:
		}
		if err := w.write(ctx); err != nil {
			return err
		}
	}
	return nil
}

// crash kills a member or, with check, only verifies that it would accept the request. A member that dies before it
// responds counts as killed.
func (w *markerWriter) crash(ctx context.Context, id string, check bool) error {
	err := w.clients[fleet.MemberID(id)].CrashMember(ctx, fleet.MemberID(id),
		apiv1.MemberCrash{Drill: w.drill.ID, Check: check})
	if !check && errors.Is(err, fleet.ErrOutcomeUnknown) {
		return nil
	}
	return err
}

// write retries until one marker is acknowledged.
func (w *markerWriter) write(ctx context.Context) error {
	next := w.drill
	next.Marker++
	for ctx.Err() == nil {
		got, err := w.survivors.UpdateDrill(ctx, next.ID, apiv1.DrillUpdate{Drill: next}, client.IfMatch(next))
		if err == nil {
			w.recordAck(got)
			return nil
		}
		if errors.Is(err, fleet.ErrDenied) || errors.Is(err, fleet.ErrUnauthenticated) || errors.Is(err, fleet.ErrInvalid) {
			return err
		}
		// The outcome is unknown, so read the record back.
		now, err := w.survivors.GetDrill(ctx, next.ID)
		switch {
		case errors.Is(err, fleet.ErrNotFound): // the record is gone, and with it every acknowledged write
			w.lost += int(w.drill.Marker) + 1
			return fleet.NewError(fleet.ErrCorrupt, "drill",
				"drill %s was acknowledged but no longer exists: %d writes were lost", next.ID, w.lost)
		case err != nil:
			retry.Sleep(ctx, markerRetryDelay)
			continue
		case now.Marker == next.Marker:
			w.recordAck(now)
			return nil
		case now.Marker < w.drill.Marker: // acknowledged writes were lost
			w.lost += int(w.drill.Marker - now.Marker)
		}
		w.drill, next = now, now
		next.Marker++
	}
	return fleet.NewError(fleet.ErrTimeout, "timeout",
		"no write was acknowledged for %s: the cluster did not recover in time; see 'fleetctl cluster status'",
		w.now().Sub(w.last).Round(time.Millisecond))
}

func (w *markerWriter) recordAck(d fleet.Drill) {
	at := w.now()
	if !w.last.IsZero() {
		w.gap = max(w.gap, at.Sub(w.last))
	}
	w.drill, w.last = d, at
	w.acked++
}

// finish waits until the killed members have restarted or ctx is done, then records the result.
func (w *markerWriter) finish(ctx context.Context) (fleet.Drill, error) {
	d := w.drill
	d.State, d.RTO, d.Acknowledged, d.Lost = fleet.DrillPassed, w.gap.Milliseconds(), w.acked, w.lost
	if w.lost > 0 {
		d.State, d.RPO = fleet.DrillFailed, d.RTO
	}
	back := 0
	for _, id := range w.ids {
		for ctx.Err() == nil {
			if _, err := w.clients[fleet.MemberID(id)].GetCluster(ctx, client.ClusterOptions{}); err == nil {
				back++
				break
			}
			retry.Sleep(ctx, 20*markerRetryDelay)
		}
	}
	d.Detail = fmt.Sprintf("%d of %d killed members restarted", back, len(w.ids))
	if w.losesQuorum {
		d.Detail += "; quorum was lost deliberately"
	}
	return w.record(ctx, d)
}

// recordAborted marks the drill as failed with the given error.
func (w *markerWriter) recordAborted(ctx context.Context, cause error) error {
	d := w.drill
	text := cause.Error()
	d.State, d.Acknowledged, d.Lost, d.Detail = fleet.DrillFailed, w.acked, w.lost, text[:min(len(text), 500)]
	_, err := w.record(ctx, d)
	return err
}

// record stores the result, even if ctx has expired.
func (w *markerWriter) record(ctx context.Context, d fleet.Drill) (fleet.Drill, error) {
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	for {
		last := d
		out, err := w.survivors.UpdateDrill(end, d.ID, apiv1.DrillUpdate{Drill: d}, client.IfMatch(d))
		if err == nil {
			return out, nil
		}
		if now, getErr := w.survivors.GetDrill(end, d.ID); getErr == nil {
			if now.State != fleet.DrillRunning {
				return now, nil
			}
			d.Meta = now.Meta // a delayed marker write may have changed the revision
		}
		if !retry.Sleep(end, markerRetryDelay) {
			return last, fmt.Errorf("record drill %s: %w", d.ID, err)
		}
	}
}
