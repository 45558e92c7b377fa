package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

func (a *app) hostEndpoints() *cobra.Command {
	return &cobra.Command{
		Use: "endpoints HOST", Short: "Show a host's observed endpoints and parameters", Args: exactArgs("HOST"), ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Show the endpoint statistics that nodes collected for a host: paths, with * for variable segments, and\n" +
			"parameters with their value type (numbers, words or texts). No other data about benign requests leaves\n" +
			"a node. Anything sent by fewer than three clients is omitted.",
		Example: "  fleetctl host endpoints shop.example.com",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("hosts", args[0], "endpoints"), func(l client.EndpointList) error {
				if len(l.Items) == 0 {
					return a.printLine("no endpoints observed yet: nodes report an endpoint after three clients have used it")
				}
				t := newTable(a.Out, "METHOD", "PATH", "REQUESTS", "PARAMETERS")
				for _, e := range l.Items {
					parameters := make([]string, len(e.Parameters))
					for i, p := range e.Parameters {
						parameters[i] = request.PointString(p.Point) + " (" + kindText(p) + ")"
					}
					t.row(e.Method, e.Path, e.Requests, strings.Join(parameters, ", "))
				}
				return t.flush()
			})
		},
	}
}

// kindText returns the narrowest value type that covers all observed values of a parameter.
func kindText(p fleet.ParameterUsage) string {
	switch {
	case p.Texts > 0:
		return "texts"
	case p.Words > 0:
		return "words"
	}
	return "numbers"
}
