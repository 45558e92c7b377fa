package cli

import (
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) ruleCommand() *cobra.Command {
	return commandGroup("rule", "Manage a tenant's rules", "", a.ruleAdd(), a.ruleList(), a.ruleShow(), a.ruleUpdate(), a.ruleTest(), a.ruleExplain(), a.ruleSuggest(), a.ruleImport(), a.ruleExport(), a.deleteRule("rule", "a rule"))
}

const ruleAddLong = "Add a rule of one of these kinds:\n\n" +
	"  regex                 detect an RE2 pattern; experimental rules report but never block\n" +
	"  vpatch                block attack types or all matching requests, even in monitoring and " +
	"safe_blocking\n" +
	"  disable_attack_type   ignore attack types to fix a false positive\n" +
	"  disable_rule          ignore managed rules or detectors by ID\n" +
	"  mode                  set the mode of the tenant (no conditions) or of a location (with conditions)\n" +
	"  sensitive_data        mask a point or a pattern\n" +
	"  set_response_header   set a response header\n" +
	"  rate_limit            limit requests per client or per value (see 'fleetctl ratelimit add')\n" +
	"  block_page            set the HTML or JSON block page; supports {{request_id}}, {{host}}, " +
	"{{client_address}}\n\n" +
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
		Example: "  fleetctl rule add -f rule.yaml\n  fleetctl rule add --pattern '(?i)union\\s+select' --type sqli --condition equal:host=shop.example.com\n  fleetctl rule add --kind disable_attack_type --attack-types xss --point '[[\"post\"]]' --condition equal:uri=/blog/edit --expires 30d",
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
	cmd := &cobra.Command{Use: "list", Short: "List the tenant's rules", Example: "  fleetctl rule list\n  fleetctl rule list --kind mode", Args: exactArgs()}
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
		Use: "show RULE", Short: "Show a rule", Example: "  fleetctl rule show rule-0123456789abcdef", Args: exactArgs("RULE"), ValidArgsFunction: firstArg(a.completeRules),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("rules", args[0]), func(r client.RuleView) error {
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
			})
		},
	}
}

// deleteRule returns the delete subcommand for the command group name.
func (a *app) deleteRule(name, noun string) *cobra.Command {
	return &cobra.Command{
		Use: "delete RULE", Aliases: []string{"rm"}, Short: "Delete " + noun, Example: "  fleetctl " + name + " delete rule-0123456789abcdef", Args: exactArgs("RULE"), ValidArgsFunction: firstArg(a.completeRules),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			path := s.path("rules", args[0])
			before, err := s.Raw(cmd.Context(), http.MethodGet, path, nil, nil)
			if err != nil {
				return err
			}
			return a.deleteIfUnchanged(cmd.Context(), s, path, nil, before, "rule "+args[0]+" deleted")
		},
	}
}

func (a *app) ruleTest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "test", Short: "Show which rules a request would match", Args: exactArgs(),
		Long: "Test a request against the tenant's stored rules, or against a rule from a file or flags. The request\n" +
			"is not sent to the host. For a false-positive fix, show the share of last week's events that it would\n" +
			"suppress. Use 'fleetctl rule explain' for a full analysis.",
		Example: "  fleetctl rule test --url 'https://shop.example.com/?q=1+union+select'\n  fleetctl rule test -f rule.yaml --url https://shop.example.com/ --data @body.json --header 'Content-Type: application/json'",
	}
	r := newRuleFlags(cmd)
	var in client.RuleTest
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
			return call(cmd.Context(), a, s, http.MethodPost, s.path("rules", "impact"), client.RuleImpact{Spec: *in.Spec}, a.showRuleImpact)
		}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("rules", "test"), in, a.showMatches)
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

func (a *app) showMatches(p client.Page[client.RuleMatch]) error {
	if len(p.Items) == 0 {
		return a.printLine("no rule matches")
	}
	t := newTable(a.Out, "RULE", "TYPE", "POINT", "PARAMETER")
	for _, m := range p.Items {
		t.row(m.Rule, m.AttackType, pointText(m.Point), m.Parameter)
	}
	return t.flush()
}
