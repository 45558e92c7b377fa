package cli

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) userCommand() *cobra.Command {
	return commandGroup("user", "Manage users", "", a.userAdd(), a.userList(), a.userShow(), a.userSetRoles(),
		a.userDisable(), a.userEnable(), a.userDelete())
}

func (a *app) userAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Create a tenant user, or a vendor user without --tenant", Args: exactArgs("NAME"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Example: "  fleetctl user add alice --role administrator --email alice@example.net\n  fleetctl user add bob " +
			"--tenant acme --role analyst",
	}
	in := apiv1.UserCreate{}
	roles := rolesFlag(cmd)
	cmd.Flags().StringVar(&in.Name, "name", "", "full name")
	cmd.Flags().StringVar(&in.Email, "email", "", "email address")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in.ID, in.Roles = args[0], roleNames(*roles)
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		u, err := s.CreateUser(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return s.report("user %s created; to create their first token, run: fleetctl token create --user %s%s", u.ID,
			args[0], tenantHint(u.Tenant))
	}
	return cmd
}

func tenantHint(t fleet.TenantID) string {
	if t == "" {
		return ""
	}
	return " --tenant " + string(t)
}

func rolesFlag(cmd *cobra.Command) *[]string {
	roles := cmd.Flags().StringSlice("role", nil, "role to assign; repeatable (see 'fleetctl role list')")
	completeFlag(cmd, "role", completeWords(fleet.BuiltinRoles()...))
	return roles
}

func roleNames(names []string) []fleet.RoleName {
	out := []fleet.RoleName{}
	for _, n := range names {
		out = append(out, fleet.RoleName(n))
	}
	return out
}

// idleFilter parses --idle, a duration such as 90d or 720h.
func idleFilter(cmd *cobra.Command, idle string) (q client.IdleFilter, err error) {
	if idle == "" {
		return q, nil
	}
	if q.Idle, err = parseLifetime(idle); err != nil {
		return q, usagef(cmd, "invalid --idle %s: use a duration such as 90d", idle)
	}
	return q, nil
}

// parseLifetime parses a duration, additionally accepting whole days.
func parseLifetime(s string) (time.Duration, error) {
	if days, ok := strings.CutSuffix(s, "d"); ok {
		n, err := strconv.ParseUint(days, 10, 16)
		return time.Duration(n) * 24 * time.Hour, err
	}
	return time.ParseDuration(s)
}

func (a *app) userList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List users", Args: exactArgs(), Annotations: allowStale(),
		Example: "  fleetctl user list\n  fleetctl user list --tenant acme --idle 90d",
	}
	idle := cmd.Flags().String("idle", "", "only users whose tokens are unused for this long, such as 90d")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q, err := idleFilter(cmd, *idle)
		if err != nil {
			return err
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		items, err := s.ListUsers(cmd.Context(), s.tenant, q, s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, []string{"USER", "ROLES", "STATE", "NAME", "LAST SEEN", "AGE"}, func(u fleet.User) []any {
			return []any{u.ID, joinCompact(u.Spec.Roles), userState(u), u.Spec.Name, a.age(u.LastSeenAt), a.age(u.CreatedAt)}
		})
	}
	return cmd
}

func joinCompact[T ~string](words []T) string {
	out := make([]string, len(words))
	for i, w := range words {
		out[i] = string(w)
	}
	return strings.Join(out, ",")
}

func userState(u fleet.User) string {
	switch {
	case u.Spec.Disabled:
		return "disabled"
	case !u.Activated:
		return "invited"
	}
	return "active"
}

func (a *app) showUser(u fleet.User) error {
	t := newTable(a.Out)
	t.row("user", u.ID)
	t.row("tenant", u.Tenant)
	t.row("roles", joinCompact(u.Spec.Roles))
	t.row("state", userState(u))
	t.row("introduced by", u.IntroducedBy)
	t.row("name", u.Spec.Name)
	t.row("email", u.Spec.Email)
	t.row("last seen", a.age(u.LastSeenAt))
	t.row("created", a.age(u.CreatedAt))
	return t.flush()
}

func (a *app) userShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show a user", Example: "  fleetctl user show alice", Args: exactArgs("NAME"),
		Annotations:       allowStale(),
		ValidArgsFunction: firstArg(a.completeUsers),
		RunE: a.withScope(func(cmd *cobra.Command, s *session, args []string) error {
			res, err := s.GetUser(cmd.Context(), s.tenant, args[0], s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showUser)
		}),
	}
}

func (a *app) userSetRoles() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set-roles NAME", Short: "Replace a user's roles", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeUsers),
		Example:           "  fleetctl user set-roles alice --role analyst --role deploy",
	}
	roles := rolesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(*roles) == 0 {
			return usagef(cmd, "--role is required: to remove all access, use 'fleetctl user disable %s'", args[0])
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		names := roleNames(*roles)
		get := func(o client.Option) (fleet.User, error) { return s.GetUser(cmd.Context(), s.tenant, args[0], o) }
		return modify(get, func(u fleet.User) error {
			u, err := s.UpdateUser(cmd.Context(), s.tenant, args[0], apiv1.UserUpdate{Roles: &names},
				client.IfMatch(u), s.record)
			if err != nil {
				return err
			}
			return s.report("user %s has the roles %s", u.ID, joinCompact(u.Spec.Roles))
		})
	}
	return cmd
}

func (a *app) userDisable() *cobra.Command {
	cmd := &cobra.Command{
		Use: "disable NAME", Short: "Disable a user and invalidate their tokens", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeUsers),
		Long: "Disable a user, invalidating their tokens and closing their open streams. The command returns once every\n" +
			"reachable member rejects the tokens, and lists the members that did not confirm.",
		Example: "  fleetctl user disable alice --reason 'left the company'",
	}
	return a.switchUser(cmd, "disable", "disabled")
}

func (a *app) userEnable() *cobra.Command {
	cmd := &cobra.Command{
		Use: "enable NAME", Short: "Enable a disabled user", Example: "  fleetctl user enable alice", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeUsers),
	}
	return a.switchUser(cmd, "enable", "enabled")
}

func (a *app) switchUser(cmd *cobra.Command, verb, done string) *cobra.Command {
	cmd.RunE = a.withScope(func(cmd *cobra.Command, s *session, args []string) error {
		change := s.DisableUser
		if verb == "enable" {
			change = s.EnableUser
		}
		u, err := change(cmd.Context(), s.tenant, args[0], s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		return a.printConfirmations(u.Settled, "user "+string(u.ID)+" "+done)
	})
	return cmd
}

// printConfirmations prints the message done and which members confirmed the change.
func (a *app) printConfirmations(s apiv1.Settled, done string) error {
	if err := a.printLine("%s; confirmed by: %s", done, joinComma(s.Confirmed)); err != nil {
		return err
	}
	if len(s.Unconfirmed) > 0 {
		a.notef("not confirmed by %s: stale reads there may still succeed until the member contacts the leader; stop "+
			"it to prevent this", joinComma(s.Unconfirmed))
	}
	return nil
}

func (a *app) userDelete() *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete NAME", Short: "Delete a user and their tokens", Example: "  fleetctl user delete alice --yes",
		Args:              exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeUsers),
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := a.confirm(cmd, *yes, "deleting user", args[0]); err != nil {
			return err
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		e, err := s.DeleteUser(cmd.Context(), s.tenant, args[0], s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		return a.printConfirmations(e, "user "+args[0]+" deleted")
	}
	return cmd
}

func (a *app) completeUsers(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.scopeSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.User, error) {
			return s.ListUsers(ctx, s.tenant, client.IdleFilter{}, limit)
		}, func(v fleet.User) string { return string(v.ID) })
}
