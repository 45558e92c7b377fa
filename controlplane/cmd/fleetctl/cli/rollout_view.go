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

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) showPlan(p apiv1.RolloutPlan) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s to %d nodes of group %s, estimated %s without holds\n", p.Release, len(p.NodeUpdates), p.Group,
		roundDuration(time.Duration(p.ExpectedSeconds)*time.Second))
	t := newTable(&b, "WAVE", "NODE", "REGION", "FROM", "TO", "BAKE")
	for _, n := range p.NodeUpdates {
		from := cmp.Or(n.From, "as installed")
		if p.Release.Kind == fleet.ReleaseOSPatch {
			from = "-"
		}
		t.row(waveName(n.Wave), n.Node, n.Region, from, p.Release.Version,
			roundDuration(time.Duration(p.Waves[n.Wave].Bake)*time.Second))
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, l := range p.Skipped {
		fmt.Fprintf(&b, "skipped node %s: %s\n", sanitize(string(l.Node)), sanitize(l.Reason))
	}
	for _, reason := range p.Blockers {
		fmt.Fprintf(&b, "blocked: %s\n", sanitize(reason))
	}
	if p.WaitingFor != "" {
		fmt.Fprintf(&b, "would currently wait: %s\n", sanitize(p.WaitingFor))
	}
	switch patch := p.Release.Kind == fleet.ReleaseOSPatch; {
	case len(p.NodeUpdates) == 0:
	case patch:
		fmt.Fprintln(&b, "a patch plan cannot be rolled back")
	case p.RollbackTo == "":
		fmt.Fprintln(&b, "no stable release exists to roll back to")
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

// headline summarizes a rollout in one line.
func (a *app) headline(r apiv1.Rollout) string {
	line := fmt.Sprintf("rollout %s of %s to group %s: %s", r.ID, r.To, r.Group, r.Stage())
	if r.State == fleet.NodeRolloutActive && !r.BakeUntil.IsZero() {
		line += fmt.Sprintf(" of %s until %s", waveName(r.Wave), r.BakeUntil.UTC().Format(time.TimeOnly+"Z"))
	}
	if reason := strings.Trim(string(r.Cause)+": "+r.Detail, ": "); reason != "" {
		line += " (" + reason + ")"
	}
	return sanitize(line)
}

// nodeUpdateText formats the state of a node update.
func nodeUpdateText(t fleet.NodeUpdate) string {
	if t.Rollback {
		return "rollback: " + string(t.State)
	}
	return string(t.State)
}

// nodeUpdateIcon returns the symbol for the state of a node update.
func nodeUpdateIcon(t fleet.NodeUpdate) string {
	switch {
	case t.State == fleet.NodeUpdateCommitted && t.Rollback:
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

// estimateRemaining estimates a rollout's remaining time, assuming no holds.
func (a *app) estimateRemaining(r apiv1.Rollout) time.Duration {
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

// renderRollout renders the full status view of a rollout.
func (a *app) renderRollout(r apiv1.Rollout) string {
	var b strings.Builder
	fmt.Fprintln(&b, a.headline(r))
	fmt.Fprintf(&b, "  started %s by %s", a.age(r.CreatedAt), sanitize(cmp.Or(r.CreatedBy, "unknown")))
	if r.Reason != "" {
		fmt.Fprintf(&b, ", %s", sanitize(r.Reason))
	}
	if !r.State.IsTerminal() {
		fmt.Fprintf(&b, "; about %s left", roundDuration(a.estimateRemaining(r)))
	}
	fmt.Fprintln(&b)
	if r.WaitingFor != "" {
		fmt.Fprintf(&b, "  waiting: %s\n", sanitize(r.WaitingFor))
	}
	a.writeWaveBars(&b, r)
	writeRegions(&b, r)
	writeVerdicts(&b, r.Verdicts)
	for _, e := range r.Events[max(0, len(r.Events)-5):] {
		fmt.Fprintln(&b, eventLine(e))
	}
	return b.String()
}

// maxTreeNodes is the maximum number of nodes listed by name, so that the view fits on a screen.
const maxTreeNodes = 12

// writeRegions lists nodes by region. If the rollout has more than maxTreeNodes nodes, it names only failed and
// updating nodes and counts the others by state.
func writeRegions(b *strings.Builder, r apiv1.Rollout) {
	rank := func(t fleet.NodeUpdate) int { return strings.Index("✘?▶↩✔·", nodeUpdateIcon(t)) }
	nodes, many := slices.Clone(r.NodeUpdates), len(r.NodeUpdates) > maxTreeNodes
	if many {
		slices.SortStableFunc(nodes, func(x, y fleet.NodeUpdate) int { return cmp.Compare(rank(x), rank(y)) })
	}
	named, counted := map[fleet.RegionName][]string{}, map[fleet.RegionName]map[string]int{}
	for i, t := range nodes {
		region := r.Regions[t.Node]
		if counted[region] == nil {
			counted[region] = map[string]int{}
		}
		if many && (i >= maxTreeNodes || !t.State.Failed() && !t.HoldsSlot()) {
			counted[region][nodeUpdateText(t)]++
			continue
		}
		named[region] = append(named[region],
			strings.TrimSuffix(fmt.Sprintf("%s %s %s: %s", nodeUpdateIcon(t), t.Node, nodeUpdateText(t), t.Reason), ": "))
	}
	for _, region := range slices.Sorted(maps.Keys(counted)) {
		var counts []string
		for _, word := range slices.Sorted(maps.Keys(counted[region])) {
			counts = append(counts, fmt.Sprintf("%d %s", counted[region][word], word))
		}
		fmt.Fprintln(b,
			sanitize(strings.TrimSuffix(cmp.Or(string(region), "no region")+": "+strings.Join(counts, ", "), ": ")))
		for _, line := range named[region] {
			fmt.Fprintf(b, "  %s\n", sanitize(line))
		}
	}
}

func (a *app) writeWaveBars(b *strings.Builder, r apiv1.Rollout) {
	const width = 20
	for i := range r.Policy.Waves {
		done, all := 0, 0
		for _, t := range r.NodeUpdates {
			if t.Wave == i {
				all++
				if t.State == fleet.NodeUpdateCommitted && !t.Rollback {
					done++
				}
			}
		}
		full := width * done / max(all, 1)
		fmt.Fprintf(b, "  %-8s %s%s %d/%d\n", waveName(i), strings.Repeat("█", full), strings.Repeat("░", width-full),
			done, all)
	}
}

func writeVerdicts(b *strings.Builder, all []fleet.Verdict) {
	for i, v := range all {
		fmt.Fprintf(b, "gate of %s: %s, %d requests vs. %d baseline", waveName(v.Wave), v.Result, v.Requests, v.Control)
		if v.Reason != "" {
			fmt.Fprintf(b, "; %s", sanitize(v.Reason))
		}
		fmt.Fprintln(b)
		if i < len(all)-1 {
			continue // details of earlier waves are available with -o json
		}
		for _, c := range v.Checks {
			fmt.Fprintf(b, "  %-16s %.4g, baseline %.4g, max %.4g: %s\n", c.Metric, c.Observed, c.Baseline, c.Max, c.Result)
		}
	}
}

func eventLine(e fleet.RolloutEvent) string {
	line := e.At.UTC().Format(time.TimeOnly+"Z") + " "
	if e.Node != "" {
		line += "node " + string(e.Node) + " "
	}
	line += e.State
	if reason := strings.Trim(string(e.Cause)+": "+e.Detail, ": "); reason != "" {
		line += " (" + reason + ")"
	}
	return sanitize(line)
}

// errRolloutEnded stops the watch of a finished rollout.
var errRolloutEnded = errors.New("ended")

// followRollout watches a rollout until it finishes. It redraws the status view on a terminal and otherwise prints a
// line per change. An interrupt stops only the watch.
func (a *app) followRollout(ctx context.Context, s *session, id string) error {
	var last apiv1.Rollout
	err := s.WatchRollout(ctx, id, a.watchOptions(), func(r apiv1.Rollout) error {
		var text string
		switch {
		case a.isJSON():
			text = string(s.recordedLine())
		case isTerminal(a.Out):
			text = "\x1b[H\x1b[2J" + a.renderRollout(r)
		default:
			text = a.renderChanges(last, r)
		}
		if last = r; text != "" {
			if err := write(a.Out, []byte(text)); err != nil {
				return err
			}
		}
		if r.State.IsTerminal() {
			return errRolloutEnded
		}
		return nil
	}, s.record)
	switch {
	case errors.Is(err, errRolloutEnded) && isRolloutFailure(last.State):
		return exitCode(fleet.ExitRolledBack)
	case errors.Is(err, errRolloutEnded) && last.State != fleet.NodeRolloutSucceeded:
		return exitCode(fleet.ExitFailure)
	case errors.Is(err, errRolloutEnded):
		return nil
	case ctx.Err() != nil:
		a.notef("detached: rollout %s continues; see: fleetctl rollout status %[1]s -w", id)
	}
	return err
}

// renderChanges returns one line per difference between before and r.
func (a *app) renderChanges(before, r apiv1.Rollout) string {
	var b strings.Builder
	if line := a.headline(r); before.ID == "" || line != a.headline(before) {
		fmt.Fprintln(&b, line)
	}
	previous := map[fleet.NodeID]string{}
	for _, t := range before.NodeUpdates {
		previous[t.Node] = nodeUpdateText(t)
	}
	for _, t := range r.NodeUpdates {
		if word := nodeUpdateText(t); word != previous[t.Node] && (before.ID != "" || t.State != fleet.NodeUpdateWaiting) {
			fmt.Fprintln(&b, sanitize(strings.TrimSuffix(fmt.Sprintf("node %s %s: %s", t.Node, word, t.Reason), ": ")))
		}
	}
	return b.String()
}

// resolveRollout returns the rollout ID in args, or else that of the current or most recent rollout. Kill switch
// rollouts start automatically, so they are never selected by default.
func (a *app) resolveRollout(ctx context.Context, args []string) (*session, string, error) {
	s, err := a.session()
	if err != nil || len(args) > 0 {
		return s, optionalArg(args), err
	}
	all, err := s.ListRollouts(ctx)
	if err != nil {
		return s, "", err
	}
	all = slices.DeleteFunc(all, func(r fleet.NodeRollout) bool { return r.To.Kind == fleet.ReleaseKillSwitch })
	var open []fleet.RolloutID
	for _, r := range all {
		if !r.State.IsTerminal() {
			open = append(open, r.ID)
		}
	}
	switch {
	case len(all) == 0:
		return s, "", fleet.NewError(fleet.ErrNotFound, "rollout",
			"no release rollouts found: start with 'fleetctl rollout plan'")
	case len(open) > 1:
		return s, "", fleet.Invalid("rollout", "%d rollouts are in progress: specify one of %s", len(open), joinComma(open))
	case len(open) == 1:
		return s, string(open[0]), nil
	}
	return s, string(all[0].ID), nil
}

func optionalArg(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}

func (a *app) rolloutHistory() *cobra.Command {
	return &cobra.Command{
		Use: "history", Short: "List rollouts, newest first", Example: "  fleetctl rollout history", Args: exactArgs(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListRollouts(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{
				"ID", "GROUP", "RELEASE", "STATE", "STARTED", "STARTED BY", "REASON", "CAUSE",
			}, func(r fleet.NodeRollout) []any {
				return []any{
					r.ID, r.Group, strings.TrimPrefix(r.To.String(), "release "), r.Stage(), a.age(r.CreatedAt),
					r.CreatedBy, r.Reason, r.Cause,
				}
			})
		}),
	}
}

func (a *app) rolloutNodes() *cobra.Command {
	return &cobra.Command{
		Use: "nodes [ID]", Short: "List the nodes of a rollout", Example: "  fleetctl rollout nodes",
		Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, id, err := a.resolveRollout(cmd.Context(), args)
			if err != nil {
				return err
			}
			r, err := s.GetRollout(cmd.Context(), id, s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out, "NODE", "REGION", "WAVE", "FROM", "STATE", "SINCE", "REASON")
			for _, n := range r.NodeUpdates {
				t.row(n.Node, r.Regions[n.Node], n.Wave, n.From, nodeUpdateText(n), a.age(n.Since), n.Reason)
			}
			return t.flush()
		},
	}
}

func (a *app) rolloutEvents() *cobra.Command {
	return &cobra.Command{
		Use: "events [ID]", Short: "List the events of a rollout", Example: "  fleetctl rollout events",
		Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, id, err := a.resolveRollout(cmd.Context(), args)
			if err != nil {
				return err
			}
			r, err := s.GetRollout(cmd.Context(), id, s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out, "TIME", "NODE", "STATE", "CAUSE", "DETAIL")
			for _, e := range r.Events {
				t.row(e.At.Format(time.RFC3339), e.Node, e.State, e.Cause, e.Detail)
			}
			return t.flush()
		},
	}
}

func (a *app) rolloutPolicy() *cobra.Command {
	cmd := &cobra.Command{
		Use: "policy GROUP", Short: "Show or replace a group's rollout policy", Args: exactArgs("GROUP"),
		ValidArgsFunction: firstArg(a.completeGroups),
		Long: "Print a group's rollout policy (waves, bake times and windows) as JSON. To change it, edit the " +
			"output\nand pass it with --file.",
		Example: "  fleetctl rollout policy eu > policy.json\n  fleetctl rollout policy eu --file policy.json",
	}
	file := cmd.Flags().String("file", "", "JSON file with the new policy")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		if *file == "" {
			u, err := s.GetRolloutPolicy(cmd.Context(), fleet.GroupName(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			b, err := json.MarshalIndent(u.Policy, "", "  ")
			if err != nil {
				return err
			}
			return a.printLine("%s", b)
		}
		b, err := a.readFile("file", *file)
		if err != nil {
			return err
		}
		var p fleet.RolloutPolicy
		if err := fleet.DecodeStrict(b, &p); err != nil {
			return fleet.Invalid("file", "%s: %v", *file, err)
		}
		if err := p.Validate(); err != nil {
			return err
		}
		u, err := s.SetRolloutPolicy(cmd.Context(), fleet.GroupName(args[0]), p, s.record)
		if err != nil {
			return err
		}
		return s.report("rollout policy of group %s updated (%d waves); rollouts in progress are unaffected", u.Group,
			len(u.Policy.Waves))
	})
	return cmd
}
