package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

const maskLong = "Masks hide sensitive values in events, traces and the node's own disk. Requests reach the origin\n" +
	"unchanged. Passwords, tokens, email addresses, card numbers, cookies and similar values are always\n" +
	"masked, by name or by format. Add a custom mask, a rule of kind sensitive_data, for other data."

func (a *app) maskCommand() *cobra.Command {
	return commandGroup("mask", "Manage data masking rules", maskLong, a.maskAdd(),
		a.kindList("mask", "custom masks", fleet.RuleSensitiveData), a.deleteRule("mask", "a custom mask"),
		a.maskTest(), a.maskCoverage())
}

// maskFlags holds the flags that define a mask.
type maskFlags struct {
	scope   *scopeFlags
	pattern string
}

func newMaskFlags(a *app, cmd *cobra.Command) *maskFlags {
	m := &maskFlags{scope: newScopeFlags(a, cmd)}
	cmd.Flags().StringVar(&m.pattern, "pattern", "",
		"RE2 regular expression; mask only the matches instead of the whole value")
	return m
}

// spec returns the mask defined by the flags, or nil if none of --parameter, --point and --pattern is set.
func (m *maskFlags) spec(cmd *cobra.Command, a *app) (*fleet.RuleSpec, error) {
	if m.scope.parameter == "" && m.scope.point == "" && m.pattern == "" {
		return nil, nil
	}
	spec := &fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Pattern: m.pattern}
	return spec, m.scope.apply(a, cmd, spec)
}

func (a *app) maskAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Mask a parameter, a point or a pattern", Long: maskLong, Args: exactArgs(),
		Example: "  fleetctl mask add --parameter customer_number\n  fleetctl mask add --pattern 'K-[0-9]{6}' " +
			"--comment 'numbers of contracts'\n  fleetctl mask add --host shop.example.com --point " +
			"'[[\"post\"],[\"json_doc\"],[\"hash\",\"address\"]]'",
	}
	id := cmd.Flags().String("id", "", "rule ID (default: generated)")
	m := newMaskFlags(a, cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		spec, err := m.spec(cmd, a)
		if err != nil {
			return err
		}
		if spec == nil {
			return usagef(cmd, "specify --parameter, --point or --pattern")
		}
		return a.addRule(cmd, "mask", *id, *spec)
	}
	return cmd
}

func (a *app) maskTest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "test", Short: "Show a request before and after masking", Args: exactArgs(),
		Long: `Show each value of a request before and after masking. An event contains only a short excerpt of the value that matched a
rule, and never more than AFTER shows. Use --parameter, --point or --pattern to try a mask before adding it. The request is
sent to the control plane and is not stored.`,
		Example: "  fleetctl mask test --curl \"curl 'https://shop.example.com/login' -d " +
			"'user=alice&password=secret'\"\n  fleetctl mask test --request request.txt --parameter customer_number",
	}
	r, m := newRequestFlags(cmd), newMaskFlags(a, cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := apiv1.MaskTest{}
		var err error
		if in.Request, err = r.read(a, cmd); err != nil {
			return err
		}
		if err := in.Request.Validate(); err != nil {
			return err
		}
		if in.Spec, err = m.spec(cmd, a); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		res, err := s.TestMasks(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showMasked)
	}
	return cmd
}

// maskReasons maps a built-in masking cause to its description.
var maskReasons = map[string]string{
	"default": "always masked", "unparsed": "could not be parsed", "nested": "contains a masked value",
	"text":      "contains a secret",
	"container": "only the matching field is sent", "missing": "everything is masked",
}

func (a *app) showMasked(m apiv1.MaskTestResult) error {
	t := newTable(a.Out, "POINT", "BEFORE", "AFTER", "REASON")
	for _, v := range m.Values {
		reason := maskReasons[v.By]
		if reason == "" && v.By != "" {
			reason = "rule " + v.By
		}
		t.row(v.Point, v.Before, v.After, reason)
	}
	if err := t.flush(); err != nil {
		return err
	}
	return a.printLine("\nAn event for this request would contain: %s %s, masked %s", m.Method, m.Path,
		orNone(strings.Join(m.MaskedPoints, ", ")))
}

func (a *app) maskCoverage() *cobra.Command {
	return &cobra.Command{
		Use: "coverage", Short: "List unmasked parameters that look sensitive", Args: exactArgs(),
		Long: "List parameters whose names suggest credentials or personal data and that no mask covers. Nodes collect\n" +
			"parameter names, never values, and report a name after three clients have sent it.",
		Example: "  fleetctl mask coverage",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			res, err := s.GetMaskCoverage(cmd.Context(), s.tenant, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showCoverage)
		}),
	}
}

func (a *app) showCoverage(c apiv1.MaskCoverage) error {
	summary := fmt.Sprintf("%d endpoints observed in %d requests over %s", c.Endpoints, c.Requests, a.age(c.Since))
	if c.Endpoints == 0 {
		return a.printLine("no endpoints observed yet: nodes report an endpoint after three clients have used it")
	}
	if len(c.Gaps) == 0 {
		return a.printLine("all parameters that look sensitive are masked; %s", strings.Replace(summary, " ago", "", 1))
	}
	t := newTable(a.Out, "HOST", "METHOD", "PATH", "PARAMETER", "KEYWORD", "SUGGESTED COMMAND")
	for _, g := range c.Gaps {
		t.row(g.Host, g.Method, g.Path, g.Point, g.Word, "fleetctl mask add --parameter "+g.Name)
	}
	if err := t.flush(); err != nil {
		return err
	}
	return a.printLine("\n%s", strings.Replace(summary, " ago", "", 1))
}

func orNone(s string) string {
	if s == "" {
		return "nothing"
	}
	return s
}
