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
		Use: "endpoints HOST", Short: "Show how an application is used", Args: exact("HOST"), ValidArgsFunction: first(a.completeHosts),
		Long: `Show what nodes counted of a host's endpoints: paths, with * for what differs, and parameters with the kind of their values
(numbers, words, texts). This is all that leaves a node of requests in which nothing was found; what fewer than three clients
sent is not in it.`,
		Example: "  fleetctl host endpoints shop.example.com",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("hosts", args[0], "endpoints"), func(l client.EndpointList) error {
				if len(l.Items) == 0 {
					return a.say("no endpoints are known yet: nodes tell of one when three clients have used it")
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

// kindText is the kind that holds all values of a parameter.
func kindText(p fleet.ParameterUsage) string {
	switch {
	case p.Texts > 0:
		return "texts"
	case p.Words > 0:
		return "words"
	}
	return "numbers"
}
