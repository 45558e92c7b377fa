package cli

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const maskLong = `Masks hide values in everything that leaves a node: events, traces, what the node keeps on its own disk. The application
gets its requests unchanged. Passwords, tokens, e-mail addresses, card numbers, cookies and similar values are always
masked, by name or by shape. Add your own mask for other sensitive data. It is a rule of kind sensitive_data.`

func (a *app) maskCommand() *cobra.Command {
	return commandGroup("mask", "What does not leave the nodes", maskLong, a.maskAdd(), a.kindList("mask", "own masks", fleet.RuleSensitiveData), a.deleteRule("mask", "an own mask"), a.maskTest(), a.maskCoverage())
}

// maskFlags describe a mask.
type maskFlags struct {
	place   *placeFlags
	pattern string
}

func newMaskFlags(a *app, cmd *cobra.Command) *maskFlags {
	m := &maskFlags{place: newPlaceFlags(a, cmd)}
	cmd.Flags().StringVar(&m.pattern, "pattern", "", "RE2 regular expression: hide what matches, and not the whole value")
	return m
}

// spec is the mask that the flags describe, nil if they describe none.
func (m *maskFlags) spec(cmd *cobra.Command, a *app) (*fleet.RuleSpec, error) {
	if m.place.parameter == "" && m.place.point == "" && m.pattern == "" {
		return nil, nil
	}
	spec := &fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Pattern: m.pattern}
	return spec, m.place.put(a, cmd, spec)
}

func (a *app) maskAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Hide a parameter, a point or a pattern", Long: maskLong, Args: exactArgs(),
		Example: "  fleetctl mask add --parameter customer_number\n  fleetctl mask add --pattern 'K-[0-9]{6}' --comment 'numbers of contracts'\n  fleetctl mask add --host shop.example.com --point '[[\"post\"],[\"json_doc\"],[\"hash\",\"address\"]]'",
	}
	id := cmd.Flags().String("id", "", "id of the rule (default made by the control plane)")
	m := newMaskFlags(a, cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		spec, err := m.spec(cmd, a)
		if err != nil {
			return err
		}
		if spec == nil {
			return usagef(cmd, "what should be hidden? give --parameter, --point or --pattern")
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
		Example: "  fleetctl mask test --curl \"curl 'https://shop.example.com/login' -d 'user=ann&password=secret'\"\n  fleetctl mask test --request request.txt --parameter customer_number",
	}
	r, m := newRequestFlags(cmd), newMaskFlags(a, cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := client.MaskTest{}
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
		return call(cmd.Context(), a, s, http.MethodPost, s.path("masks", "test"), in, a.showMasked)
	}
	return cmd
}

// maskedBy says in words what hides a value.
var maskedBy = map[string]string{
	"default": "always masked", "unparsed": "it could not be read", "holds": "it holds a masked value", "text": "it contains a secret",
	"container": "only the field that matches is sent", "missing": "everything is masked",
}

func (a *app) showMasked(m client.MaskTestResult) error {
	t := newTable(a.Out, "POINT", "BEFORE", "AFTER", "WHY")
	for _, v := range m.Values {
		why := maskedBy[v.By]
		if why == "" && v.By != "" {
			why = "rule " + v.By
		}
		t.row(v.Point, v.Before, v.After, why)
	}
	if err := t.flush(); err != nil {
		return err
	}
	return a.say("\nAn event of this request would say: %s %s, masked %s", m.Method, m.Path, orNone(strings.Join(m.MaskedPoints, ", ")))
}

func (a *app) maskCoverage() *cobra.Command {
	return &cobra.Command{
		Use: "coverage", Short: "Name what looks like a credential and is not masked", Args: exactArgs(),
		Long: `Name the parameters of the tenant's applications that look as if they took credentials or personal data, and that no mask
hides. Nodes know the names of parameters from traffic: they count names, never values, and tell of a name when three clients
have sent it.`,
		Example: "  fleetctl mask coverage",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("masks", "coverage"), a.showCoverage)
		},
	}
}

func (a *app) showCoverage(c client.MaskCoverage) error {
	known := fmt.Sprintf("%d endpoints are known from %d requests in %s", c.Endpoints, c.Requests, a.age(c.Since))
	if c.Endpoints == 0 {
		return a.say("no endpoints are known yet: nodes tell of one when three clients have used it")
	}
	if len(c.Gaps) == 0 {
		return a.say("everything that looks like a credential is masked; %s", strings.Replace(known, " ago", "", 1))
	}
	t := newTable(a.Out, "HOST", "METHOD", "PATH", "PARAMETER", "BECAUSE OF", "TO MASK IT")
	for _, g := range c.Gaps {
		t.row(g.Host, g.Method, g.Path, g.Point, g.Word, "fleetctl mask add --parameter "+g.Name)
	}
	if err := t.flush(); err != nil {
		return err
	}
	return a.say("\n%s", strings.Replace(known, " ago", "", 1))
}

func orNone(s string) string {
	if s == "" {
		return "nothing"
	}
	return s
}
