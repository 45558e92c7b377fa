package cli

import (
	"fmt"
	"regexp"
	"strconv"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// rulesFile is the file format of "rule export" and "rule import".
type rulesFile struct {
	Rules []apiv1.RuleEntry `yaml:"rules"`
}

func (f rulesFile) validate() error {
	seen := map[fleet.RuleID]bool{}
	for i, r := range f.Rules {
		if err := rules.Validate(r.RuleSpec); err != nil {
			e := fleet.AsError(err)
			return fleet.NewError(fleet.ErrInvalid, fmt.Sprintf("rules[%d].%s", i, e.Field), "%s", e.Message)
		}
		if r.ID != "" && seen[r.ID] {
			return fleet.Invalid(fmt.Sprintf("rules[%d].id", i), "duplicate rule ID %s", r.ID)
		}
		seen[r.ID] = true
	}
	return nil
}

func (a *app) ruleUpdate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "update RULE", Short: "Replace a rule's definition", Args: exactArgs("RULE"),
		ValidArgsFunction: firstArg(a.completeRules),
		Long: "Replace a rule's definition from a file or from the flags of 'fleetctl rule add'. " +
			"Omitted fields are reset.",
		Example: "  fleetctl rule update rule-0123456789abcdef -f rule.yaml",
	}
	r := newRuleFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec, err := r.spec(a, cmd)
		if err != nil {
			return err
		}
		if spec == nil {
			return usagef(cmd, "specify a rule file with -f, or the flags of 'fleetctl rule add'")
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		id := fleet.RuleID(args[0])
		get := func(o client.Option) (apiv1.RuleView, error) { return s.GetRule(cmd.Context(), s.tenant, id, o) }
		return modify(get, func(current apiv1.RuleView) error {
			r, err := s.PutRule(cmd.Context(), s.tenant, id, apiv1.RuleUpdate{Spec: *spec}, client.IfMatch(current), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			if err := a.printLine("rule %s updated; follow the deployment with 'fleetctl ruleset status --wait'",
				r.ID); err != nil {
				return err
			}
			return a.showImpact(cmd.Context(), s, *spec)
		})
	}
	return cmd
}

func (a *app) ruleExport() *cobra.Command {
	return &cobra.Command{
		Use: "export", Short: "Export the tenant's rules as YAML", Args: exactArgs(),
		Example: "  fleetctl rule export > rules.yaml",
		Long:    "Print the tenant's rules as YAML for 'fleetctl rule import'. With -o json, print the API objects.",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			all, err := s.ListRules(cmd.Context(), s.tenant, client.RuleFilter{}, s.recordItems)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return a.printJSON([]byte(jsonArray(s.items)))
			}
			file := rulesFile{Rules: []apiv1.RuleEntry{}}
			for _, r := range all {
				file.Rules = append(file.Rules, apiv1.RuleEntry{ID: r.ID, RuleSpec: r.Spec})
			}
			return a.writeRules(file)
		}),
	}
}

func (a *app) writeRules(f rulesFile) error {
	b, err := yaml.MarshalWithOptions(f, yaml.CustomMarshaler(marshalString))
	if err != nil {
		return fmt.Errorf("write rules as YAML: %w", err)
	}
	_, err = a.Out.Write(b)
	return err
}

// plainText matches strings that the YAML library round-trips safely. In other strings, the library may drop tabs and
// carriage returns.
var plainText = regexp.MustCompile(`^[a-zA-Z/][\w /.\[\]-]*$`)

// marshalString encodes a string as a YAML scalar. YAML double-quoted strings support all of Go's escapes.
func marshalString(s string) ([]byte, error) {
	if plainText.MatchString(s) {
		return yaml.Marshal(s)
	}
	return []byte(strconv.Quote(s)), nil
}

func (a *app) ruleImport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import -f FILE", Short: "Import rules from a file atomically", ValidArgsFunction: completeFiles,
		Long: "Atomically import a file in the format of 'fleetctl rule export'. Rules with an existing ID are updated\n" +
			"and the others are added. Missing IDs are generated. --prune deletes rules that are not in the file.\n\n" +
			"An ID belongs to one tenant, so remove the IDs to copy rules to another tenant.",
		Example: "  fleetctl rule import -f rules.yaml --dry-run\n  fleetctl rule import -f rules.yaml --prune --yes " +
			"--reason 'ticket 7'",
	}
	file := cmd.Flags().StringP("file", "f", "", "YAML or JSON file with the rules; - for standard input")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 && *file == "" {
			return usagef(cmd, "pass the file with -f: fleetctl rule import -f %s", args[0])
		}
		return exactArgs()(cmd, args)
	}
	dry := cmd.Flags().Bool("dry-run", false, "show the changes without applying them")
	prune := cmd.Flags().Bool("prune", false, "delete the tenant's rules that are not in the file")
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *file == "" {
			return usagef(cmd, "-f FILE is required")
		}
		b, err := a.readFile("file", *file)
		if err != nil {
			return err
		}
		var f rulesFile
		if err := decodeYAML(*file, b, &f, func() error { return f.validate() }); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		if *prune && !*dry {
			if err := a.confirmRules(cmd, *yes, s.tenant); err != nil {
				return err
			}
		}
		in := apiv1.RuleImport{Rules: f.Rules, Prune: *prune, DryRun: *dry}
		res, err := s.ImportRules(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showImported)
	}
	return cmd
}

func (a *app) showImported(r apiv1.RuleImportResult) error {
	for _, c := range []struct {
		sign string
		ids  []fleet.RuleID
	}{{"+", r.Added}, {"~", r.Changed}, {"-", r.Deleted}} {
		for _, id := range c.ids {
			if err := a.printLine("%s %s", c.sign, id); err != nil {
				return err
			}
		}
	}
	verb := "were"
	if r.DryRun {
		verb = "would be"
	}
	if err := a.printLine("%d rules %s added, %d changed, %d deleted; %d unchanged", len(r.Added), verb, len(r.Changed),
		len(r.Deleted), r.Unchanged); err != nil || r.DryRun || len(r.Added)+len(r.Changed)+len(r.Deleted) == 0 {
		return err
	}
	return a.printLine("follow the deployment with 'fleetctl ruleset status --wait'")
}

func (a *app) modeTenant() *cobra.Command {
	return &cobra.Command{
		Use: "tenant off|monitoring|safe_blocking|block", Short: "Set the tenant's default mode",
		Args: exactArgs("MODE"), ValidArgsFunction: firstArg(completeWords(fleet.Modes...)),
		Long: "Set the default mode for the tenant's hosts in mode inherit. It is stored as a rule of kind mode without\n" +
			"conditions. More specific mode rules take precedence.",
		Example: "  fleetctl mode tenant block\n  fleetctl mode set shop.example.com inherit",
		RunE: func(cmd *cobra.Command, args []string) error {
			m := fleet.Mode(args[0])
			if m.Validate() != nil {
				return usagef(cmd, "invalid mode %q: use off, monitoring, safe_blocking or block", args[0])
			}
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			entry := apiv1.RuleEntry{RuleSpec: fleet.RuleSpec{Kind: fleet.RuleMode, Mode: m, Comment: "tenant default mode"}}
			all, err := s.ListRules(cmd.Context(), s.tenant, client.RuleFilter{})
			if err != nil {
				return err
			}
			for _, r := range all {
				// If there are several default mode rules, the lowest ID takes effect. Rules are listed in ID order.
				if r.Spec.Kind == fleet.RuleMode && len(r.Spec.Conditions) == 0 && !r.Expired && entry.ID == "" {
					entry.ID, entry.Comment = r.ID, r.Spec.Comment
				}
			}
			in := apiv1.RuleImport{Rules: []apiv1.RuleEntry{entry}}
			if _, err := s.ImportRules(cmd.Context(), s.tenant, in, s.record); err != nil {
				return err
			}
			return s.report("tenant default mode set to %s; it applies to hosts in mode inherit", m)
		},
	}
}
