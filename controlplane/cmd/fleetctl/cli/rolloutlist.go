package cli

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func decode(raw []byte, v any) error {
	if err := json.Unmarshal(raw, v); err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
	}
	return nil
}

// rollouts returns the rollouts visible to the caller, newest first.
func (s *session) rollouts(ctx context.Context) (all client.Page[fleet.NodeRollout], err error) {
	var raw []byte
	err = s.read(ctx, apiPath("rollouts"), nil, &raw, &all)
	return all, err
}

// resolveRollout returns the rollout ID in args, or else that of the current or most recent rollout. Kill switch
// rollouts start automatically, so they are never selected by default.
func (a *app) resolveRollout(ctx context.Context, args []string) (*session, string, error) {
	s, err := a.session()
	if err != nil || len(args) > 0 {
		return s, optionalArg(args), err
	}
	all, err := s.rollouts(ctx)
	if err != nil {
		return s, "", err
	}
	all.Items = slices.DeleteFunc(all.Items, func(r fleet.NodeRollout) bool { return r.To.Kind == fleet.ReleaseKillSwitch })
	var open []fleet.RolloutID
	for _, r := range all.Items {
		if !r.State.IsTerminal() {
			open = append(open, r.ID)
		}
	}
	switch {
	case len(all.Items) == 0:
		return s, "", fleet.NewError(fleet.ErrNotFound, "rollout", "no release rollouts found: start with 'fleetctl rollout plan'")
	case len(open) > 1:
		return s, "", fleet.Invalid("rollout", "%d rollouts are in progress: specify one of %s", len(open), joinComma(open))
	case len(open) == 1:
		return s, string(open[0]), nil
	}
	return s, string(all.Items[0].ID), nil
}

func optionalArg(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}

func (a *app) rolloutHistory() *cobra.Command {
	return &cobra.Command{
		Use: "history", Short: "List rollouts, newest first", Example: "  fleetctl rollout history", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("rollouts")}, []string{"ID", "GROUP", "RELEASE", "STATE", "STARTED", "BY", "REASON", "CAUSE"}, func(r fleet.NodeRollout) []any {
				return []any{r.ID, r.Group, strings.TrimPrefix(r.To.String(), "release "), r.Stage(), a.age(r.CreatedAt), r.CreatedBy, r.Reason, r.Cause}
			})
		},
	}
}

func (a *app) rolloutNodes() *cobra.Command {
	return &cobra.Command{
		Use: "nodes [ID]", Short: "List the nodes of a rollout", Example: "  fleetctl rollout nodes", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, id, err := a.resolveRollout(cmd.Context(), args)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("rollouts", id), func(r client.Rollout) error {
				t := newTable(a.Out, "NODE", "REGION", "WAVE", "FROM", "STATE", "SINCE", "REASON")
				for _, n := range r.NodeUpdates {
					t.row(n.Node, r.Regions[n.Node], n.Wave, n.From, nodeUpdateText(n), a.age(n.Since), n.Reason)
				}
				return t.flush()
			})
		},
	}
}

func (a *app) rolloutEvents() *cobra.Command {
	return &cobra.Command{
		Use: "events [ID]", Short: "List the events of a rollout", Example: "  fleetctl rollout events", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeRollouts),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, id, err := a.resolveRollout(cmd.Context(), args)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("rollouts", id), func(r client.Rollout) error {
				t := newTable(a.Out, "TIME", "NODE", "STATE", "CAUSE", "DETAIL")
				for _, e := range r.Events {
					t.row(e.At.Format(time.RFC3339), e.Node, e.State, e.Cause, e.Detail)
				}
				return t.flush()
			})
		},
	}
}

func (a *app) rolloutPolicy() *cobra.Command {
	cmd := &cobra.Command{
		Use: "policy GROUP", Short: "Show or replace a group's rollout policy", Args: exactArgs("GROUP"), ValidArgsFunction: firstArg(a.completeGroups),
		Long:    "Print a group's rollout policy (waves, bake times and windows) as JSON. To change it, edit the output\nand pass it with --file.",
		Example: "  fleetctl rollout policy eu > policy.json\n  fleetctl rollout policy eu --file policy.json",
	}
	file := cmd.Flags().String("file", "", "JSON file with the new policy")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		path := apiPath("groups", args[0], "updates")
		if *file == "" {
			return get(cmd.Context(), a, s, path, func(u fleet.GroupUpdates) error {
				b, err := json.MarshalIndent(u.Policy, "", "  ")
				if err != nil {
					return err
				}
				return a.printLine("%s", b)
			})
		}
		b, err := a.readFile("file", *file)
		if err != nil {
			return err
		}
		var p fleet.RolloutPolicy
		if err := fleet.DecodeStrict(b, &p); err != nil {
			return fleet.Invalid("file", "%s: %v", *file, err)
		}
		if err := p.Validate(); err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, path, p, func(u fleet.GroupUpdates) error {
			return a.printLine("rollout policy of group %s updated (%d waves); rollouts in progress are unaffected", u.Group, len(u.Policy.Waves))
		})
	}
	return cmd
}

func (a *app) freezeCommand() *cobra.Command {
	return commandGroup("freeze", "Manage rollout freezes", "", a.freezeAdd(), a.freezeList(), a.freezeLift())
}

func (a *app) freezeAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Freeze rollouts or pin a group to a release", Args: exactArgs(),
		Long: "Hold rollouts in one group or all groups until the freeze expires or is lifted. Nodes keep their\n" +
			"current release. --except exempts one release, which pins the group to it.",
		Example: "  fleetctl freeze add --for 72h --reason 'the sale'\n  fleetctl freeze add --group eu --except 1.4.2 --for 720h --reason 'certified version'",
	}
	ttl := cmd.Flags().Duration("for", 24*time.Hour, "duration of the freeze")
	name := cmd.Flags().String("group", "", "node group (default: all)")
	except := cmd.Flags().String("except", "", "release that is exempt from the freeze")
	completeFlag(cmd, "group", a.completeGroups)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.createFreeze(cmd.Context(), client.FreezeCreate{Group: fleet.GroupName(*name), Except: *except, Expires: a.Now().Add(*ttl).UTC()})
	}
	return cmd
}

func (a *app) createFreeze(ctx context.Context, in client.FreezeCreate) error {
	if a.flags.reason == "" {
		return fleet.Invalid("reason", "--reason is required for a freeze")
	}
	s, err := a.session()
	if err != nil {
		return err
	}
	return call(ctx, a, s, http.MethodPost, apiPath("freezes"), in, func(f fleet.Freeze) error {
		return a.printLine("freeze %s is active until %s; to lift it, run: fleetctl freeze lift %[1]s", f.ID, f.Expires.Format(time.RFC3339))
	})
}

func (a *app) freezeList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List freezes", Args: exactArgs(), Example: "  fleetctl freeze list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("freezes")}, []string{"ID", "GROUP", "EXCEPT", "OWNER", "EXPIRES", "BY", "REASON", "ONLY"}, func(f fleet.Freeze) []any {
				return []any{f.ID, f.Group, f.Except, f.Owner, f.Expires.Format(time.RFC3339), f.CreatedBy, f.Reason, f.Only}
			})
		},
	}
}

func (a *app) freezeLift() *cobra.Command {
	return &cobra.Command{
		Use: "lift ID", Short: "Lift a freeze", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeFreezes), Example: "  fleetctl freeze lift fz-0123456789abcdef",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return a.deleteObject(cmd.Context(), s, apiPath("freezes", args[0]), nil, "freeze "+args[0]+" lifted")
		},
	}
}
