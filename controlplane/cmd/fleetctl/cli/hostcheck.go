package cli

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

func (a *app) hostCheck() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check NAME", Short: "Check a host's DNS records now", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Trigger an immediate check of the host's DNS records. The result appears in 'fleetctl host show'.\n" +
			"With --wait, the command prints the result, or exits 5 on timeout.",
		Example: "  fleetctl host check shop.example.com\n  fleetctl host check shop.example.com --wait",
	}
	wait := cmd.Flags().Bool("wait", false, "wait for the result and print it")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "maximum time to wait")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !*wait {
			return a.callHost(cmd, http.MethodPost, args[0], func(h client.HostView) error {
				return a.printLine("DNS check of %[1]s requested; see 'fleetctl host show %[1]s'", h.Name)
			}, "check")
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		path, name, err := s.hostPath(args[0])
		if err != nil {
			return err
		}
		var before client.HostView
		if err := s.Do(cmd.Context(), http.MethodPost, path+"/check", nil, nil, &before); err != nil {
			return err
		}
		// Every check updates NextCheck.
		checked := func(h client.HostView) bool {
			return !h.Observed.Routing.NextCheck.Equal(before.Observed.Routing.NextCheck)
		}
		return a.awaitHost(cmd.Context(), s, path, *timeout, fmt.Sprintf("the DNS of %s was not checked", name), checked, a.showHost)
	}
	return cmd
}

// awaitHost polls a host until done returns true, then prints it.
func (a *app) awaitHost(ctx context.Context, s *session, path string, timeout time.Duration, timeoutMsg string, done func(client.HostView) bool, show func(client.HostView) error) error {
	var raw []byte
	err := a.wait(ctx, timeout, timeoutMsg, func(ctx context.Context) (bool, string, error) {
		var h client.HostView
		if err := s.read(ctx, path, nil, &raw, &h); err != nil {
			return false, "", err
		}
		return done(h), hostLine(h.Observed), nil
	})
	if err != nil {
		return err
	}
	return printResponse(a, raw, show)
}
