package cli

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

const originHealthLong = "Show the health of a host's origins and the expiry of their client certificates.\n\n" +
	"Health comes from recent node reports. A node ejects an origin that is unreachable or fails its health\n" +
	"checks ('fleetctl host set --health-path') until it recovers. An origin that no node has tried is up."

func (a *app) originHealth() *cobra.Command {
	return &cobra.Command{
		Use: "health HOST", Aliases: []string{"check"}, Short: "Show the health of a host's origins", Args: exactArgs("HOST"), ValidArgsFunction: firstArg(a.completeHosts),
		Long:    originHealthLong,
		Example: "  fleetctl origin health shop.example.com",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			path, _, err := s.hostPath(args[0], "origins")
			if err != nil {
				return err
			}
			return call(cmd.Context(), a, s, http.MethodGet, path, nil, a.showOriginHealth)
		},
	}
}

func (a *app) showOriginHealth(v client.OriginViews) error {
	t := newTable(a.Out, "ORIGIN", "HEALTH", "REASON", "CLIENT CERT", "EXPIRES")
	for _, o := range v.Origins {
		subject, expires := "", ""
		if c := o.Certificate; c != nil {
			subject, expires = c.Subject, a.expiry(c.NotAfter)
		}
		health, reason := a.originHealthText(v, o)
		t.row(o.URL, health, reason, subject, expires)
	}
	return t.flush()
}

// originHealthText returns an origin's health summary and each node's reason for ejecting it.
func (a *app) originHealthText(v client.OriginViews, o client.OriginView) (health, reason string) {
	if len(v.Nodes) == 0 {
		return "unknown", "no node has reported"
	}
	at := map[string]bool{}
	var reasons []string
	for _, out := range o.Outages {
		at[string(out.Node)] = true
		reasons = append(reasons, fmt.Sprintf("%s: %s, %s", out.Node, out.Reason, a.age(out.Since)))
	}
	if len(at) == 0 {
		return "up", ""
	}
	return fmt.Sprintf("ejected on %d of %d nodes", len(at), len(v.Nodes)), strings.Join(reasons, "; ")
}
