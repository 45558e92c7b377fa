package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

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

// lossPlan holds the members that a drill kills and a direct client for each member.
type lossPlan struct {
	ids     []string
	clients map[fleet.MemberID]*client.Client
	options client.Options
	addrs   []string // surviving voters, or all voters if quorum is lost
	// losesQuorum reports that the drill deliberately loses quorum.
	losesQuorum bool
}

// victims returns the IDs of the members to kill. Members that have not joined yet are excluded.
func (t drillTarget) victims(c client.ClusterStatus, kind fleet.DrillKind) ([]string, error) {
	if kind == fleet.DrillLeaderLoss {
		if c.Leader == "" {
			return nil, fleet.NewError(fleet.ErrUnavailable, "leader", "the cluster has no leader: see 'fleetctl cluster status'")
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
		return nil, fleet.NewError(fleet.ErrNotFound, "region", "no member runs in region %s (member regions: %s); check 'region' in the member configuration", t.region, joinComma(slices.Compact(regions)))
	}
	named = slices.Sorted(slices.Values(named))
	for i, id := range named {
		if !slices.Contains(joined, id) || i > 0 && named[i-1] == id {
			return nil, fleet.NewError(fleet.ErrNotFound, "members", "%s must be distinct members of this cluster: see 'fleetctl cluster status'", joinComma(named))
		}
	}
	return named, nil
}

// planLoss selects the members to kill. It fails if the reachable survivors would lack quorum, unless t allows that.
func (a *app) planLoss(ctx context.Context, c client.ClusterStatus, kind fleet.DrillKind, t drillTarget) (*lossPlan, error) {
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
		if _, err := client.Get[client.ClusterStatus](ctx, l.clients[m.ID], apiPath("cluster"), nil); err != nil {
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
		return nil, fleet.NewError(fleet.ErrConflict, "members", "killing %s while %s is unreachable would lose quorum (%d of %d voters left); restore the unreachable members first", joinComma(ids), joinComma(unreachable), remain, voters)
	case lost:
		return nil, fleet.NewError(fleet.ErrConflict, "members", "killing %s would lose quorum (%d of %d voters left); use --lose-majority to proceed", joinComma(ids), remain, voters)
	}
	return l, nil
}

// runLossDrill kills members while writing markers, and continues until writes are acknowledged again.
func (a *app) runLossDrill(ctx context.Context, cmd *cobra.Command, s *session, kind fleet.DrillKind, t drillTarget, yes bool) (fleet.Drill, error) {
	c, err := client.Get[client.ClusterStatus](ctx, s.Client, apiPath("cluster"), nil)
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
	if w.drill, err = client.Post[fleet.Drill](ctx, s.Client, apiPath("drills"), client.DrillCreate{Kind: kind, Target: strings.Join(l.ids, ","), LoseMajority: l.losesQuorum}); err != nil {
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
	// last is the time of the latest acknowledged write. gap is the longest interval between two since the failure.
	last time.Time
	gap  time.Duration
	now  func() time.Time
}

func (w *markerWriter) run(ctx context.Context) error {
	for _, id := range w.ids { // dry run first, so that either all members are killed or none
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
	err := w.clients[fleet.MemberID(id)].Do(ctx, http.MethodPost, apiPath("cluster", "members", id, "crash"), nil, client.MemberCrash{Drill: w.drill.ID, Check: check}, nil, client.NoRetry())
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
		var got fleet.Drill
		err := w.survivors.Do(ctx, http.MethodPatch, apiPath("drills", next.ID), nil, client.DrillUpdate{Drill: next}, &got, client.IfMatch(next))
		if err == nil {
			w.recordAck(got)
			return nil
		}
		if errors.Is(err, fleet.ErrDenied) || errors.Is(err, fleet.ErrUnauthenticated) || errors.Is(err, fleet.ErrInvalid) {
			return err
		}
		// The outcome is unknown, so read the record back.
		now, err := client.Get[fleet.Drill](ctx, w.survivors, apiPath("drills", next.ID), nil)
		switch {
		case errors.Is(err, fleet.ErrNotFound): // the record is gone, and with it every acknowledged write
			w.lost += int(w.drill.Marker) + 1
			return fleet.NewError(fleet.ErrCorrupt, "drill", "drill %s was acknowledged but no longer exists: %d writes were lost", next.ID, w.lost)
		case err != nil:
			sleep(ctx, markerRetryDelay)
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
	return fleet.NewError(fleet.ErrTimeout, "timeout", "no write was acknowledged for %s: the cluster did not recover in time; see 'fleetctl cluster status'", w.now().Sub(w.last).Round(time.Millisecond))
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
			if _, err := client.Get[client.ClusterStatus](ctx, w.clients[fleet.MemberID(id)], apiPath("cluster"), nil); err == nil {
				back++
				break
			}
			sleep(ctx, 20*markerRetryDelay)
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
		out, last := fleet.Drill{}, d
		err := w.survivors.Do(end, http.MethodPatch, apiPath("drills", d.ID), nil, client.DrillUpdate{Drill: d}, &out, client.IfMatch(d))
		if err == nil {
			return out, nil
		}
		if now, getErr := client.Get[fleet.Drill](end, w.survivors, apiPath("drills", d.ID), nil); getErr == nil {
			if now.State != fleet.DrillRunning {
				return now, nil
			}
			d.Meta = now.Meta // a marker may have arrived late
		}
		if !sleep(end, markerRetryDelay) {
			return last, fmt.Errorf("record drill %s: %w", d.ID, err)
		}
	}
}
