package cli

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// placeFlags say where a rule looks in words that need no knowledge of points and conditions.
type placeFlags struct{ host, path, parameter, point, comment, expires string }

func newPlaceFlags(a *app, cmd *cobra.Command) *placeFlags {
	p := &placeFlags{}
	f := cmd.Flags()
	f.StringVar(&p.host, "host", "", "only requests to this host (default all hosts of the tenant)")
	f.StringVar(&p.path, "path", "", "only requests to this path; * stands for one part of it, ** for any number, as in /users/*/orders")
	f.StringVar(&p.parameter, "parameter", "", "only what is given to this name: in the query, a form, JSON, a cookie or a header")
	f.StringVar(&p.point, "point", "", `only this point, JSON such as [["post"],["json_doc"],["hash","user"]]`)
	f.StringVar(&p.comment, "comment", "", "what it is for")
	f.StringVar(&p.expires, "expires", "", "when it ends: in a time such as 12h or 30d, or at a time such as 2026-12-24T00:00:00Z")
	completeFlag(cmd, "host", a.completeHosts)
	return p
}

// put writes what the flags say into spec.
func (p *placeFlags) put(a *app, cmd *cobra.Command, spec *fleet.RuleSpec) error {
	spec.Comment = p.comment
	switch {
	case p.parameter != "" && p.point != "":
		return usagef(cmd, "give --parameter or --point, not both")
	case p.parameter != "":
		spec.Point = fleet.Point{{"any", p.parameter}}
	case p.point != "":
		if err := fleet.DecodeStrict([]byte(p.point), &spec.Point); err != nil {
			return usagef(cmd, `--point %q is not a JSON list of lists such as [["post"],["json_doc"],["hash","user"]]: %v`, p.point, err)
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
		if spec.ExpiresAt, err = a.parseEnd(cmd, p.expires); err != nil {
			return err
		}
	}
	return rules.Validate(*spec)
}

// addRule adds the rule that spec describes, says so in the words of its kind, and what a false-positive fix takes out.
func (a *app) addRule(cmd *cobra.Command, what, id string, spec fleet.RuleSpec) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	return call(cmd.Context(), a, s, http.MethodPost, s.path("rules"), client.RuleCreate{ID: fleet.RuleID(id), Spec: spec}, func(r fleet.Rule) error {
		if err := a.printLine("%s %s is added; see it reach the nodes with 'fleetctl ruleset status --wait'", what, r.ID); err != nil {
			return err
		}
		return a.showImpact(cmd.Context(), s, spec)
	})
}

// kindList is the list of a command that is about one kind of rule.
func (a *app) kindList(name, many string, kind fleet.RuleKind) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the tenant's " + many, Example: "  fleetctl " + name + " list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.listRules(cmd, kind) },
	}
}

// listRules lists the tenant's rules, all or of one kind.
func (a *app) listRules(cmd *cobra.Command, kind fleet.RuleKind) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	l := listing{path: s.path("rules"), cursor: "cursor"}
	if kind != "" {
		l.query = url.Values{"kind": {string(kind)}}
	}
	header := []string{"RULE", "KIND", "WHAT", "POINT", "CONDITIONS", "ENDS", "COMMENT", "AGE"}
	return printList(cmd.Context(), a, s, l, header, func(r client.RuleView) []any {
		return []any{r.ID, r.Spec.Kind, ruleText(r.Spec), pointText(r.Spec.Point), conditionsText(r.Spec.Conditions), endText(r), r.Spec.Comment, a.age(r.CreatedAt)}
	})
}

const vpatchLong = `A virtual patch closes a hole of an application at the edge until the application itself is mended. It blocks in the modes
monitoring and safe_blocking too. It is a rule of kind vpatch: 'fleetctl rule show|update|explain' work on it as well.`

func (a *app) vpatchCommand() *cobra.Command {
	return commandGroup("vpatch", "Virtual patches", vpatchLong, a.vpatchAdd(), a.kindList("vpatch", "virtual patches", fleet.RuleVPatch), a.deleteRule("vpatch", "a virtual patch"))
}

func (a *app) vpatchAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Block something that an application cannot stand", Args: exactArgs(),
		Long: vpatchLong + `

It stops attack types (--type), or what matches a pattern (--pattern). With neither, every request that has a value at the
parameter or point is blocked, or every request to the path.`,
		Example: "  fleetctl vpatch add --path /items/* --parameter id --type sqli\n  fleetctl vpatch add --host shop.example.com --path /search --parameter page --pattern '[^0-9]'\n  fleetctl vpatch add --path /debug/** --expires 30d --comment 'until release 7'",
	}
	types := cmd.Flags().StringSlice("type", nil, "attack types that it stops; several by commas")
	pattern := cmd.Flags().String("pattern", "", "RE2 regular expression of what it stops")
	id := cmd.Flags().String("id", "", "id of the rule (default made by the control plane)")
	place := newPlaceFlags(a, cmd)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		spec := fleet.RuleSpec{Kind: fleet.RuleVPatch, Pattern: *pattern}
		for _, t := range *types {
			spec.AttackTypes = append(spec.AttackTypes, fleet.AttackType(t))
		}
		if err := place.put(a, cmd, &spec); err != nil {
			return err
		}
		return a.addRule(cmd, "virtual patch", *id, spec)
	}
	return cmd
}

const detectorLong = `A detector finds what the managed rules do not know: a pattern of your own, reported under an attack type, and blocked as the
mode says. It is a rule of kind regex: 'fleetctl rule show|update|explain' work on it as well.`

func (a *app) detectorCommand() *cobra.Command {
	return commandGroup("detector", "Own detectors", detectorLong, a.detectorAdd(), a.kindList("detector", "own detectors", fleet.RuleRegex), a.deleteRule("detector", "an own detector"))
}

func (a *app) detectorAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add PATTERN", Short: "Look for a pattern in requests", Args: exactArgs("PATTERN"), ValidArgsFunction: completeWords[string](),
		Long: detectorLong + `

Begin with --experimental: it reports and never blocks. 'fleetctl rule test --url URL' says whether a request matches.`,
		Example: "  fleetctl detector add '(?i)union\\s+select' --type sqli --experimental\n  fleetctl detector add 'cmd=[a-z]+;' --type rce --host shop.example.com --path /admin/**",
	}
	kind := cmd.Flags().String("type", string(fleet.AttackCustom), "attack type of what matches")
	experimental := cmd.Flags().Bool("experimental", false, "report, never block")
	id := cmd.Flags().String("id", "", "id of the rule (default made by the control plane)")
	place := newPlaceFlags(a, cmd)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: args[0], AttackType: fleet.AttackType(strings.TrimSpace(*kind)), Experimental: *experimental}
		if err := place.put(a, cmd, &spec); err != nil {
			return err
		}
		return a.addRule(cmd, "detector", *id, spec)
	}
	return cmd
}
