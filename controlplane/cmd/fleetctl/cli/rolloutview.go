package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) showPlan(p client.RolloutPlan) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s to %d nodes of group %s, in about %s if nothing holds it\n", p.Release, len(p.Updates), p.Group, span(time.Duration(p.ExpectedSeconds)*time.Second))
	t := newTable(&b, "WAVE", "NODE", "REGION", "FROM", "TO", "WATCHED")
	for _, n := range p.Updates {
		from := cmp.Or(n.From, "as installed")
		if p.Release.Kind == fleet.ReleaseHostPatch {
			from = "-"
		}
		t.row(waveName(n.Wave), n.Node, n.Region, from, p.Release.Version, span(time.Duration(p.Waves[n.Wave].Bake)*time.Second))
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, l := range p.Skipped {
		fmt.Fprintf(&b, "not node %s: %s\n", clean(string(l.Node)), clean(l.Reason))
	}
	for _, why := range p.Blockers {
		fmt.Fprintf(&b, "blocked: %s\n", clean(why))
	}
	if p.WaitingFor != "" {
		fmt.Fprintf(&b, "it would wait now: %s\n", clean(p.WaitingFor))
	}
	switch patch := p.Release.Kind == fleet.ReleaseHostPatch; {
	case len(p.Updates) == 0:
	case patch:
		fmt.Fprintln(&b, "there is no way back from a patch plan")
	case p.RollbackTo == "":
		fmt.Fprintln(&b, "there is no good release yet that a rollback could go to")
	}
	fmt.Fprintf(&b, "plan: %s\n", p.ID)
	return write(a.Out, []byte(b.String()))
}

func waveName(n int) string {
	if n == 0 {
		return "canary"
	}
	return fmt.Sprintf("wave %d", n)
}

// headline is a rollout in one line.
func (a *app) headline(r client.Rollout) string {
	line := fmt.Sprintf("rollout %s of %s to group %s: %s", r.ID, r.To, r.Group, r.Stage())
	if r.State == fleet.NodeRolloutActive && !r.BakeUntil.IsZero() {
		line += fmt.Sprintf(" of %s until %s", waveName(r.Wave), r.BakeUntil.UTC().Format(time.TimeOnly+"Z"))
	}
	if why := strings.Trim(string(r.Cause)+": "+r.Detail, ": "); why != "" {
		line += " (" + why + ")"
	}
	return clean(line)
}

// turnWord is how far a node is, in words.
func turnWord(t fleet.NodeUpdate) string {
	if t.RollingBack {
		return "back: " + string(t.State)
	}
	return string(t.State)
}

// turnIcon goes with the word, for those who look at a whole fleet.
func turnIcon(t fleet.NodeUpdate) string {
	switch {
	case t.State == fleet.NodeUpdateCommitted && t.RollingBack:
		return "↩"
	case t.State == fleet.NodeUpdateCommitted:
		return "✔"
	case t.State.Failed():
		return "✘"
	case t.State == fleet.NodeUpdateLost:
		return "?"
	case t.HoldsSlot():
		return "▶"
	}
	return "·"
}

// left is about how long a rollout takes from now on if nothing holds it.
func (a *app) left(r client.Rollout) time.Duration {
	var d time.Duration
	for i, w := range r.Policy.Waves {
		if i > r.Wave || i == r.Wave && r.BakeUntil.IsZero() {
			d += time.Duration(w.Bake+r.Policy.Probation) * time.Second
		}
	}
	if !r.BakeUntil.IsZero() {
		d += max(0, r.BakeUntil.Sub(a.Now()))
	}
	return d
}

// tree is all that there is to see of a rollout.
func (a *app) tree(r client.Rollout) string {
	var b strings.Builder
	fmt.Fprintln(&b, a.headline(r))
	fmt.Fprintf(&b, "  began %s by %s", a.age(r.CreatedAt), clean(cmp.Or(r.By, "somebody")))
	if r.Reason != "" {
		fmt.Fprintf(&b, ", %s", clean(r.Reason))
	}
	if !r.State.IsTerminal() {
		fmt.Fprintf(&b, "; about %s left", span(a.left(r)))
	}
	fmt.Fprintln(&b)
	if r.WaitingFor != "" {
		fmt.Fprintf(&b, "  waits: %s\n", clean(r.WaitingFor))
	}
	a.waveBars(&b, r)
	regionTurns(&b, r)
	verdicts(&b, r.Verdicts)
	for _, e := range r.Events[max(0, len(r.Events)-5):] {
		fmt.Fprintln(&b, eventLine(e))
	}
	return b.String()
}

// maxTreeNodes is how many nodes a tree names, so that it fits a screen.
const maxTreeNodes = 12

// regionTurns lists the nodes by region. Of many it counts the states, and names those that failed or switch.
func regionTurns(b *strings.Builder, r client.Rollout) {
	rank := func(t fleet.NodeUpdate) int { return strings.Index("✘?▶↩✔·", turnIcon(t)) }
	turns, many := slices.Clone(r.Updates), len(r.Updates) > maxTreeNodes
	if many {
		slices.SortStableFunc(turns, func(x, y fleet.NodeUpdate) int { return cmp.Compare(rank(x), rank(y)) })
	}
	named, counted := map[fleet.RegionName][]string{}, map[fleet.RegionName]map[string]int{}
	for i, t := range turns {
		region := r.Regions[t.Node]
		if counted[region] == nil {
			counted[region] = map[string]int{}
		}
		if many && (i >= maxTreeNodes || !t.State.Failed() && !t.HoldsSlot()) {
			counted[region][turnWord(t)]++
			continue
		}
		named[region] = append(named[region], strings.TrimSuffix(fmt.Sprintf("%s %s %s: %s", turnIcon(t), t.Node, turnWord(t), t.Reason), ": "))
	}
	for _, region := range slices.Sorted(maps.Keys(counted)) {
		var counts []string
		for _, word := range slices.Sorted(maps.Keys(counted[region])) {
			counts = append(counts, fmt.Sprintf("%d %s", counted[region][word], word))
		}
		fmt.Fprintln(b, clean(strings.TrimSuffix(cmp.Or(string(region), "no region")+": "+strings.Join(counts, ", "), ": ")))
		for _, line := range named[region] {
			fmt.Fprintf(b, "  %s\n", clean(line))
		}
	}
}

func (a *app) waveBars(b *strings.Builder, r client.Rollout) {
	const width = 20
	for i := range r.Policy.Waves {
		done, all := 0, 0
		for _, t := range r.Updates {
			if t.Wave == i {
				all++
				if t.State == fleet.NodeUpdateCommitted && !t.RollingBack {
					done++
				}
			}
		}
		full := width * done / max(all, 1)
		fmt.Fprintf(b, "  %-8s %s%s %d/%d\n", waveName(i), strings.Repeat("█", full), strings.Repeat("░", width-full), done, all)
	}
}

func verdicts(b *strings.Builder, all []fleet.Verdict) {
	for i, v := range all {
		fmt.Fprintf(b, "gate of %s: %s, %d requests against %d", waveName(v.Wave), v.Result, v.Requests, v.Control)
		if v.Reason != "" {
			fmt.Fprintf(b, "; %s", clean(v.Reason))
		}
		fmt.Fprintln(b)
		if i < len(all)-1 {
			continue // the figures of earlier waves are in -o json
		}
		for _, c := range v.Checks {
			fmt.Fprintf(b, "  %-16s %.4g, usual %.4g, at most %.4g: %s\n", c.Metric, c.Observed, c.Baseline, c.Max, c.Result)
		}
	}
}

func eventLine(e fleet.RolloutEvent) string {
	line := e.At.UTC().Format(time.TimeOnly+"Z") + " "
	if e.Node != "" {
		line += "node " + string(e.Node) + " "
	}
	line += e.State
	if why := strings.Trim(string(e.Cause)+": "+e.Detail, ": "); why != "" {
		line += " (" + why + ")"
	}
	return clean(line)
}

// errEnded ends a watch.
var errEnded = errors.New("ended")

// followRollout shows a rollout until it ends: on a terminal as a tree that changes, else a line for each change. An interrupt ends the
// watch only.
func (a *app) followRollout(ctx context.Context, s *session, id string) error {
	var last client.Rollout
	o := client.WatchOptions{OnError: func(err error) { a.notef("trying again: %v", err) }}
	err := client.Watch(ctx, s.Client, apiPath("rollouts", id), nil, o, func(raw json.RawMessage) error {
		var r client.Rollout
		if err := decode(raw, &r); err != nil {
			return err
		}
		var text string
		switch {
		case a.json():
			text = string(raw) + "\n"
		case isTerminal(a.Out):
			text = "\x1b[H\x1b[2J" + a.tree(r)
		default:
			text = a.changes(last, r)
		}
		if last = r; text != "" {
			if err := write(a.Out, []byte(text)); err != nil {
				return err
			}
		}
		if r.State.IsTerminal() {
			return errEnded
		}
		return nil
	})
	switch {
	case errors.Is(err, errEnded) && takenBack(last.State):
		return exitCode(fleet.ExitRolledBack)
	case errors.Is(err, errEnded) && last.State != fleet.NodeRolloutSucceeded:
		return exitCode(fleet.ExitFailure)
	case errors.Is(err, errEnded):
		return nil
	case ctx.Err() != nil:
		a.notef("detached: rollout %s goes on; see: fleetctl rollout status %[1]s -w", id)
	}
	return err
}

// changes are what is new in a rollout, a line each.
func (a *app) changes(before, r client.Rollout) string {
	var b strings.Builder
	if line := a.headline(r); before.ID == "" || line != a.headline(before) {
		fmt.Fprintln(&b, line)
	}
	was := map[fleet.NodeID]string{}
	for _, t := range before.Updates {
		was[t.Node] = turnWord(t)
	}
	for _, t := range r.Updates {
		if word := turnWord(t); word != was[t.Node] && (before.ID != "" || t.State != fleet.NodeUpdateWaiting) {
			fmt.Fprintln(&b, clean(strings.TrimSuffix(fmt.Sprintf("node %s %s: %s", t.Node, word, t.Reason), ": ")))
		}
	}
	return b.String()
}
