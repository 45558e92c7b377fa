package cli

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

const modeLong = "The mode determines how a host handles malicious requests:\n\n" +
	"  off             no inspection\n" +
	"  monitoring      inspect and report, never block\n" +
	"  safe_blocking   inspect and report; block only graylisted clients\n" +
	"  block           inspect, report and block\n" +
	"  inherit         use the tenant's default mode, or monitoring if it has none\n\n" +
	"Virtual patches also block in monitoring and safe_blocking. A rule of kind mode with conditions sets\n" +
	"the mode for part of a host. 'fleetctl rule explain' shows which setting applies."

func (a *app) modeCommand() *cobra.Command {
	return commandGroup("mode", "Manage the protection mode of hosts", modeLong, a.modeGet(), a.modeSet(), a.modeTenant())
}

func modeFlag(cmd *cobra.Command) *string {
	mode := cmd.Flags().String("mode", "",
		"protection mode: off, monitoring, safe_blocking, block or inherit (new hosts start in monitoring)")
	completeFlag(cmd, "mode", completeWords(hostModes()...))
	return mode
}

// hostModes returns the valid modes of a host.
func hostModes() []fleet.Mode { return append(slices.Clone(fleet.Modes), fleet.ModeInherit) }

// checkMode validates a host mode. An empty mode selects the API's default.
func checkMode(m fleet.Mode) error {
	if m == "" || m == fleet.ModeInherit {
		return nil
	}
	return m.Validate()
}

func (a *app) modeGet() *cobra.Command {
	return &cobra.Command{
		Use: "get HOST", Short: "Print the mode of a host", Example: "  fleetctl mode get shop.example.com",
		Args: exactArgs("HOST"), Annotations: allowStale(),
		ValidArgsFunction: firstArg(a.completeHosts),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			name, err := hostname.Canonical(args[0])
			if err != nil {
				return err
			}
			h, err := s.GetHost(cmd.Context(), s.tenant, name, s.record)
			if err != nil {
				return err
			}
			return s.report("%s", h.Spec.Mode)
		}),
	}
}

func (a *app) modeSet() *cobra.Command {
	return &cobra.Command{
		Use: "set HOST off|monitoring|safe_blocking|block|inherit", Short: "Set the mode of a host", Long: modeLong,
		Example: "  fleetctl mode set shop.example.com block", Args: exactArgs("HOST", "MODE"),
		ValidArgsFunction: perArg(a.completeHosts, completeWords(hostModes()...)),
		RunE: func(cmd *cobra.Command, args []string) error {
			m := fleet.Mode(args[1])
			if m == "" || checkMode(m) != nil {
				return usagef(cmd, "invalid mode %q: use off, monitoring, safe_blocking, block or inherit", args[1])
			}
			edit := func(apiv1.HostView) (apiv1.HostUpdate, error) { return apiv1.HostUpdate{Mode: &m}, nil }
			return a.editHost(cmd, args[0], edit, func(h apiv1.HostView) error {
				return a.printLine("mode of %s set to %s; follow the deployment with 'fleetctl ruleset status --kind config'",
					h.Name, h.Spec.Mode)
			})
		},
	}
}
