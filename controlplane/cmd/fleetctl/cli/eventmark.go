package cli

import (
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

func (a *app) eventMark() *cobra.Command {
	cmd := &cobra.Command{
		Use: "mark-fp EVENT", Short: "Have requests like that of an event not count any more", Args: exact("EVENT"),
		Long: "Mark an event as a false positive: a rule is added by which its attack type does not count any more at the same point of the same\n" +
			"path and host, until it expires; where the event names no point, on the whole path. It is said which share of the last week's hits the rule would have taken out; --dry-run says only that.\n" +
			"A masked path segment (*) matches any segment.",
		Example: "  fleetctl event mark-fp n1:0123456789abcdef:17 --dry-run\n  fleetctl event mark-fp n1:0123456789abcdef:17 --comment 'ticket 7' --expires 90d",
	}
	f := cmd.Flags()
	expires := f.String("expires", "30d", "when the rule ends: a time such as 12h or 30d, or a time such as 2026-12-24T00:00:00Z")
	comment := f.String("comment", "", "why, for whoever reads the rule later")
	dry := f.Bool("dry-run", false, "say what the rule would take out, and add nothing")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if _, _, _, err := fleet.ParseEventID(fleet.EventID(args[0])); err != nil {
			return err
		}
		end, err := a.parseEnd(cmd, *expires)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		e, err := client.Get[fleet.Event](cmd.Context(), s.Client, s.path("events", args[0]), nil)
		if err != nil {
			return err
		}
		point, err := fixable(e)
		if err != nil {
			return err
		}
		spec := fleet.RuleSpec{
			Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{e.Type}, Point: point, ExpiresAt: end, Comment: *comment,
			Conditions: []fleet.RuleCondition{
				{Type: fleet.MatchEqual, Point: "host", Value: string(e.Host)},
				{Type: fleet.MatchEqual, Point: "uri", Value: request.Locate(e.Path).Readings[0]}, // conditions see it decoded
			},
		}
		if spec.Comment == "" {
			spec.Comment = "false positive: event " + args[0]
		}
		if *dry {
			return call(cmd.Context(), a, s, http.MethodPost, s.path("rules", "impact"), client.RuleImpact{Spec: spec}, a.showTouched)
		}
		return a.addRule(cmd, "rule", "", spec)
	}
	return cmd
}

// fixable is the point at which what led to e was found. Where no finding in the request did, it says what to do instead.
func fixable(e fleet.Event) (fleet.Point, error) {
	switch e.Type { //nolint:exhaustive // all others are found in requests
	case fleet.AttackRateLimit:
		return nil, fleet.Invalid("event", "%s came faster than rule %s allows, and nothing was found in it: see 'fleetctl ratelimit list'", e.ID, ruleIDs(e))
	case fleet.AttackBlockedSource:
		return nil, fleet.Invalid("event", "%s was stopped for its address %s, and nothing was found in it: see 'fleetctl iplist check %s'", e.ID, e.ClientIP, e.ClientIP)
	case fleet.AttackVPatch:
		return nil, fleet.Invalid("event", "%s was stopped by the virtual patch %s, which stops requests whatever else does not count: narrow or delete it, see 'fleetctl vpatch list'", e.ID, ruleIDs(e))
	}
	if strings.Contains(e.Point, mask.Hidden) || strings.HasPrefix(e.Path, mask.Hidden) {
		return nil, fleet.Invalid("event", "the path or parameter name of %s is masked, so no rule can be derived from it: add the rule with 'fleetctl rule add'", e.ID)
	}
	point := request.PointOf(e.Point, e.Parameter)
	if point == nil && e.Point != "" {
		return nil, fleet.Invalid("event", "what was found in %s is at %s, where a name has a dot, so that it cannot be told which point that is: add the rule with 'fleetctl rule add' and its point", e.ID, e.Point)
	}
	return point, nil
}
