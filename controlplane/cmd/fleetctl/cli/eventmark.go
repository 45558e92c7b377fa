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
		Use: "mark-fp EVENT", Short: "Mark an event as a false positive", Args: exactArgs("EVENT"),
		Long: "Add an expiring rule that ignores the event's attack type at the same host, path and point. If the\n" +
			"event has no point, the rule covers the whole path. A masked path segment (*) matches any segment.\n\n" +
			"The output shows the share of last week's hits that the rule would have suppressed. Use --dry-run to\n" +
			"see that without adding the rule.",
		Example: "  fleetctl event mark-fp n1:0123456789abcdef:17 --dry-run\n  fleetctl event mark-fp n1:0123456789abcdef:17 --comment 'ticket 7' --expires 90d",
	}
	f := cmd.Flags()
	expires := f.String("expires", "30d", "rule expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	comment := f.String("comment", "", "comment to store with the rule")
	dry := f.Bool("dry-run", false, "show the rule's impact without adding it")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if _, _, _, err := fleet.ParseEventID(fleet.EventID(args[0])); err != nil {
			return err
		}
		end, err := a.parseExpiry(cmd, *expires)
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
		point, err := falsePositivePoint(e)
		if err != nil {
			return err
		}
		spec := fleet.RuleSpec{
			Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{e.Type}, Point: point, ExpiresAt: end, Comment: *comment,
			Conditions: []fleet.RuleCondition{
				{Type: fleet.MatchEqual, Point: "host", Value: string(e.Host)},
				// conditions match the decoded path
				{Type: fleet.MatchEqual, Point: "uri", Value: request.Locate(e.Path).Readings[0]},
			},
		}
		if spec.Comment == "" {
			spec.Comment = "false positive: event " + args[0]
		}
		if *dry {
			return call(cmd.Context(), a, s, http.MethodPost, s.path("rules", "impact"), client.RuleImpact{Spec: spec}, a.showRuleImpact)
		}
		return a.addRule(cmd, "rule", "", spec)
	}
	return cmd
}

// falsePositivePoint returns the request point that triggered e. If no rule can be derived from e, the error suggests
// an alternative.
func falsePositivePoint(e fleet.Event) (fleet.Point, error) {
	switch e.Type { //nolint:exhaustive // all other types come from request inspection
	case fleet.AttackRateLimit:
		return nil, fleet.Invalid("event", "%s exceeded rate limit %s and is not a detection: see 'fleetctl ratelimit list'", e.ID, ruleIDs(e))
	case fleet.AttackBlockedSource:
		return nil, fleet.Invalid("event", "%s was blocked by its address %s and is not a detection: see 'fleetctl iplist check %s'", e.ID, e.ClientIP, e.ClientIP)
	case fleet.AttackVPatch:
		return nil, fleet.Invalid("event", "%s was blocked by virtual patch %s, which exclusions do not affect: narrow or delete it, see 'fleetctl vpatch list'", e.ID, ruleIDs(e))
	}
	if strings.Contains(e.Point, mask.Hidden) || strings.HasPrefix(e.Path, mask.Hidden) {
		return nil, fleet.Invalid("event", "the path or parameter name of %s is masked, so no rule can be derived from it: add the rule with 'fleetctl rule add'", e.ID)
	}
	point := request.PointOf(e.Point, e.Parameter)
	if point == nil && e.Point != "" {
		return nil, fleet.Invalid("event", "the point of %s (%s) is ambiguous because a name contains a dot: add the rule with 'fleetctl rule add' and an explicit point", e.ID, e.Point)
	}
	return point, nil
}
