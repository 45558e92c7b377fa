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

func (a *app) tenantUpdatePolicy() *cobra.Command {
	cmd := &cobra.Command{
		Use: "update-policy", Short: "Show or set a customer's update policy", Args: exactArgs(),
		Long: "Show or set when rollouts may update a customer's dedicated node group. Omitted settings are unchanged.\n\n" +
			"If the vendor's policy differs, the more restrictive setting applies. Emergency rollouts ignore the " +
			"ring\n" +
			"and windows, but not a hold.",
		Example: "  fleetctl tenant update-policy --ring 2 --window 'sat,sun 02:00-05:00'\n  fleetctl tenant update-policy --hold 720h --pin 1.4.2\n  fleetctl tenant update-policy --hold 0 --window always",
	}
	f := cmd.Flags()
	ring := f.Int("ring", 0, "release ring, from 0 (first) to 3 (last)")
	texts := f.StringArray("window", nil, "update window in UTC as '[DAY,DAY ]HH:MM-HH:MM', or 'always'; repeatable")
	hold := f.Duration("hold", 0, "duration for which rollouts are held; 0 lifts a hold or pin")
	pin := f.String("pin", "", "release that is exempt from --hold, along with patches and managed rules")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *pin != "" && *hold <= 0 {
			return usagef(cmd, "--pin requires --hold to set its duration")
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
			return get(cmd.Context(), a, s, s.path(), a.showUpdatePolicy)
		}
		t, err := client.Get[fleet.Tenant](cmd.Context(), s.Client, s.path(), nil)
		if err != nil {
			return err
		}
		policy := cmp.Or(t.Spec.UpdatePolicy, &fleet.UpdatePolicy{})
		if f.Changed("ring") {
			policy.Ring = *ring
		}
		if f.Changed("window") {
			policy.Windows = windows
		}
		if *hold > 0 {
			policy.HoldUntil, policy.Pin = a.Now().Add(*hold).UTC(), *pin
		} else if f.Changed("hold") {
			policy.HoldUntil, policy.Pin = time.Time{}, ""
		}
		raw, err := s.Raw(cmd.Context(), http.MethodPut, s.path("update-policy"), nil, policy, client.IfMatch(t))
		if err != nil {
			return err
		}
		return printResponse(a, raw, a.showUpdatePolicy)
	}
	return cmd
}

func (a *app) showUpdatePolicy(t fleet.Tenant) error {
	policy, out := cmp.Or(t.Spec.UpdatePolicy, &fleet.UpdatePolicy{}), newTable(a.Out)
	out.row("ring", policy.Ring)
	if len(policy.Windows) == 0 {
		out.row("window", "always")
	}
	for _, w := range policy.Windows {
		out.row("window", windowText(w)+" UTC")
	}
	if policy.HoldUntil.After(a.Now()) {
		out.row("held until", policy.HoldUntil.Format(time.RFC3339))
		out.row("pinned to", policy.Pin)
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

// parseWindows parses update windows. It accepts only the format of windowText.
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
			return nil, fleet.Invalid("window", "invalid window %q: use a form such as 'sat,sun 02:00-05:00' or 22:00-24:00, and split windows at midnight", text)
		}
		windows = append(windows, w)
	}
	return windows, nil
}
