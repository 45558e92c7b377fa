package cli

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) tenantTerms() *cobra.Command {
	cmd := &cobra.Command{
		Use: "terms", Short: "Show or say when rollouts may reach a customer's own node group", Args: exactArgs(),
		Long: `Show or say when rollouts may reach a node group that a customer has to itself. Where the vendor's policy differs, the more restrictive wins. A
rollout for an emergency passes over ring and windows, and not over a hold. What is not given stays as it is.`,
		Example: "  fleetctl tenant update-policy --ring 2 --window 'sat,sun 02:00-05:00'\n  fleetctl tenant update-policy --hold 720h --pin 1.4.2\n  fleetctl tenant update-policy --hold 0 --window always",
	}
	f := cmd.Flags()
	ring := f.Int("ring", 0, "0 gets releases first, 3 last")
	texts := f.StringArray("window", nil, "when nodes may switch, in UTC: '[DAY,DAY ]HH:MM-HH:MM', or always; repeatable")
	hold := f.Duration("hold", 0, "for how long no rollout goes on; 0 ends a hold or a pin")
	pin := f.String("pin", "", "with --hold: the release that may go on, as do patches and managed rules")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *pin != "" && *hold <= 0 {
			return usagef(cmd, "a pin ends by itself: say when with --hold")
		}
		windows, err := parseWindows(*texts)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc([]string{"ring", "window", "hold"}, f.Changed) {
			return get(cmd.Context(), a, s, s.path(), a.showTerms)
		}
		t, err := client.Get[fleet.Tenant](cmd.Context(), s.Client, s.path(), nil)
		if err != nil {
			return err
		}
		terms := cmp.Or(t.Spec.UpdatePolicy, &fleet.UpdatePolicy{})
		if f.Changed("ring") {
			terms.Ring = *ring
		}
		if f.Changed("window") {
			terms.Windows = windows
		}
		if *hold > 0 {
			terms.HoldUntil, terms.Pin = a.Now().Add(*hold).UTC(), *pin
		} else if f.Changed("hold") {
			terms.HoldUntil, terms.Pin = time.Time{}, ""
		}
		raw, err := s.Raw(cmd.Context(), http.MethodPut, s.path("terms"), nil, terms, client.IfMatch(t))
		if err != nil {
			return err
		}
		return answer(a, raw, a.showTerms)
	}
	return cmd
}

func (a *app) showTerms(t fleet.Tenant) error {
	terms, out := cmp.Or(t.Spec.UpdatePolicy, &fleet.UpdatePolicy{}), newTable(a.Out)
	out.row("ring", terms.Ring)
	if len(terms.Windows) == 0 {
		out.row("window", "always")
	}
	for _, w := range terms.Windows {
		out.row("window", windowText(w)+" UTC")
	}
	if terms.HoldUntil.After(a.Now()) {
		out.row("held until", terms.HoldUntil.Format(time.RFC3339))
		out.row("pinned to", terms.Pin)
	}
	return out.flush()
}

var weekdays = []string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}

const daySpan = "%02d:%02d-%02d:%02d"

func windowText(w fleet.Window) string {
	var days []string
	for _, d := range w.Days {
		days = append(days, strings.ToLower(d.String()[:3]))
	}
	return strings.TrimSpace(strings.Join(days, ",") + " " + fmt.Sprintf(daySpan, w.From/60, w.From%60, w.To/60, w.To%60))
}

// parseWindows reads what windowText writes, and nothing else.
func parseWindows(texts []string) (windows []fleet.Window, err error) {
	if slices.Contains(texts, "always") {
		return nil, nil
	}
	for _, text := range texts {
		w, span := fleet.Window{Owner: fleet.Client}, text
		if days, rest, ok := strings.Cut(text, " "); ok {
			span = rest
			for day := range strings.SplitSeq(days, ",") {
				w.Days = append(w.Days, time.Weekday(slices.Index(weekdays, day)))
			}
		}
		var n [4]int
		_, err := fmt.Sscanf(span, daySpan, &n[0], &n[1], &n[2], &n[3])
		if w.From, w.To = 60*n[0]+n[1], 60*n[2]+n[3]; err != nil || windowText(w) != text || w.From >= w.To {
			return nil, fleet.Invalid("window", "%q is not a window such as 'sat,sun 02:00-05:00' or 22:00-24:00; one over midnight is two", text)
		}
		windows = append(windows, w)
	}
	return windows, nil
}
