package cli

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func (a *app) releasePatch() *cobra.Command {
	return commandGroup("patch", "Manage operating system patch plans", "A patch plan lists exact package versions. It is signed and published as part of the release list.\n"+
		"Deploy it with 'fleetctl rollout start NAME'.", a.releasePatchAdd(), a.releasePatchWithdraw())
}

func (a *app) releasePatchAdd() *cobra.Command {
	var p fleet.PatchPlan
	var packages []string
	var severity fleet.FindingSeverity
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "add FILE NAME", Short: "Add a patch plan to a release list for signing", Args: exactArgs("FILE", "NAME"),
		Long: "Add a patch plan to the release list in FILE for signing. This command works offline.\n\n" +
			"Nodes install only the listed packages. If a dependency is missing, they reject the plan and report it.",
		Example: "  fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' --package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot",
	}
	cmd.Flags().StringVar(&p.Description, "for", "", "purpose of the plan, such as the vulnerabilities that it fixes")
	cmd.Flags().StringVar(&p.OS, "os", "", "operating system release, as shown by 'fleetctl node show'")
	cmd.Flags().StringSliceVar(&packages, "package", nil, "package as PACKAGE=VERSION; repeatable")
	cmd.Flags().BoolVar(&p.Reboot, "reboot", false, "reboot the node after patching")
	cmd.Flags().StringVar((*string)(&severity), "severity", "", "severity of the fixed issue; unpatched nodes are overdue after 7 days (critical), 30 (high), 90 (medium) or 180 (low)")
	completeFlag(cmd, "severity", completeWords(fleet.FindingCritical, fleet.FindingHigh, fleet.FindingMedium, fleet.FindingLow))
	expiresFlag(cmd, &expires)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		p.Name = args[1]
		if severity != "" {
			if err := severity.Validate(); err != nil {
				return err
			}
			p.Due = severity.Due(a.Now().UTC().Truncate(24 * time.Hour))
		}
		for _, text := range packages {
			name, version, ok := strings.Cut(text, "=")
			if !ok {
				return usagef(cmd, "invalid package %q: use PACKAGE=VERSION, such as openssl=3.0.17-1~deb12u2", text)
			}
			p.Packages = append(p.Packages, fleet.PackageVersion{Name: name, Version: version})
		}
		return a.changeRepository(args[0], func(r updates.Repository) (updates.Repository, error) { return r.AddPlan(p, a.Now().Add(expires)) })
	}
	return cmd
}

func (a *app) releasePatchWithdraw() *cobra.Command {
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "withdraw FILE NAME", Short: "Withdraw a patch plan from a release list", Args: exactArgs("FILE", "NAME"),
		Example: "  fleetctl release patch withdraw releases.json 2027-07-openssl",
	}
	expiresFlag(cmd, &expires)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r updates.Repository) (updates.Repository, error) {
			return r.WithdrawPlan(args[1], a.Now().Add(expires))
		})
	}
	return cmd
}

// patchPlanText formats a plan's packages, reboot requirement and due date.
func patchPlanText(p fleet.PatchPlan) string {
	text := make([]string, len(p.Packages))
	for i, k := range p.Packages {
		text[i] = k.Name + "=" + k.Version
	}
	if p.Reboot {
		text = append(text, "reboot")
	}
	if !p.Due.IsZero() {
		text = append(text, "due "+p.Due.UTC().Format(time.DateOnly))
	}
	return joinComma(text)
}
