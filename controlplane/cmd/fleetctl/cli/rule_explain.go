package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

const ruleExplainLong = "Explain how a request to one of the tenant's hosts is inspected: the effective mode and " +
	"its source, the\n" +
	"matching conditions and rules, the parsed and masked points, and the outcome.\n\n" +
	"Provide a raw HTTP request in a file, or a curl command line as copied from a browser. The request is\n" +
	"evaluated by the same code that nodes run and is not sent to the host. Managed rules are evaluated only\n" +
	"if the node binary is installed on the control plane. Otherwise the output ends with a note."

// requestFlags holds the flags that supply a sample request.
type requestFlags struct{ file, line string }

func newRequestFlags(cmd *cobra.Command) *requestFlags {
	r := &requestFlags{}
	cmd.Flags().StringVar(&r.file, "request", "", "file with a raw HTTP request; - for standard input")
	cmd.Flags().StringVar(&r.line, "curl", "", "curl command line or URL")
	return r
}

func (r *requestFlags) read(a *app, cmd *cobra.Command) (sample.Request, error) {
	if (r.file == "") == (r.line == "") {
		return sample.Request{}, usagef(cmd, "specify either --request FILE or --curl 'curl …'")
	}
	if r.line != "" {
		return sample.Curl(r.line)
	}
	b, err := a.readFile("request", r.file)
	if err != nil {
		return sample.Request{}, err
	}
	return sample.Raw(b)
}

func (a *app) ruleExplain() *cobra.Command {
	cmd := &cobra.Command{
		Use: "explain", Short: "Explain how a request is inspected", Long: ruleExplainLong, Args: exactArgs(),
		Example: "  fleetctl rule explain --curl 'https://shop.example.com/?id=1'\n  fleetctl rule explain --request " +
			"request.txt\n  fleetctl rule explain --curl \"curl 'https://shop.example.com/?id=1' -H 'X-Debug: 1'\"",
	}
	f := cmd.Flags()
	r := newRequestFlags(cmd)
	host := f.String("host", "", "target host (default: the request's host)")
	source := f.String("source", "", "simulate a client on this IP list: allow, deny or gray")
	from := f.String("client", "", "client address to look up in the tenant's IP lists")
	country := f.String("country", "", "country of the client address, for lists with country entries")
	limited := f.Bool("limited", false, "simulate a client that has exhausted its rate limits")
	all := f.Bool("all", false, "show all points and rules, including those that do not apply")
	completeFlag(cmd, "host", a.completeHosts)
	completeFlag(cmd, "source", completeWords("allow", "deny", "gray"))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := apiv1.RuleExplain{Source: rules.Source(*source), Client: *from, Limited: *limited}
		in.Location.Country = strings.ToUpper(*country)
		var err error
		if in.Request, err = r.read(a, cmd); err != nil {
			return err
		}
		if *host != "" {
			in.Request.Host = *host
		}
		if err := in.Request.Validate(); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		e, err := s.ExplainRequest(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		return a.showExplanation(e, *all)
	}
	return cmd
}

func (a *app) showExplanation(e apiv1.RuleExplanation, all bool) error {
	t := newTable(a.Out)
	outcome := string(e.Outcome)
	switch {
	case e.Outcome == rules.OutcomeBlocked:
		outcome += ": " + string(e.Reason)
		if e.Cause != "" {
			outcome += " (" + string(e.Cause) + ")"
		}
	case e.Outcome == rules.OutcomeReported && !e.Malicious && len(e.Matches) == 0:
		outcome = "passed: no detections"
		if len(e.Found) > 0 {
			outcome = "passed: below the threshold"
		}
	}
	t.row("host", e.Host)
	t.row("outcome", outcome)
	set := string(e.Mode.Layer)
	if e.Mode.Rule != "" {
		set += ", rule " + string(e.Mode.Rule)
	}
	t.row("mode", fmt.Sprintf("%s (set by: %s)", e.Mode.Mode, set))
	t.row("client IP list", e.Source)
	t.row("fail policy", failText(e.Policy))
	if m := e.Managed; m != nil {
		t.row("managed rules", fmt.Sprintf("score %d, threshold %d (%s, paranoia level %d)", m.Score, m.Threshold,
			m.Release, m.Level))
	}
	for _, c := range e.Failed {
		t.row("incomplete inspection", c)
	}
	t.row("masked", strings.Join(e.Masks, ", "))
	for _, h := range e.Headers {
		t.row("sets header", h.Name+": "+h.Value)
	}
	for _, l := range e.Limits {
		t.row("rate limit", fmt.Sprintf("%s, counted by %s (rule %s)", limitText(l.RateLimit), l.Key, l.Rule))
	}
	if err := t.flush(); err != nil {
		return err
	}
	if err := a.showMatchedRules(e); err != nil {
		return err
	}
	if err := a.showRules(e.Rules, all); err != nil {
		return err
	}
	if err := a.showPoints(e, all); err != nil {
		return err
	}
	if e.Note == "" {
		return nil
	}
	return a.printLine("\n%s", e.Note)
}

func (a *app) showMatchedRules(e apiv1.RuleExplanation) error {
	if len(e.Matches)+len(e.Found) == 0 {
		return a.printLine("\nno rule matches")
	}
	if err := a.printLine("\nMatching rules:"); err != nil {
		return err
	}
	t := newTable(a.Out, "RULE", "TYPE", "POINT", "MATCH", "NOTE")
	for _, m := range e.Matches {
		remark := m.Error
		switch {
		case m.DisabledBy != "":
			remark = "disabled by " + string(m.DisabledBy)
		case m.Experimental:
			remark = "experimental: never blocks"
		case m.Patch:
			remark = "virtual patch"
		}
		t.row(m.Rule, m.Type, m.Point, m.Payload, remark)
	}
	for _, found := range e.Found {
		for _, r := range found.Rules {
			if !slices.ContainsFunc(e.Matches, func(m rules.ExplainedMatch) bool { return string(m.Rule) == r.ID }) {
				t.row(r.ID, found.Type, found.Point, strings.Join(found.Payloads, " | "), r.Message)
			}
		}
	}
	return t.flush()
}

func (a *app) showRules(list []rules.ExplainedRule, all bool) error {
	t := newTable(a.Out, "RULE", "KIND", "APPLIES", "CONDITIONS")
	shown := 0
	for _, r := range list {
		if !r.Applies && !all {
			continue
		}
		applies := yesNo(r.Applies)
		if r.Expired {
			applies = "expired"
		}
		var conditions []string
		for _, c := range r.Conditions {
			mark := "matched"
			if !c.Matched {
				mark = "not matched"
			}
			conditions = append(conditions, fmt.Sprintf("%s:%s=%s (%s)", c.Type, c.Point, c.Value, mark))
		}
		shown++
		t.row(r.Rule, r.Kind, applies, strings.Join(conditions, " "))
	}
	if shown == 0 {
		return nil
	}
	if err := a.printLine("\nRules:"); err != nil {
		return err
	}
	return t.flush()
}

// maxPointsShown is the number of points shown without --all.
const maxPointsShown = 40

func (a *app) showPoints(e apiv1.RuleExplanation, all bool) error {
	if err := a.printLine("\nPoints:"); err != nil {
		return err
	}
	t := newTable(a.Out, "POINT", "VALUE", "MASKED")
	for i, p := range e.Points {
		if i == maxPointsShown && !all {
			t.row(fmt.Sprintf("and %d more (use --all)", len(e.Points)-i), "", "")
			break
		}
		t.row(p.Point, p.Value, yesNo(p.Masked))
	}
	for _, p := range e.Problems {
		t.row(p.Point, "not parsed: "+p.Reason, "yes")
	}
	return t.flush()
}

const ruleSuggestLong = "Suggest rules based on last week's events and endpoint usage:\n\n" +
	"  false_positive   ignore a managed rule that matches legitimate input\n" +
	"  virtual_patch    block attacks that reached the application\n" +
	"  rate_limit       limit password guessing on a login endpoint\n" +
	"  mask             mask a parameter that looks like a credential\n\n" +
	"Each suggestion includes its evidence and impact. Nothing is applied until you use --accept ID."

func (a *app) ruleSuggest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "suggest", Short: "Suggest rules based on observed traffic", Long: ruleSuggestLong, Args: exactArgs(),
		Example: "  fleetctl rule suggest\n  fleetctl rule suggest --accept advice-0123456789",
	}
	accept := cmd.Flags().String("accept", "", "add the suggested rule with this ID")
	completeFlag(cmd, "accept", func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return completeList(cmd, a.tenantSession,
			func(ctx context.Context, s *session, _ client.Option) ([]advice.Suggestion, error) {
				all, err := s.SuggestRules(ctx, s.tenant)
				return all.Items, err
			}, func(v advice.Suggestion) string { return string(v.ID) })
	})
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
		if *accept == "" {
			res, err := s.SuggestRules(cmd.Context(), s.tenant, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showSuggestions)
		}
		all, err := s.SuggestRules(cmd.Context(), s.tenant)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(all.Items, func(p advice.Suggestion) bool { return string(p.ID) == *accept })
		if i < 0 {
			return fleet.NewError(fleet.ErrNotFound, "accept",
				"%s is no longer suggested: it was already accepted or its evidence changed; see 'fleetctl rule suggest'",
				*accept)
		}
		r, err := s.CreateRule(cmd.Context(), s.tenant, apiv1.RuleCreate{ID: all.Items[i].ID, Spec: all.Items[i].Spec},
			s.record)
		if err != nil {
			return err
		}
		return s.report(
			"rule %s added; follow the deployment with 'fleetctl ruleset status --wait', or undo with 'fleetctl rule delete %s'",
			r.ID, r.ID)
	})
	return cmd
}

func (a *app) showSuggestions(all apiv1.RuleSuggestions) error {
	qualifier := ""
	if all.Partial {
		qualifier = " (the newest)"
	}
	if len(all.Items) == 0 {
		return a.printLine("no suggestions from %d events%s of the last %d days", all.Events, qualifier, all.Days)
	}
	for _, p := range all.Items {
		if err := a.printLine("%s  %s", p.ID, p.Purpose); err != nil {
			return err
		}
		t := newTable(a.Out)
		t.row("  rule", string(p.Spec.Kind)+" "+ruleText(p.Spec))
		t.row("  at", pointText(p.Spec.Point)+" "+conditionsText(p.Spec.Conditions))
		for _, e := range p.Evidence {
			t.row("  evidence", e)
		}
		if err := t.flush(); err != nil {
			return err
		}
		if err := a.printLine("  affects %d of %d events, %d of them attacks, and %d benign requests\n",
			p.BlastRadius.Events, p.BlastRadius.Total, p.BlastRadius.Attacks, p.BlastRadius.Requests); err != nil {
			return err
		}
	}
	return a.printLine("based on %d events%s of the last %d days; add a rule with 'fleetctl rule suggest --accept ID'",
		all.Events, qualifier, all.Days)
}
