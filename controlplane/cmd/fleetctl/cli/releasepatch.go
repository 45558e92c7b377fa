package cli

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func (a *app) releasePatch() *cobra.Command {
	return commandGroup("patch", "Patch plans for the operating system of edge hosts", `A patch plan names packages in exact versions. People sign it with the list of releases, and 'fleetctl release publish' publishes both.
'fleetctl rollout start NAME' takes it to the hosts of a group, wave by wave.`, a.releasePatchAdd(), a.releasePatchWithdraw())
}

func (a *app) releasePatchAdd() *cobra.Command {
	var p fleet.PatchPlan
	var packages []string
	var severity fleet.FindingSeverity
	var expires time.Duration
	cmd := &cobra.Command{
		Use: "add FILE NAME", Short: "Add a patch plan to a list, for people to sign", Args: exactArgs("FILE", "NAME"),
		Long: `Add a patch plan to the list in FILE, for people to sign. It needs no control plane. A host installs these packages and no others: if one needs
more, the host refuses the plan and says what is missing.`,
		Example: "  fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' --package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot",
	}
	cmd.Flags().StringVar(&p.Description, "for", "", "what it is good for, such as the vulnerabilities that it closes")
	cmd.Flags().StringVar(&p.OS, "os", "", "release of the operating system, as 'fleetctl node show' has it")
	cmd.Flags().StringSliceVar(&packages, "package", nil, "PACKAGE=VERSION; several")
	cmd.Flags().BoolVar(&p.Reboot, "reboot", false, "reboot the host after that")
	cmd.Flags().StringVar((*string)(&severity), "severity", "", "how bad is what it closes: hosts that lack it are overdue after 7 days if that is critical, 30 if high, 90 if medium, 180 if low; default never")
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
				return usagef(cmd, "%q: give PACKAGE=VERSION, such as openssl=3.0.17-1~deb12u2", text)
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
		Use: "withdraw FILE NAME", Short: "Take a patch plan from a list, for people to sign: no host begins with it", Args: exactArgs("FILE", "NAME"),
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

// packagesOf lists the packages of a plan, whether the host is rebooted, and by when.
func packagesOf(p fleet.PatchPlan) string {
	text := make([]string, len(p.Packages))
	for i, k := range p.Packages {
		text[i] = k.Name + "=" + k.Version
	}
	if p.Reboot {
		text = append(text, "reboot")
	}
	if !p.Due.IsZero() {
		text = append(text, "by "+p.Due.UTC().Format(time.DateOnly))
	}
	return list(text)
}
