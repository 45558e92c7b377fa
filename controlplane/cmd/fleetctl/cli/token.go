package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) tokenCommand() *cobra.Command {
	return commandGroup("token", "Manage API tokens", "", a.tokenCreate(), a.tokenList(), a.tokenRotate(), a.tokenRevoke())
}

func (a *app) tokenCreate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "create", Short: "Create an API token", Args: exactArgs(),
		Long: "Create an API token. The token is shown only once and is the only text written to standard " +
			"output.\nOnly its hash is stored.",
		Example: "  fleetctl token create --tenant acme --comment 'deploy pipeline' > token\n  fleetctl token create " +
			"--operator --comment backup\n  fleetctl token create --user alice --scope hosts:read --ttl 30d > token",
	}
	var in apiv1.TokenCreate
	cmd.Flags().StringVar(&in.Comment, "comment", "", "description of the token")
	cmd.Flags().StringVar(&in.User, "user", "", "create a personal token for this user of the tenant or vendor")
	scope := permissionsFlag(cmd, "scope", "restrict the token to this permission; repeatable (see 'fleetctl role list')")
	ttl := cmd.Flags().String("ttl", "",
		"token lifetime, such as 30d or 12h (default: 90d for personal tokens, otherwise unlimited)")
	operator := cmd.Flags().Bool("operator", false, "create an operator token instead of a tenant token")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in.Permissions = scope()
		if *ttl != "" {
			d, err := parseLifetime(*ttl)
			if err != nil || d <= 0 {
				return usagef(cmd, "invalid --ttl %s: use a duration such as 30d", *ttl)
			}
			in.TTL = d.String()
		}
		s, err := a.tokenSession(cmd, *operator, in.User != "")
		if err != nil {
			return err
		}
		t, err := s.CreateToken(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		owner := "for an operator"
		if t.Role == fleet.RoleTenant {
			owner = "for tenant " + string(t.Tenant)
		}
		if t.Owner != "" {
			owner = "for " + string(t.Owner)
		}
		if !t.ExpiresAt.IsZero() {
			owner += ", expires " + a.age(t.ExpiresAt)
		}
		a.notef("created token %s %s; it is shown only once", t.ID, owner)
		return a.printLine("%s", t.Secret)
	}
	return cmd
}

// tokenSession returns a session whose tenant is the scope of a new token. With operator set, that is the operator
// scope. Otherwise a personal token has the scope from scopeSession, and a service token requires a tenant.
func (a *app) tokenSession(cmd *cobra.Command, operator, personal bool) (*session, error) {
	switch {
	case operator:
		s, err := a.session()
		if err == nil {
			s.tenant = client.OperatorScope
		}
		return s, err
	case personal:
		return a.scopeSession(cmd)
	}
	return a.tenantSession(cmd)
}

func (a *app) tokenList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List API tokens (all tenants for operators without --tenant)", Args: exactArgs(),
		Annotations: allowStale(),
		Example:     "  fleetctl token list\n  fleetctl token list --idle 90d",
	}
	idle := cmd.Flags().String("idle", "", "only tokens unused for this long, such as 90d")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q, err := idleFilter(cmd, *idle)
		if err != nil {
			return err
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		items, err := s.ListTokens(cmd.Context(), s.tenant, q, s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, []string{
			"TOKEN", "ROLE", "TENANT", "COMMENT", "OWNER", "SCOPE", "LAST USED", "EXPIRES", "AGE",
		}, func(t fleet.Token) []any {
			return []any{
				t.ID, t.Role, t.Tenant, t.Comment, t.Owner, joinCompact(t.Permissions), a.age(t.LastUsedAt),
				a.age(t.ExpiresAt), a.age(t.CreatedAt),
			}
		})
	}
	return cmd
}

func (a *app) tokenRotate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rotate", Short: "Replace the current token", Args: exactArgs(),
		Long: "Replace the current token and revoke it immediately. The new token is shown only once and is the only\n" +
			"text written to standard output.",
		Example: "  fleetctl token rotate > token",
	}
	ttl := cmd.Flags().String("ttl", "", "lifetime of the new token, such as 30d (default: same as the old token)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var in apiv1.TokenRotate
		if *ttl != "" {
			d, err := parseLifetime(*ttl)
			if err != nil || d <= 0 {
				return usagef(cmd, "invalid --ttl %s: use a duration such as 30d", *ttl)
			}
			in.TTL = d.String()
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		t, err := s.RotateToken(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		a.notef("token %s replaces the old token; it is shown only once", t.ID)
		return a.printLine("%s", t.Secret)
	}
	return cmd
}

func (a *app) tokenRevoke() *cobra.Command {
	return &cobra.Command{
		Use: "revoke ID", Short: "Revoke an API token", Example: "  fleetctl token revoke tok-0123456789abcdef",
		Args:              exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTokens),
		RunE: a.withScope(func(cmd *cobra.Command, s *session, args []string) error {
			e, err := s.RevokeToken(cmd.Context(), s.tenant, fleet.TokenID(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			return a.printConfirmations(e, "token "+args[0]+" revoked")
		}),
	}
}

func (a *app) completeTokens(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.scopeSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Token, error) {
			return s.ListTokens(ctx, s.tenant, client.IdleFilter{}, limit)
		}, func(v fleet.Token) string { return string(v.ID) })
}
