package cli

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) attackCommand() *cobra.Command {
	return commandGroup("attack", "View attacks (hits grouped by type, parameter and host, at most 1h apart)", "",
		a.attackList(), a.attackShow())
}

func (a *app) attackList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List attacks, most recent first", Args: exactArgs(),
		Example: "  fleetctl attack list --since 24h\n  fleetctl attack list --host shop.example.com --type sqli --all -o json",
	}
	f := cmd.Flags()
	host := f.String("host", "", "filter by host")
	kind := f.String("type", "", "filter by attack type")
	since := f.String("since", "", "only attacks with a hit since this time (1h, 7d or 2026-11-21T14:00:00Z)")
	limit := f.Int("limit", 50, "maximum number of results")
	all := f.Bool("all", false, "list all results")
	completeFlag(cmd, "host", a.completeHosts)
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		from, err := a.parseFilterTime(cmd, *since)
		if err != nil {
			return err
		}
		n, err := resolveLimit(cmd, *limit, *all)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		q := client.AttackFilter{Host: fleet.HostName(*host), Type: fleet.AttackType(*kind), Since: from}
		items, err := s.ListAttacks(cmd.Context(), s.tenant, q, client.Limit(n), s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, []string{
			"LAST", "DURATION", "HOST", "TYPE", "PARAMETER", "HITS", "BLOCKED", "ATTACK",
		}, func(at fleet.Attack) []any {
			return []any{
				a.age(at.Last), roundDuration(at.Last.Sub(at.First)), at.Host, at.Type, at.Parameter, at.Hits,
				at.Blocked, at.ID,
			}
		})
	}
	return cmd
}

func (a *app) attackShow() *cobra.Command {
	return &cobra.Command{
		Use: "show ATTACK", Short: "Show an attack", Args: exactArgs("ATTACK"), ValidArgsFunction: cobra.NoFileCompletions,
		Long:    "Show an attack. Use 'fleetctl event list --attack ATTACK' to list its hits.",
		Example: "  fleetctl attack show 0123456789abcdef01234567-dhx3k2v8q9s0",
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, _, err := fleet.ParseAttackID(fleet.AttackID(args[0])); err != nil {
				return err
			}
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			at, err := s.GetAttack(cmd.Context(), s.tenant, fleet.AttackID(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out)
			t.row("attack", at.ID)
			t.row("host", at.Host)
			t.row("type", at.Type)
			t.row("parameter", at.Parameter)
			t.row("first hit", at.First.UTC().Format(time.RFC3339)+" ("+a.age(at.First)+")")
			t.row("last hit", at.Last.UTC().Format(time.RFC3339)+" ("+a.age(at.Last)+")")
			t.row("hits", at.Hits)
			t.row("blocked", at.Blocked)
			return t.flush()
		},
	}
}
