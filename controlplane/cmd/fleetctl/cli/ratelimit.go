package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const rateLimitLong = "A rate limit is a rule that limits requests per client or, with --point, per value, such as an API key\n" +
	"in a header. It applies in every mode except off. Allowlisted clients are exempt.\n\n" +
	"Among limits with the same key, the most specific applies: a limit for /login overrides one for the " +
	"host."

func (a *app) rateLimitCommand() *cobra.Command {
	return commandGroup("ratelimit", "Manage rate limits", rateLimitLong, a.rateLimitAdd(), a.rateLimitList(),
		a.rateLimitStatus(), a.rateLimitDelete())
}

func (a *app) rateLimitAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add RATE", Short: "Add a rate limit, such as 10/s or 100/m", Long: rateLimitLong, Args: exactArgs("RATE"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Example: "  fleetctl ratelimit add 5/m --host shop.example.com --path /login\n  fleetctl ratelimit add 100/s " +
			"--burst 200 --delay 500ms --point '[[\"header\",\"X-API-KEY\"]]'",
	}
	f := cmd.Flags()
	burst := f.Int("burst", 0, "burst size (default: the rate's request count)")
	delay := f.Duration("delay", 0, "maximum time to delay an excess request before rejecting it, at most 5s")
	status := f.Int("status", 0, "HTTP status for rejected requests, 400 to 599 (default 429)")
	scope := &scopeFlags{}
	f.StringVar(&scope.host, "host", "", "limit to this host (default: all of the tenant's hosts)")
	f.StringVar(&scope.path, "path", "", "limit to this path; * matches one segment and ** any number, as in /users/*/orders")
	f.StringVar(&scope.point, "point", "",
		"count by the value at this point instead of by client, as JSON such as [[\"header\",\"X-API-KEY\"]]")
	conditions := f.StringArray("condition", nil, "condition as type:point=value, such as equal:method=POST; repeatable")
	f.StringVar(&scope.expires, "expires", "", "rule expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	f.StringVar(&scope.comment, "comment", "", "comment to store with the rule")
	completeFlag(cmd, "host", a.completeHosts)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		limit, err := parseRate(cmd, args[0])
		if err != nil {
			return err
		}
		limit.Burst, limit.DelayMS, limit.Status = *burst, int(*delay/time.Millisecond), *status
		flags := ruleFlags{kind: string(fleet.RuleRateLimit), conditions: *conditions}
		spec, err := flags.fromFlags(a, cmd)
		if err != nil {
			return err
		}
		spec.RateLimit = limit
		if err := scope.apply(a, cmd, spec); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		r, err := s.CreateRule(cmd.Context(), s.tenant, apiv1.RuleCreate{Spec: *spec}, s.record)
		if err != nil {
			return err
		}
		return s.report("rate limit %s added: %s; follow the deployment with 'fleetctl ruleset status --wait'", r.ID,
			limitText(*r.Spec.RateLimit))
	}
	return cmd
}

// rateUnits maps a rate unit to its length in seconds.
var rateUnits = map[string]int{"s": 1, "m": 60, "h": 3600, "d": 86_400}

func parseRate(cmd *cobra.Command, text string) (*fleet.RateLimit, error) {
	count, unit, _ := strings.Cut(text, "/")
	n, err := strconv.Atoi(count)
	if err != nil || rateUnits[unit] == 0 {
		return nil, usagef(cmd, "invalid rate %q: use a form such as 10/s, 100/m, 1000/h or 5000/d", text)
	}
	return &fleet.RateLimit{Requests: n, PerSeconds: rateUnits[unit]}, nil
}

// limitText formats a rate limit, such as "100/s, burst 200".
func limitText(l fleet.RateLimit) string {
	text := fmt.Sprintf("%d in %ds", l.Requests, max(1, l.PerSeconds))
	for unit, seconds := range rateUnits {
		if seconds == max(1, l.PerSeconds) {
			text = fmt.Sprintf("%d/%s", l.Requests, unit)
		}
	}
	if l.Burst > 0 {
		text += fmt.Sprintf(", burst %d", l.Burst)
	}
	if l.DelayMS > 0 {
		text += ", delay up to " + l.Delay().String()
	}
	if l.Status != 0 {
		text += fmt.Sprintf(", status %d", l.Status)
	}
	return text
}

// listRateLimits returns the tenant's rate limit rules.
func listRateLimits(cmd *cobra.Command, s *session) ([]apiv1.RuleView, error) {
	all, err := s.ListRules(cmd.Context(), s.tenant, client.RuleFilter{})
	return slices.DeleteFunc(all, func(r apiv1.RuleView) bool { return r.Spec.Kind != fleet.RuleRateLimit }), err
}

func countedBy(s fleet.RuleSpec) string {
	if len(s.Point) == 0 {
		return "client"
	}
	return pointText(s.Point)
}

func (a *app) rateLimitList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List rate limits", Args: exactArgs(), Example: "  fleetctl ratelimit list",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			list, err := listRateLimits(cmd, s)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return a.printValue(apiv1.Page[apiv1.RuleView]{Items: append([]apiv1.RuleView{}, list...)})
			}
			t := newTable(a.Out, "RULE", "LIMIT", "COUNTED BY", "CONDITIONS", "EXPIRES", "COMMENT")
			for _, r := range list {
				t.row(r.ID, ruleText(r.Spec), countedBy(r.Spec), conditionsText(r.Spec.Conditions),
					ruleExpiryText(r), r.Spec.Comment)
			}
			return t.flush()
		}),
	}
}

// limitStatus summarizes recent rejections by one rate limit.
type limitStatus struct {
	Rule     fleet.RuleID `json:"rule"`
	Limit    string       `json:"limit"`
	Rejected uint64       `json:"rejected"`
	Clients  int          `json:"clients"`
	Last     time.Time    `json:"last,omitzero"`
}

// statusEvents is the maximum number of events that the status command reads.
const statusEvents = 1_000

func (a *app) rateLimitStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show recent rejections per rate limit", Args: exactArgs(),
		Example: "  fleetctl ratelimit status --since 24h",
		Long: "Show how many requests and clients each rate limit rejected, based on the newest 1000 events.\n" +
			"Nodes report the first few identical rejections and count the rest.",
	}
	since := cmd.Flags().String("since", "1h", "start time, such as 1h or 7d")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		from, err := a.parseTime(cmd, *since)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		list, err := listRateLimits(cmd, s)
		if err != nil {
			return err
		}
		byRule, clients := map[string]*limitStatus{}, map[[2]string]bool{}
		out := []*limitStatus{}
		for _, r := range list {
			st := &limitStatus{Rule: r.ID, Limit: ruleText(r.Spec)}
			byRule[string(r.ID)], out = st, append(out, st)
		}
		q := client.EventFilter{Type: fleet.AttackRateLimit, Since: from.Truncate(time.Second)}
		events, err := s.ListEvents(cmd.Context(), s.tenant, q, client.Limit(statusEvents))
		if err != nil {
			return err
		}
		for _, e := range events {
			if len(e.Rules) == 0 || byRule[e.Rules[0].ID] == nil {
				continue // the limit has been deleted
			}
			st := byRule[e.Rules[0].ID]
			st.Rejected += e.Hits()
			if key := [2]string{e.Rules[0].ID, e.ClientIP}; !clients[key] {
				clients[key] = true
				st.Clients++
			}
			if e.Time.After(st.Last) {
				st.Last = e.Time
			}
		}
		if a.isJSON() {
			return a.printValue(map[string]any{"items": out})
		}
		t := newTable(a.Out, "RULE", "LIMIT", "REJECTED", "CLIENTS", "LAST")
		for _, st := range out {
			t.row(st.Rule, st.Limit, st.Rejected, st.Clients, a.age(st.Last))
		}
		return t.flush()
	}
	return cmd
}

func (a *app) rateLimitDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete RULE", Short: "Delete a rate limit", Args: exactArgs("RULE"),
		Example: "  fleetctl ratelimit delete rule-0123456789abcdef", ValidArgsFunction: firstArg(a.completeRules),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			return s.deleteRule(cmd.Context(), "rate limit", fleet.RuleID(args[0]))
		}),
	}
}
