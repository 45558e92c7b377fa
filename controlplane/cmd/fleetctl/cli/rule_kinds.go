package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// scopeFlags select where a rule applies without requiring the point and condition syntax.
type scopeFlags struct{ host, path, parameter, point, comment, expires string }

func newScopeFlags(a *app, cmd *cobra.Command) *scopeFlags {
	p := &scopeFlags{}
	f := cmd.Flags()
	f.StringVar(&p.host, "host", "", "limit to this host (default: all of the tenant's hosts)")
	f.StringVar(&p.path, "path", "", "limit to this path; * matches one segment and ** any number, as in /users/*/orders")
	f.StringVar(&p.parameter, "parameter", "",
		"limit to this parameter name in the query, form, JSON body, cookies or headers")
	f.StringVar(&p.point, "point", "", `limit to this point, as JSON such as [["post"],["json_doc"],["hash","user"]]`)
	f.StringVar(&p.comment, "comment", "", "comment to store with the rule")
	f.StringVar(&p.expires, "expires", "", "rule expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	completeFlag(cmd, "host", a.completeHosts)
	return p
}

// apply copies the flags into spec and validates it.
func (p *scopeFlags) apply(a *app, cmd *cobra.Command, spec *fleet.RuleSpec) error {
	spec.Comment = p.comment
	switch {
	case p.parameter != "" && p.point != "":
		return usagef(cmd, "--parameter and --point are mutually exclusive")
	case p.parameter != "":
		spec.Point = fleet.Point{{"any", p.parameter}}
	case p.point != "":
		if err := fleet.DecodeStrict([]byte(p.point), &spec.Point); err != nil {
			return usagef(cmd,
				`--point %q is not a JSON list of lists such as [["post"],["json_doc"],["hash","user"]]: %v`, p.point, err)
		}
	}
	if p.host != "" {
		spec.Conditions = append(spec.Conditions, fleet.RuleCondition{Type: fleet.MatchEqual, Point: "host", Value: p.host})
	}
	if p.path != "" {
		spec.Conditions = append(spec.Conditions, fleet.RuleCondition{Type: fleet.MatchEqual, Point: "uri", Value: p.path})
	}
	if p.expires != "" {
		var err error
		if spec.ExpiresAt, err = a.parseExpiry(cmd, p.expires); err != nil {
			return err
		}
	}
	return rules.Validate(*spec)
}

// addRule creates a rule. noun names the kind of rule in the output. For a false-positive fix, it also prints the
// impact.
func (a *app) addRule(cmd *cobra.Command, noun, id string, spec fleet.RuleSpec) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	r, err := s.CreateRule(cmd.Context(), s.tenant, apiv1.RuleCreate{ID: fleet.RuleID(id), Spec: spec}, s.record)
	if err != nil {
		return err
	}
	if a.isJSON() {
		return s.printRecorded()
	}
	if err := a.printLine("%s %s added; follow the deployment with 'fleetctl ruleset status --wait'", noun,
		r.ID); err != nil {
		return err
	}
	return a.showImpact(cmd.Context(), s, spec)
}

// kindList returns the list subcommand for one kind of rule.
func (a *app) kindList(name, plural string, kind fleet.RuleKind) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the tenant's " + plural, Example: "  fleetctl " + name + " list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.listRules(cmd, kind) },
	}
}

// listRules lists the tenant's rules, filtered by kind if it is not empty.
func (a *app) listRules(cmd *cobra.Command, kind fleet.RuleKind) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	header := []string{"RULE", "KIND", "DEFINITION", "POINT", "CONDITIONS", "EXPIRES", "COMMENT", "AGE"}
	items, err := s.ListRules(cmd.Context(), s.tenant, client.RuleFilter{Kind: kind}, s.recordItems)
	if err != nil {
		return err
	}
	return printTable(s, items, header, func(r apiv1.RuleView) []any {
		return []any{
			r.ID, r.Spec.Kind, ruleText(r.Spec), pointText(r.Spec.Point), conditionsText(r.Spec.Conditions),
			ruleExpiryText(r), r.Spec.Comment, a.age(r.CreatedAt),
		}
	})
}

const vpatchLong = "A virtual patch blocks an exploit at the edge until the application is fixed. It also blocks in the\n" +
	"monitoring and safe_blocking modes. It is a rule of kind vpatch, so 'fleetctl rule' commands apply " +
	"to it."

func (a *app) vpatchCommand() *cobra.Command {
	return commandGroup("vpatch", "Manage virtual patches", vpatchLong, a.vpatchAdd(),
		a.kindList("vpatch", "virtual patches", fleet.RuleVPatch), a.deleteRule("vpatch", "a virtual patch"))
}

func (a *app) vpatchAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Add a virtual patch", Args: exactArgs(),
		Long: vpatchLong + "\n\n" +
			"A patch blocks attack types (--type) or a pattern (--pattern). With neither, it blocks every request\n" +
			"that has a value at the parameter or point, or every request to the path.",
		Example: "  fleetctl vpatch add --path /items/* --parameter id --type sqli\n  fleetctl vpatch add --host " +
			"shop.example.com --path /search --parameter page --pattern '[^0-9]'\n  fleetctl vpatch add --path " +
			"/debug/** --expires 30d --comment 'until release 7'",
	}
	types := cmd.Flags().StringSlice("type", nil, "comma-separated attack types to block")
	pattern := cmd.Flags().String("pattern", "", "RE2 regular expression to block")
	id := cmd.Flags().String("id", "", "rule ID (default: generated)")
	scope := newScopeFlags(a, cmd)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		spec := fleet.RuleSpec{Kind: fleet.RuleVPatch, Pattern: *pattern}
		for _, t := range *types {
			spec.AttackTypes = append(spec.AttackTypes, fleet.AttackType(t))
		}
		if err := scope.apply(a, cmd, &spec); err != nil {
			return err
		}
		return a.addRule(cmd, "virtual patch", *id, spec)
	}
	return cmd
}

const detectorLong = "A detector extends the managed rules with a custom pattern. Matches are reported under an attack type\n" +
	"and blocked according to the mode. It is a rule of kind regex, so 'fleetctl rule' commands apply to it."

func (a *app) detectorCommand() *cobra.Command {
	return commandGroup("detector", "Manage custom detectors", detectorLong, a.detectorAdd(),
		a.kindList("detector", "custom detectors", fleet.RuleRegex), a.deleteRule("detector", "a custom detector"))
}

func (a *app) detectorAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add PATTERN", Short: "Add a custom detector", Args: exactArgs("PATTERN"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: detectorLong +
			"\n\nStart with --experimental, which reports without blocking. Test it with 'fleetctl rule test --url URL'.",
		Example: "  fleetctl detector add '(?i)union\\s+select' --type sqli --experimental\n  fleetctl detector add " +
			"'cmd=[a-z]+;' --type rce --host shop.example.com --path /admin/**",
	}
	kind := cmd.Flags().String("type", string(fleet.AttackCustom), "attack type to report for matches")
	experimental := cmd.Flags().Bool("experimental", false, "report matches without blocking")
	id := cmd.Flags().String("id", "", "rule ID (default: generated)")
	scope := newScopeFlags(a, cmd)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec := fleet.RuleSpec{
			Kind: fleet.RuleRegex, Pattern: args[0], AttackType: fleet.AttackType(strings.TrimSpace(*kind)),
			Experimental: *experimental,
		}
		if err := scope.apply(a, cmd, &spec); err != nil {
			return err
		}
		return a.addRule(cmd, "detector", *id, spec)
	}
	return cmd
}
