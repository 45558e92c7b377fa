package cli

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const rateLimitLong = `A rate limit is a rule that bounds how fast requests may come: from one client, or, with --point, with one value there, such as
an API key in a header. It holds in every mode but off, and not for clients on the allowlist.

Of the rules that count by one point, the most distinct one decides: a limit for /login goes before one for the whole host.`

func (a *app) rateLimitCommand() *cobra.Command {
	return commandGroup("ratelimit", "How fast requests may come", rateLimitLong, a.rateLimitAdd(), a.rateLimitList(), a.rateLimitStatus(), a.rateLimitRemove())
}

func (a *app) rateLimitAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add RATE", Short: "Add a rate limit, such as 10/s or 100/m", Long: rateLimitLong, Args: exactArgs("RATE"),
		Example: "  fleetctl ratelimit add 5/m --host shop.example.com --path /login\n  fleetctl ratelimit add 100/s --burst 200 --delay 500ms --point '[[\"header\",\"X-API-KEY\"]]'",
	}
	f := cmd.Flags()
	burst := f.Int("burst", 0, "how many may come at one time (default as many as the rate says)")
	delay := f.Duration("delay", 0, "for how long a request that comes too early may wait for its turn, at most 5s; longer is refused")
	status := f.Int("status", 0, "status of the answer to those that are refused, 400 to 599 (default 429)")
	place := &placeFlags{}
	f.StringVar(&place.host, "host", "", "only requests to this host (default all hosts of the tenant)")
	f.StringVar(&place.path, "path", "", "only requests to this path; * stands for one part of it, ** for any number, as in /users/*/orders")
	f.StringVar(&place.point, "point", "", "count by the value there instead of by client, JSON such as [[\"header\",\"X-API-KEY\"]]")
	conditions := f.StringArray("condition", nil, "condition as type:point=value, such as equal:method=POST; repeatable")
	f.StringVar(&place.expires, "expires", "", "when the limit ends: in a time such as 12h or 30d, or at a time such as 2026-12-24T00:00:00Z")
	f.StringVar(&place.comment, "comment", "", "what the limit is for")
	completeFlag(cmd, "host", a.completeHosts)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		limit, err := parseRate(cmd, args[0])
		if err != nil {
			return err
		}
		limit.Burst, limit.DelayMS, limit.Status = *burst, int(*delay/time.Millisecond), *status
		r := ruleFlags{kind: string(fleet.RuleRateLimit), conditions: *conditions}
		spec, err := r.fromFlags(a, cmd)
		if err != nil {
			return err
		}
		spec.RateLimit = limit
		if err := place.put(a, cmd, spec); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("rules"), client.RuleCreate{Spec: *spec}, func(r fleet.Rule) error {
			return a.say("rate limit %s is added: %s; see it reach the nodes with 'fleetctl ruleset status --wait'", r.ID, limitText(*r.Spec.RateLimit))
		})
	}
	return cmd
}

// units are the lengths of time of a rate, in seconds.
var units = map[string]int{"s": 1, "m": 60, "h": 3600, "d": 86_400}

func parseRate(cmd *cobra.Command, text string) (*fleet.RateLimit, error) {
	count, unit, _ := strings.Cut(text, "/")
	n, err := strconv.Atoi(count)
	if err != nil || units[unit] == 0 {
		return nil, usagef(cmd, "%q is not a rate: write 10/s, 100/m, 1000/h or 5000/d", text)
	}
	return &fleet.RateLimit{Requests: n, PerSeconds: units[unit]}, nil
}

// limitText writes a limit as people do.
func limitText(l fleet.RateLimit) string {
	text := fmt.Sprintf("%d in %ds", l.Requests, max(1, l.PerSeconds))
	for unit, seconds := range units {
		if seconds == max(1, l.PerSeconds) {
			text = fmt.Sprintf("%d/%s", l.Requests, unit)
		}
	}
	if l.Burst > 0 {
		text += fmt.Sprintf(", %d at one time", l.Burst)
	}
	if l.DelayMS > 0 {
		text += ", waits up to " + l.Delay().String()
	}
	if l.Status != 0 {
		text += fmt.Sprintf(", else %d", l.Status)
	}
	return text
}

// rateLimits reads the tenant's rules of that kind.
func rateLimits(cmd *cobra.Command, s *session) ([]client.RuleView, error) {
	var list []client.RuleView
	q := url.Values{"limit": {"100"}}
	for {
		p, err := client.Get[client.Page[client.RuleView]](cmd.Context(), s.Client, s.path("rules"), q)
		if err != nil {
			return nil, err
		}
		list = append(list, slices.DeleteFunc(p.Items, func(r client.RuleView) bool { return r.Spec.Kind != fleet.RuleRateLimit })...)
		if p.Next == "" {
			return list, nil
		}
		q.Set("cursor", p.Next)
	}
}

func countedBy(s fleet.RuleSpec) string {
	if len(s.Point) == 0 {
		return "client"
	}
	return pointText(s.Point)
}

func (a *app) rateLimitList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the rate limits", Args: exactArgs(), Example: "  fleetctl ratelimit list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			list, err := rateLimits(cmd, s)
			if err != nil {
				return err
			}
			if a.json() {
				return a.printValue(client.Page[client.RuleView]{Items: append([]client.RuleView{}, list...)})
			}
			t := newTable(a.Out, "RULE", "LIMIT", "COUNTED BY", "CONDITIONS", "ENDS", "COMMENT")
			for _, r := range list {
				t.row(r.ID, ruleText(r.Spec), countedBy(r.Spec), conditionsText(r.Spec.Conditions), endText(r), r.Spec.Comment)
			}
			return t.flush()
		},
	}
}

// limitStatus is what one limit did lately.
type limitStatus struct {
	Rule    fleet.RuleID `json:"rule"`
	Limit   string       `json:"limit"`
	Refused uint64       `json:"refused"`
	Clients int          `json:"clients"`
	Last    time.Time    `json:"last,omitzero"`
}

// statusEvents bounds the events that a status is made of.
const statusEvents = 1_000

func (a *app) rateLimitStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show how many requests each limit refused lately", Args: exactArgs(), Example: "  fleetctl ratelimit status --since 24h",
		Long: "Show how many requests each limit refused lately, and of how many clients, from the newest 1000 events. Of requests that are refused alike nodes tell of the first few, and count the others.",
	}
	since := cmd.Flags().String("since", "1h", "how far back, such as 1h or 7d")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		from, err := a.parseTime(cmd, *since)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		list, err := rateLimits(cmd, s)
		if err != nil {
			return err
		}
		of, clients := map[string]*limitStatus{}, map[[2]string]bool{}
		out := []*limitStatus{}
		for _, r := range list {
			st := &limitStatus{Rule: r.ID, Limit: ruleText(r.Spec)}
			of[string(r.ID)], out = st, append(out, st)
		}
		q := url.Values{"type": {string(fleet.AttackRateLimit)}, "since": {from.UTC().Format(time.RFC3339)}, "limit": {"100"}}
		for seen := 0; seen < statusEvents; {
			p, err := client.Get[client.Page[fleet.Event]](cmd.Context(), s.Client, s.path("events"), q)
			if err != nil {
				return err
			}
			for _, e := range p.Items {
				if len(e.Rules) == 0 || of[e.Rules[0].ID] == nil {
					continue // a limit that was deleted
				}
				st := of[e.Rules[0].ID]
				st.Refused += e.Hits()
				if key := [2]string{e.Rules[0].ID, e.ClientIP}; !clients[key] {
					clients[key] = true
					st.Clients++
				}
				if e.Time.After(st.Last) {
					st.Last = e.Time
				}
			}
			if seen += len(p.Items); p.Next == "" {
				break
			}
			q.Set("cursor", p.Next)
		}
		if a.json() {
			return a.printValue(map[string]any{"items": out})
		}
		t := newTable(a.Out, "RULE", "LIMIT", "REFUSED", "CLIENTS", "LAST")
		for _, st := range out {
			t.row(st.Rule, st.Limit, st.Refused, st.Clients, a.age(st.Last))
		}
		return t.flush()
	}
	return cmd
}

func (a *app) rateLimitRemove() *cobra.Command {
	return &cobra.Command{
		Use: "rm RULE", Aliases: []string{"delete"}, Short: "Delete a rate limit", Args: exactArgs("RULE"), Example: "  fleetctl ratelimit delete rule-0123456789abcdef", ValidArgsFunction: firstArg(a.completeRules),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.removeOfTenant(cmd, "rate limit "+args[0]+" is deleted", "rules", args[0])
		},
	}
}
