package cli

import (
	"net/http"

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
		Long:    "Create an API token. The token is shown only once and is the only text written to standard output.\nOnly its hash is stored.",
		Example: "  fleetctl token create --tenant acme --comment 'deploy pipeline' > token\n  fleetctl token create --operator --comment backup\n  fleetctl token create --user alice --scope hosts:read --ttl 30d > token",
	}
	var in apiv1.TokenCreate
	cmd.Flags().StringVar(&in.Comment, "comment", "", "description of the token")
	cmd.Flags().StringVar(&in.User, "user", "", "create a personal token for this user of the tenant or vendor")
	scope := permissionsFlag(cmd, "scope", "restrict the token to this permission; repeatable (see 'fleetctl role list')")
	ttl := cmd.Flags().String("ttl", "", "token lifetime, such as 30d or 12h (default: 90d for personal tokens, otherwise unlimited)")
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
		vendor := *operator
		if in.User != "" && !vendor {
			var err error
			if vendor, err = a.operatorWithoutTenant(cmd); err != nil {
				return err
			}
		}
		path, s, err := a.scopePath(cmd, vendor, "tokens")
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, path, in, func(t apiv1.TokenCreated) error {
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
		})
	}
	return cmd
}

// scopePath returns the API path of parts at the global scope if all is set, and otherwise under the tenant.
func (a *app) scopePath(cmd *cobra.Command, all bool, parts ...string) (string, *session, error) {
	if all {
		s, err := a.session()
		return apiPath(parts...), s, err
	}
	s, err := a.tenantSession(cmd)
	if err != nil {
		return "", nil, err
	}
	return s.path(parts...), s, nil
}

// operatorWithoutTenant reports whether the caller is an operator who selected no tenant.
func (a *app) operatorWithoutTenant(cmd *cobra.Command) (bool, error) {
	s, err := a.session()
	if err != nil || s.tenant != "" {
		return false, err
	}
	who, err := client.Get[apiv1.Whoami](cmd.Context(), s.Client, apiPath("whoami"), nil)
	return who.Token.Role == fleet.RoleOperator, err
}

func (a *app) tokenList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List API tokens (all tenants for operators without --tenant)", Args: exactArgs(),
		Example: "  fleetctl token list\n  fleetctl token list --idle 90d",
	}
	idle := cmd.Flags().String("idle", "", "only tokens unused for this long, such as 90d")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q, err := idleQuery(cmd, *idle)
		if err != nil {
			return err
		}
		path, s, err := a.scoped(cmd, "tokens")
		if err != nil {
			return err
		}
		return printList(cmd.Context(), a, s, listing{path: path, query: q, cursor: "cursor"}, []string{"TOKEN", "ROLE", "TENANT", "COMMENT", "OWNER", "SCOPE", "LAST USED", "EXPIRES", "AGE"}, func(t fleet.Token) []any {
			return []any{t.ID, t.Role, t.Tenant, t.Comment, t.Owner, joinCompact(t.Permissions), a.age(t.LastUsedAt), a.age(t.ExpiresAt), a.age(t.CreatedAt)}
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
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("whoami", "rotate"), in, func(t apiv1.TokenCreated) error {
			a.notef("token %s replaces the old token; it is shown only once", t.ID)
			return a.printLine("%s", t.Secret)
		}, client.NoRetry()) // the response contains a secret, and a retry would use the revoked token
	}
	return cmd
}

func (a *app) tokenRevoke() *cobra.Command {
	return &cobra.Command{
		Use: "revoke ID", Short: "Revoke an API token", Example: "  fleetctl token revoke tok-0123456789abcdef", Args: exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTokens),
		RunE: func(cmd *cobra.Command, args []string) error {
			path, s, err := a.scoped(cmd, "tokens", args[0])
			if err != nil {
				return err
			}
			return call(cmd.Context(), a, s, http.MethodDelete, path, nil, func(e apiv1.Settled) error {
				return a.printConfirmations(e, "token "+args[0]+" revoked")
			})
		},
	}
}
