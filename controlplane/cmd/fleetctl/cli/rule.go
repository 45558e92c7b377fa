package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func (a *app) ruleCommand() *cobra.Command {
	return commandGroup("rule", "Manage a tenant's rules", "", a.ruleAdd(), a.ruleList(), a.ruleShow(), a.ruleUpdate(),
		a.ruleTest(), a.ruleExplain(), a.ruleSuggest(), a.ruleImport(), a.ruleExport(), a.deleteRule("rule", "a rule"))
}

const ruleAddLong = "Add a rule of one of these kinds:\n\n" +
	"  regex                 detect an RE2 pattern; experimental rules report but never block\n" +
	"  vpatch                block attack types or all matching requests, even in monitoring and safe_blocking\n" +
	"  disable_attack_type   ignore attack types to fix a false positive\n" +
	"  disable_rule          ignore managed rules or detectors by ID\n" +
	"  mode                  set the mode of the tenant (no conditions) or of a location (with conditions)\n" +
	"  sensitive_data        mask a point or a pattern\n" +
	"  set_response_header   set a response header\n" +
	"  rate_limit            limit requests per client or per value (see 'fleetctl ratelimit add')\n" +
	"  block_page            set the HTML or JSON block page; supports {{request_id}}, {{host}}, {{client_address}}\n\n" +
	"Define the rule with flags or in a YAML or JSON file:\n\n" +
	"  kind: regex\n" +
	"  attack_type: sqli\n" +
	"  pattern: (?i)union\\s+select\n" +
	"  conditions:\n" +
	"    - {type: equal, point: host, value: shop.example.com}\n" +
	"  point: [[post], [json_doc], [hash, query]]\n" +
	"  comment: union select in the search\n\n" +
	"Response headers and block pages require a file:\n\n" +
	"  {kind: set_response_header, header: X-Frame-Options, value: DENY}\n" +
	"  {kind: block_page, page: {content_type: text/html, body: \"<h1>Blocked</h1><p>{{request_id}}</p>\"}}\n\n" +
	"Without a point, a rule inspects the path, all arguments and all header values. Without conditions, it\n" +
	"applies to all of the tenant's requests. Branches with more conditions inherit rules, and the most\n" +
	"specific of conflicting rules applies. Set expires_at (--expires) for a temporary rule.\n\n" +
	"For a false-positive fix, the output shows the share of last week's events that it would have " +
	"suppressed."

func (a *app) ruleAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Add a rule", Long: ruleAddLong, Args: exactArgs(),
		Example: "  fleetctl rule add -f rule.yaml\n  fleetctl rule add --pattern '(?i)union\\s+select' --type sqli " +
			"--condition equal:host=shop.example.com\n  fleetctl rule add --kind disable_attack_type --attack-types " +
			"xss --point '[[\"post\"]]' --condition equal:uri=/blog/edit --expires 30d",
	}
	r := newRuleFlags(cmd)
	id := cmd.Flags().String("id", "", "rule ID (default: generated)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		spec, err := r.spec(a, cmd)
		if err != nil {
			return err
		}
		if spec == nil {
			return usagef(cmd, "specify --pattern, or a rule file with -f")
		}
		return a.addRule(cmd, "rule", *id, *spec)
	}
	return cmd
}

func (a *app) ruleList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the tenant's rules",
		Example: "  fleetctl rule list\n  fleetctl rule list --kind mode", Args: exactArgs(), Annotations: allowStale(),
	}
	kind := cmd.Flags().String("kind", "", "filter by rule kind")
	completeFlag(cmd, "kind", completeWords(fleet.RuleKinds...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return a.listRules(cmd, fleet.RuleKind(*kind)) }
	return cmd
}

// pointText formats a point, such as post.json_doc.hash:name.
func pointText(p fleet.Point) string {
	parts := make([]string, len(p))
	for i, step := range p {
		parts[i] = strings.Join(step, ":")
	}
	return strings.Join(parts, ".")
}

// conditionsText formats conditions in the syntax of --condition.
func conditionsText(cs []fleet.RuleCondition) string {
	parts := make([]string, len(cs))
	for i, c := range cs {
		parts[i] = string(c.Type) + ":" + c.Point
		if c.Type != fleet.MatchAbsent {
			parts[i] += "=" + c.Value
		}
	}
	return strings.Join(parts, " ")
}

func (a *app) ruleShow() *cobra.Command {
	return &cobra.Command{
		Use: "show RULE", Short: "Show a rule", Example: "  fleetctl rule show rule-0123456789abcdef",
		Args: exactArgs("RULE"), Annotations: allowStale(), ValidArgsFunction: firstArg(a.completeRules),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			r, err := s.GetRule(cmd.Context(), s.tenant, fleet.RuleID(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out)
			t.row("rule", r.ID)
			t.row("kind", r.Spec.Kind)
			t.row("definition", ruleText(r.Spec))
			t.row("point", pointText(r.Spec.Point))
			t.row("conditions", conditionsText(r.Spec.Conditions))
			t.row("expires", ruleExpiryText(r))
			t.row("comment", r.Spec.Comment)
			t.row("created", a.age(r.CreatedAt))
			if r.Change != nil {
				t.row("change", r.Change)
			}
			return t.flush()
		}),
	}
}

// deleteRule returns the delete subcommand of the named command group.
func (a *app) deleteRule(name, noun string) *cobra.Command {
	return &cobra.Command{
		Use: "delete RULE", Short: "Delete " + noun, Example: "  fleetctl " + name + " delete rule-0123456789abcdef",
		Args: exactArgs("RULE"), ValidArgsFunction: firstArg(a.completeRules),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			return s.deleteRule(cmd.Context(), "rule", fleet.RuleID(args[0]))
		}),
	}
}

// deleteRule deletes a rule at its current revision. noun names the kind of rule in the output.
func (s *session) deleteRule(ctx context.Context, noun string, id fleet.RuleID) error {
	get := func(o client.Option) (apiv1.RuleView, error) { return s.GetRule(ctx, s.tenant, id, o) }
	return modify(get, func(current apiv1.RuleView) error {
		if err := s.DeleteRule(ctx, s.tenant, id, client.IfMatch(current), s.record); err != nil {
			return err
		}
		return s.report("%s %s deleted", noun, id)
	})
}

func (a *app) ruleTest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "test", Short: "Show which rules a request would match", Args: exactArgs(),
		Long: "Test a request against the tenant's stored rules, or against a rule from a file or flags. The request\n" +
			"is not sent to the host. For a false-positive fix, show the share of last week's events that it would\n" +
			"suppress. Use 'fleetctl rule explain' for a full analysis.",
		Example: "  fleetctl rule test --url 'https://shop.example.com/?q=1+union+select'\n  fleetctl rule test -f " +
			"rule.yaml --url https://shop.example.com/ --data @body.json --header 'Content-Type: application/json'",
	}
	r := newRuleFlags(cmd)
	var in apiv1.RuleTest
	cmd.Flags().StringVar(&in.URL, "url", "", "absolute URL of the request")
	cmd.Flags().StringVar(&in.Method, "method", "", "request method (default GET, or POST with --data)")
	headers := cmd.Flags().StringArray("header", nil, "header as 'Name: value'; repeatable")
	data := cmd.Flags().String("data", "", "request body, or @FILE")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if in.URL == "" {
			return usagef(cmd, "--url is required, such as https://shop.example.com/?q=x")
		}
		var err error
		if in.Spec, err = r.spec(a, cmd); err != nil {
			return err
		}
		if in.Header, err = parseHeaders(cmd, *headers); err != nil {
			return err
		}
		if in.Body = *data; strings.HasPrefix(*data, "@") {
			b, err := a.readFile("data", (*data)[1:])
			if err != nil {
				return err
			}
			in.Body = string(b)
		}
		if in.Method == "" && cmd.Flags().Changed("data") {
			in.Method = http.MethodPost
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		if in.Spec != nil && isFalsePositiveFix(*in.Spec) {
			res, err := s.EstimateRuleImpact(cmd.Context(), s.tenant, apiv1.RuleImpact{Spec: *in.Spec}, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showRuleImpact)
		}
		res, err := s.TestRules(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showMatches)
	}
	return cmd
}

func parseHeaders(cmd *cobra.Command, texts []string) (map[string][]string, error) {
	h := http.Header{}
	for _, text := range texts {
		name, value, ok := strings.Cut(text, ":")
		if !ok || strings.TrimSpace(name) == "" {
			return nil, usagef(cmd, "invalid header %q: use --header 'Name: value'", text)
		}
		h.Add(strings.TrimSpace(name), strings.TrimSpace(value))
	}
	return h, nil
}

func (a *app) showMatches(matches []apiv1.RuleMatch) error {
	if len(matches) == 0 {
		return a.printLine("no rule matches")
	}
	t := newTable(a.Out, "RULE", "TYPE", "POINT", "PARAMETER")
	for _, m := range matches {
		t.row(m.Rule, m.AttackType, pointText(m.Point), m.Parameter)
	}
	return t.flush()
}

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
	f.StringSliceVar(&r.attackTypes, "attack-types", nil,
		"comma-separated attack types to block (vpatch) or ignore (disable_attack_type)")
	f.StringSliceVar(&r.ruleIDs, "rules", nil, "comma-separated IDs of managed rules or detectors to disable")
	f.StringVar(&r.mode, "mode", "", "mode to set, for rules of kind mode")
	f.StringVar(&r.expires, "expires", "", "rule expiry, relative (12h, 30d) or absolute (2026-12-24T00:00:00Z)")
	f.StringVar(&r.pattern, "pattern", "", "RE2 regular expression to match")
	f.StringVar(&r.attackType, "type", string(fleet.AttackCustom), "attack type to report for matches")
	f.StringArrayVar(&r.conditions, "condition", nil,
		"condition as type:point=value, such as equal:host=shop.example.com or absent:query[x]; repeatable")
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
	for _, name := range []string{
		"pattern", "type", "condition", "point", "experimental", "comment", "kind", "attack-types", "rules",
		"mode", "expires",
	} {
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
		Kind: fleet.RuleKind(r.kind), Pattern: r.pattern, Experimental: r.experimental, Comment: r.comment,
		Rules: r.ruleIDs, Mode: fleet.Mode(r.mode),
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
			return nil, usagef(cmd,
				"invalid condition %q: use --condition type:point=value, such as equal:host=shop.example.com", text)
		}
		c := fleet.RuleCondition{Type: fleet.ConditionType(kind)}
		c.Point, c.Value = cutPoint(rest)
		spec.Conditions = append(spec.Conditions, c)
	}
	if r.point != "" {
		if err := fleet.DecodeStrict([]byte(r.point), &spec.Point); err != nil {
			return nil, usagef(cmd,
				`--point %q is not a JSON list of lists such as [["post"],["json_doc"],["hash","user"]]: %v`, r.point, err)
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

// ruleText summarizes a rule's definition.
func ruleText(s fleet.RuleSpec) string {
	types := make([]string, len(s.AttackTypes))
	for i, t := range s.AttackTypes {
		types[i] = string(t)
	}
	switch s.Kind {
	case fleet.RuleRegex:
		text := string(s.AttackType) + " " + s.Pattern
		if s.Experimental {
			text = "experimental " + text
		}
		return text
	case fleet.RuleVPatch:
		if len(types) > 0 {
			return "blocks " + joinComma(types)
		}
		return strings.TrimSpace("blocks all " + s.Pattern)
	case fleet.RuleDisableAttackType:
		return joinComma(types)
	case fleet.RuleDisableRule:
		return joinComma(s.Rules)
	case fleet.RuleMode:
		return string(s.Mode)
	case fleet.RuleResponseHeader:
		return s.Header + ": " + s.Value
	case fleet.RuleBlockPage:
		if s.Page != nil {
			return fmt.Sprintf("%s of %d bytes", s.Page.ContentType, len(s.Page.Body))
		}
	case fleet.RuleRateLimit:
		if s.RateLimit != nil {
			return limitText(*s.RateLimit)
		}
	case fleet.RuleSensitiveData:
		return cmp.Or(s.Pattern, "the whole value")
	}
	return s.Pattern
}

// ruleExpiryText formats a rule's expiry time, or returns "" if it has none.
func ruleExpiryText(r apiv1.RuleView) string {
	switch {
	case r.Expired:
		return "expired " + r.Spec.ExpiresAt.UTC().Format(time.RFC3339)
	case r.Spec.ExpiresAt.IsZero():
		return ""
	}
	return r.Spec.ExpiresAt.UTC().Format(time.RFC3339)
}

// parseExpiry parses an RFC 3339 time or a duration from now, such as "12h" or "30d".
func (a *app) parseExpiry(cmd *cobra.Command, text string) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t.UTC(), nil
	}
	ago, err := a.parseTime(cmd, text)
	now := a.Now()
	if err != nil || !ago.Before(now) {
		return time.Time{}, usagef(cmd,
			"invalid --expires %q: use a duration such as 12h or 30d, or a timestamp such as 2026-12-24T00:00:00Z", text)
	}
	return now.Add(now.Sub(ago)).UTC().Truncate(time.Second), nil
}

func isFalsePositiveFix(s fleet.RuleSpec) bool {
	return s.Kind == fleet.RuleDisableAttackType || s.Kind == fleet.RuleDisableRule
}

// showImpact prints the hits that a false-positive fix would have suppressed. It does nothing for other rules.
func (a *app) showImpact(ctx context.Context, s *session, spec fleet.RuleSpec) error {
	if !isFalsePositiveFix(spec) || a.isJSON() {
		return nil
	}
	res, err := s.EstimateRuleImpact(ctx, s.tenant, apiv1.RuleImpact{Spec: spec}, s.record)
	if err != nil {
		return err
	}
	return printResult(s, res, a.showRuleImpact)
}

func (a *app) showRuleImpact(t apiv1.RuleImpactResult) error {
	share := fmt.Sprintf("%d of %d", t.MatchedHits, t.Events)
	if t.Partial {
		share += " (the newest)"
	}
	if err := a.printLine("suppresses findings in %s hits of the last %d days: %.1f %%", share, t.Days,
		100*t.Share); err != nil {
		return err
	}
	for _, id := range t.Examples {
		if err := a.printLine("  %s", id); err != nil {
			return err
		}
	}
	return nil
}

// failFlag registers --fail and returns its parser. The parser returns a function that updates a policy, or nil if the
// flag is not set.
func failFlag(cmd *cobra.Command) func(*cobra.Command) (func(fleet.FailPolicy) (fleet.FailPolicy, error), error) {
	given := cmd.Flags().StringToString("fail", nil,
		"forward (CAUSE=open) or reject (CAUSE=close) requests that cannot be inspected; causes are timeout (default "+
			"close), engine_error, over_limit and config_not_loaded (default open)")
	return func(cmd *cobra.Command) (func(fleet.FailPolicy) (fleet.FailPolicy, error), error) {
		change := func(p fleet.FailPolicy) (fleet.FailPolicy, error) {
			for _, cause := range fleet.FailCauses {
				a, ok := (*given)[string(cause)]
				if !ok {
					continue
				}
				var err error
				if p, err = p.With(cause, fleet.FailAction(a)); err != nil {
					return p, err
				}
			}
			return p, nil
		}
		for cause, action := range *given {
			if _, err := (fleet.FailPolicy{}).With(fleet.FailCause(cause), fleet.FailAction(action)); err != nil ||
				action == "" {
				return nil, usagef(cmd,
					"invalid --fail %s=%s: use engine_error, over_limit, timeout or config_not_loaded with =open or =close",
					cause, action)
			}
		}
		if len(*given) == 0 {
			return nil, nil
		}
		return change, nil
	}
}

// failText lists the actions of a fail policy that differ from the default. It returns "" if there are none.
func failText(p fleet.FailPolicy) string {
	var changed []string
	for _, cause := range fleet.FailCauses {
		if action := p.ActionFor(cause); action != (fleet.FailPolicy{}).ActionFor(cause) {
			changed = append(changed, string(cause)+"="+string(action))
		}
	}
	return strings.Join(changed, ", ")
}

func (a *app) completeRules(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.tenantSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.RuleView, error) {
			return s.ListRules(ctx, s.tenant, client.RuleFilter{}, limit)
		}, func(v apiv1.RuleView) string { return string(v.ID) })
}
