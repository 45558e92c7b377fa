package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// ruleFlags define a rule, either by file or by one flag per field.
type ruleFlags struct {
	file, pattern, attackType, point, comment string
	kind, mode, expires                       string
	conditions, attackTypes, ruleIDs          []string
	experimental                              bool
}

func newRuleFlags(cmd *cobra.Command) *ruleFlags {
	r := &ruleFlags{}
	f := cmd.Flags()
	f.StringVarP(&r.file, "file", "f", "", "YAML or JSON file with the rule; - for standard input")
	f.StringVar(&r.kind, "kind", string(fleet.RuleRegex), "rule kind")
	f.StringSliceVar(&r.attackTypes, "attack-types", nil, "comma-separated attack types to block (vpatch) or ignore (disable_attack_type)")
	f.StringSliceVar(&r.ruleIDs, "rules", nil, "comma-separated IDs of managed rules or detectors to disable")
	f.StringVar(&r.mode, "mode", "", "mode to set, for rules of kind mode")
	f.StringVar(&r.expires, "expires", "", "rule expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	f.StringVar(&r.pattern, "pattern", "", "RE2 regular expression to match")
	f.StringVar(&r.attackType, "type", string(fleet.AttackCustom), "attack type to report for matches")
	f.StringArrayVar(&r.conditions, "condition", nil, "condition as type:point=value, such as equal:host=shop.example.com or absent:query[x]; repeatable")
	f.StringVar(&r.point, "point", "", `point to inspect, as JSON such as [["post"],["json_doc"],["hash","user"]]`)
	f.BoolVar(&r.experimental, "experimental", false, "report matches without blocking")
	f.StringVar(&r.comment, "comment", "", "comment shown with the rule's events")
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "kind", completeWords(fleet.RuleKinds...))
	completeFlag(cmd, "attack-types", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "mode", completeWords(fleet.Modes...))
	return r
}

// spec returns the rule defined by the flags, validated as nodes validate it. It returns nil if no rule flag is set.
func (r *ruleFlags) spec(a *app, cmd *cobra.Command) (*fleet.RuleSpec, error) {
	used := ""
	for _, name := range []string{"pattern", "type", "condition", "point", "experimental", "comment", "kind", "attack-types", "rules", "mode", "expires"} {
		if cmd.Flags().Changed(name) {
			used = name
		}
	}
	if r.file != "" {
		if used != "" {
			return nil, usagef(cmd, "-f and --%s are mutually exclusive", used)
		}
		return r.fromFile(a)
	}
	if r.pattern == "" && !cmd.Flags().Changed("kind") {
		if used != "" {
			return nil, usagef(cmd, "--pattern is required")
		}
		return nil, nil
	}
	switch fleet.RuleKind(r.kind) { //nolint:exhaustive // all other kinds can be defined with flags
	case fleet.RuleRateLimit:
		return nil, usagef(cmd, "create rules of kind rate_limit with 'fleetctl ratelimit add 10/s'")
	case fleet.RuleResponseHeader, fleet.RuleBlockPage:
		return nil, usagef(cmd, "a rule of kind %s must be defined in a file: use -f", r.kind)
	}
	spec, err := r.fromFlags(a, cmd)
	if err != nil {
		return nil, err
	}
	return spec, rules.Validate(*spec)
}

func (r *ruleFlags) fromFile(a *app) (*fleet.RuleSpec, error) {
	b, err := a.readFile("file", r.file)
	if err != nil {
		return nil, err
	}
	spec := &fleet.RuleSpec{}
	return spec, decodeYAML(r.file, b, spec, func() error { return rules.Validate(*spec) })
}

func (r *ruleFlags) fromFlags(a *app, cmd *cobra.Command) (*fleet.RuleSpec, error) {
	spec := &fleet.RuleSpec{
		Kind: fleet.RuleKind(r.kind), Pattern: r.pattern, Experimental: r.experimental, Comment: r.comment, Rules: r.ruleIDs, Mode: fleet.Mode(r.mode),
	}
	if spec.Kind == fleet.RuleRegex || cmd.Flags().Changed("type") {
		spec.AttackType = fleet.AttackType(r.attackType)
	}
	for _, t := range r.attackTypes {
		spec.AttackTypes = append(spec.AttackTypes, fleet.AttackType(t))
	}
	if r.expires != "" {
		var err error
		if spec.ExpiresAt, err = a.parseExpiry(cmd, r.expires); err != nil {
			return nil, err
		}
	}
	for _, text := range r.conditions {
		kind, rest, ok := strings.Cut(text, ":")
		if !ok {
			return nil, usagef(cmd, "invalid condition %q: use --condition type:point=value, such as equal:host=shop.example.com", text)
		}
		c := fleet.RuleCondition{Type: fleet.ConditionType(kind)}
		c.Point, c.Value = cutPoint(rest)
		spec.Conditions = append(spec.Conditions, c)
	}
	if r.point != "" {
		if err := fleet.DecodeStrict([]byte(r.point), &spec.Point); err != nil {
			return nil, usagef(cmd, `--point %q is not a JSON list of lists such as [["post"],["json_doc"],["hash","user"]]: %v`, r.point, err)
		}
	}
	return spec, nil
}

// cutPoint splits "point=value". The name in query[name] may itself contain "=".
func cutPoint(text string) (point, value string) {
	point, value, _ = strings.Cut(text, "=")
	if name, rest, ok := strings.Cut(text, "]"); ok && strings.Contains(point, "[") {
		return name + "]", strings.TrimPrefix(rest, "=")
	}
	return point, value
}
