package cli

import (
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const triggerLong = `A trigger reacts to what one client does: when its events reach a threshold within a time, its address is put on the graylist or
the denylist for a while, or the tenant's integrations are told. It never touches addresses on the allowlist.

  fleetctl trigger add --count payloads --threshold 3 --within 1h --list gray --for 1h

puts an address on the graylist for an hour after 3 different payloads in an hour.`

func (a *app) triggerCommand() *cobra.Command {
	return commandGroup("trigger", "Reactions to what clients do", triggerLong, a.triggerAdd(), a.triggerList(), a.triggerShow(), a.triggerTest(), a.triggerRemove())
}

// triggerFlags describe a trigger.
func triggerFlags(cmd *cobra.Command) func() fleet.TriggerSpec {
	f := cmd.Flags()
	count := f.String("count", string(fleet.CountPayloads), "what is counted of one address: payloads (different ones), attack_types or hits")
	types := f.StringSlice("attack-types", nil, "only events of these types; several by commas")
	hosts := f.StringSlice("hosts", nil, "only events of these hosts; several by commas")
	threshold := f.Int("threshold", 3, "count from which on it reacts")
	within := f.Duration("within", time.Hour, "time within which it counts, 1m to 24h")
	list := f.String("list", "", "list that the address is put on: gray or deny")
	ttl := f.Duration("for", time.Hour, "how long it stays there, 1m to 720h")
	most := f.Int("max-entries", 0, "how many addresses it may have on lists at one time (default 1000)")
	notify := f.Bool("notify", false, "tell the tenant's integrations")
	comment := f.String("comment", "", "what the trigger is for")
	completeFlag(cmd, "count", completeWords(fleet.TriggerCounts...))
	completeFlag(cmd, "attack-types", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "list", completeWords(fleet.ListGray, fleet.ListDeny))
	return func() fleet.TriggerSpec {
		s := fleet.TriggerSpec{
			Count: fleet.TriggerCount(*count), Threshold: *threshold, WindowSeconds: int(*within / time.Second),
			List: fleet.IPList(*list), MaxEntries: *most, Notify: *notify, Comment: *comment,
		}
		if s.List != "" {
			s.TTLSeconds = int(*ttl / time.Second)
		}
		for _, t := range *types {
			s.AttackTypes = append(s.AttackTypes, fleet.AttackType(t))
		}
		for _, h := range *hosts {
			s.Hosts = append(s.Hosts, fleet.HostName(h))
		}
		return s
	}
}

func (a *app) triggerAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Add a trigger", Long: triggerLong, Args: exactArgs(),
		Example: "  fleetctl trigger add --count payloads --threshold 3 --within 1h --list gray --for 1h\n  fleetctl trigger add --count hits --threshold 100 --within 10m --notify",
	}
	spec := triggerFlags(cmd)
	id := cmd.Flags().String("id", "", "id of the trigger (default made by the control plane)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := client.TriggerCreate{ID: fleet.TriggerID(*id), Spec: spec()}
		if in.Spec.List == "" && !in.Spec.Notify {
			return usagef(cmd, "what should the trigger do? give --list gray, --list deny or --notify")
		}
		if err := in.Spec.Validate(); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("triggers"), in, func(t fleet.Trigger) error {
			return a.printLine("trigger %s is added: %s", t.ID, triggerText(t.Spec))
		})
	}
	return cmd
}

func triggerText(s fleet.TriggerSpec) string {
	text := fmt.Sprintf("%d %s in %s", s.Threshold, s.Count, compactDuration(s.Window()))
	if s.List != "" {
		text += fmt.Sprintf(": %slist for %s", s.List, compactDuration(s.TTL()))
	}
	if s.Notify {
		text += ", tell integrations"
	}
	return text
}

func (a *app) triggerList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the triggers", Args: exactArgs(), Example: "  fleetctl trigger list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: s.path("triggers")}, []string{"TRIGGER", "WHAT", "COMMENT", "AGE"}, func(t fleet.Trigger) []any {
				return []any{t.ID, triggerText(t.Spec), t.Spec.Comment, a.age(t.CreatedAt)}
			})
		},
	}
}

func (a *app) triggerShow() *cobra.Command {
	return &cobra.Command{
		Use: "show TRIGGER", Short: "Show a trigger", Args: exactArgs("TRIGGER"), ValidArgsFunction: firstArg(a.completeField("id", "triggers")), Example: "  fleetctl trigger show trigger-0123456789abcdef",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("triggers", args[0]), func(v fleet.Trigger) error {
				t := newTable(a.Out)
				t.row("trigger", v.ID)
				t.row("what", triggerText(v.Spec))
				t.row("attack types", joinComma(v.Spec.AttackTypes))
				t.row("hosts", joinComma(v.Spec.Hosts))
				t.row("addresses at one time", v.Spec.Entries())
				t.row("comment", v.Spec.Comment)
				t.row("made", a.age(v.CreatedAt))
				return t.flush()
			})
		},
	}
}

func (a *app) triggerTest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "test", Short: "Show whom a trigger would react to now", Args: exactArgs(), Long: "Show which addresses a trigger would react to by the events that are there. Nothing is changed.",
		Example: "  fleetctl trigger test --count payloads --threshold 3 --within 24h --list gray",
	}
	spec := triggerFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := client.TriggerTest{Spec: spec()}
		if in.Spec.List == "" {
			in.Spec.Notify = true
		}
		if err := in.Spec.Validate(); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("triggers", "test"), in, func(p client.Page[client.TriggerHit]) error {
			if len(p.Items) == 0 {
				return a.printLine("it would react to nobody")
			}
			t := newTable(a.Out, "ADDRESS", "COUNT", "REMARK")
			for _, h := range p.Items {
				remark := ""
				if h.Allowlisted {
					remark = "on the allowlist: nothing happens to it"
				}
				t.row(h.Address, h.Count, remark)
			}
			return t.flush()
		})
	}
	return cmd
}

func (a *app) triggerRemove() *cobra.Command {
	return &cobra.Command{
		Use: "rm TRIGGER", Aliases: []string{"delete"}, Short: "Delete a trigger", Args: exactArgs("TRIGGER"), ValidArgsFunction: firstArg(a.completeField("id", "triggers")), Example: "  fleetctl trigger delete trigger-0123456789abcdef",
		Long: "Delete a trigger. The addresses that it put on lists stay there until they end: 'fleetctl iplist list' shows them.",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.deleteTenantObject(cmd, "trigger "+args[0]+" is deleted", "triggers", args[0])
		},
	}
}
