package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const triggerLong = "A trigger fires when one client's events reach a threshold within a time window. It temporarily adds\n" +
	"the address to the gray or deny list, or notifies the tenant's integrations. Allowlisted addresses are\n" +
	"exempt. For example, to graylist an address for an hour after 3 distinct payloads within an hour:\n\n" +
	"  fleetctl trigger add --count payloads --threshold 3 --within 1h --list gray --for 1h"

func (a *app) triggerCommand() *cobra.Command {
	return commandGroup("trigger", "Manage automatic responses to client activity", triggerLong, a.triggerAdd(),
		a.triggerList(), a.triggerShow(), a.triggerTest(), a.triggerDelete())
}

// triggerFlags registers the flags that define a trigger and returns a function that builds its spec.
func triggerFlags(cmd *cobra.Command) func() fleet.TriggerSpec {
	f := cmd.Flags()
	count := f.String("count", string(fleet.CountPayloads), "metric per address: payloads (distinct), attack_types or hits")
	types := f.StringSlice("attack-types", nil, "comma-separated attack types to count")
	hosts := f.StringSlice("hosts", nil, "comma-separated hosts to count")
	threshold := f.Int("threshold", 3, "count at which the trigger fires")
	within := f.Duration("within", time.Hour, "counting window, 1m to 24h")
	list := f.String("list", "", "list to add the address to: gray or deny")
	ttl := f.Duration("for", time.Hour, "how long the address stays on the list, 1m to 720h")
	maxEntries := f.Int("max-entries", 0, "maximum number of addresses listed by this trigger (default 1000)")
	notify := f.Bool("notify", false, "notify the tenant's integrations")
	comment := f.String("comment", "", "comment to store with the trigger")
	completeFlag(cmd, "count", completeWords(fleet.TriggerCounts...))
	completeFlag(cmd, "attack-types", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "list", completeWords(fleet.ListGray, fleet.ListDeny))
	return func() fleet.TriggerSpec {
		s := fleet.TriggerSpec{
			Count: fleet.TriggerCount(*count), Threshold: *threshold, WindowSeconds: int(*within / time.Second),
			List: fleet.IPList(*list), MaxEntries: *maxEntries, Notify: *notify, Comment: *comment,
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
		Example: "  fleetctl trigger add --count payloads --threshold 3 --within 1h --list gray --for 1h\n  fleetctl " +
			"trigger add --count hits --threshold 100 --within 10m --notify",
	}
	spec := triggerFlags(cmd)
	id := cmd.Flags().String("id", "", "trigger ID (default: generated)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := apiv1.TriggerCreate{ID: fleet.TriggerID(*id), Spec: spec()}
		if in.Spec.List == "" && !in.Spec.Notify {
			return usagef(cmd, "specify an action: --list gray, --list deny or --notify")
		}
		if err := in.Spec.Validate(); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		t, err := s.CreateTrigger(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return s.report("trigger %s added: %s", t.ID, triggerText(t.Spec))
	}
	return cmd
}

func triggerText(s fleet.TriggerSpec) string {
	text := fmt.Sprintf("%d %s in %s", s.Threshold, s.Count, compactDuration(s.Window()))
	if s.List != "" {
		text += fmt.Sprintf(": %slist for %s", s.List, compactDuration(s.TTL()))
	}
	if s.Notify {
		text += ", notify integrations"
	}
	return text
}

func (a *app) triggerList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List triggers", Args: exactArgs(), Example: "  fleetctl trigger list",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListTriggers(cmd.Context(), s.tenant, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"TRIGGER", "DEFINITION", "COMMENT", "AGE"}, func(t fleet.Trigger) []any {
				return []any{t.ID, triggerText(t.Spec), t.Spec.Comment, a.age(t.CreatedAt)}
			})
		}),
	}
}

func (a *app) triggerShow() *cobra.Command {
	return &cobra.Command{
		Use: "show TRIGGER", Short: "Show a trigger", Args: exactArgs("TRIGGER"),
		ValidArgsFunction: firstArg(a.completeTriggers), Example: "  fleetctl trigger show trigger-0123456789abcdef",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			v, err := s.GetTrigger(cmd.Context(), s.tenant, fleet.TriggerID(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out)
			t.row("trigger", v.ID)
			t.row("definition", triggerText(v.Spec))
			t.row("attack types", joinComma(v.Spec.AttackTypes))
			t.row("hosts", joinComma(v.Spec.Hosts))
			t.row("max entries", v.Spec.Entries())
			t.row("comment", v.Spec.Comment)
			t.row("created", a.age(v.CreatedAt))
			return t.flush()
		}),
	}
}

func (a *app) triggerTest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "test", Short: "Preview the addresses that a trigger would match", Args: exactArgs(),
		Long:    "Show the addresses that a trigger would match based on the stored events. Nothing is changed.",
		Example: "  fleetctl trigger test --count payloads --threshold 3 --within 24h --list gray",
	}
	spec := triggerFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := apiv1.TriggerTest{Spec: spec()}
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
		hits, err := s.TestTrigger(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		if len(hits) == 0 {
			return a.printLine("no address matches")
		}
		t := newTable(a.Out, "ADDRESS", "COUNT", "NOTE")
		for _, h := range hits {
			remark := ""
			if h.Allowlisted {
				remark = "allowlisted: exempt"
			}
			t.row(h.Address, h.Count, remark)
		}
		return t.flush()
	}
	return cmd
}

func (a *app) triggerDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete TRIGGER", Short: "Delete a trigger", Args: exactArgs("TRIGGER"),
		ValidArgsFunction: firstArg(a.completeTriggers), Example: "  fleetctl trigger delete trigger-0123456789abcdef",
		Long: "Delete a trigger. Its list entries remain until they expire (see 'fleetctl iplist list').",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			id := fleet.TriggerID(args[0])
			get := func(o client.Option) (fleet.Trigger, error) { return s.GetTrigger(cmd.Context(), s.tenant, id, o) }
			return modify(get, func(current fleet.Trigger) error {
				if err := s.DeleteTrigger(cmd.Context(), s.tenant, id, client.IfMatch(current), s.record); err != nil {
					return err
				}
				return s.report("trigger %s deleted", id)
			})
		}),
	}
}

func (a *app) completeTriggers(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.tenantSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Trigger, error) {
			return s.ListTriggers(ctx, s.tenant, limit)
		}, func(v fleet.Trigger) string { return string(v.ID) })
}
