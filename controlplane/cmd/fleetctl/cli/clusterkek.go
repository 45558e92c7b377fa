package cli

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

func (a *app) clusterKEK() *cobra.Command {
	return commandGroup("kek", "Manage the key-encryption key", "The key-encryption key (KEK) encrypts every secret in the replicated state. It is stored in a file on\n"+
		"each member and is never included in backups.",
		a.clusterKEKShow(), a.clusterKEKRotate())
}

func (a *app) clusterKEKShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show", Short: "Show the active key and re-encryption progress", Args: exactArgs(),
		Long: "Show the active key, the keys on each member, and the number of secrets still encrypted with an older\n" +
			"key. Keep older keys until that number is zero.",
		Example: "  fleetctl cluster kek show",
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		return get(cmd.Context(), a, s, apiPath("cluster", "kek"), a.showKEK)
	}
	return cmd
}

func (a *app) clusterKEKRotate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rotate", Short: "Activate the newest key", Args: exactArgs(),
		Long: "Activate the newest key in the members' key file. Create it with 'controlplane kek add' and install it\n" +
			"on every member first. Cluster secrets are re-encrypted immediately and customer keys in the\n" +
			"background (see 'kek show'). Nodes are unaffected.\n\n" +
			"Keep the previous key until re-encryption is complete, and in escrow for as long as backups need it.",
		Example: "  fleetctl cluster kek rotate --reason 'yearly'",
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("cluster", "kek", "rotate"), nil, a.showKEK)
	}
	return cmd
}

func (a *app) showKEK(k client.KEKStatus) error {
	rest := "no secrets await re-encryption"
	if k.Waiting > 0 {
		rest = fmt.Sprintf("%d secrets await re-encryption; keep %s until it completes", k.Waiting, strings.Join(k.Needed, ", "))
	}
	if err := a.printLine("%s is active; %s", k.ActiveKey, rest); err != nil {
		return err
	}
	t := newTable(a.Out, "MEMBER", "KEYS", "DETAIL")
	for _, m := range k.Members {
		t.row(m.Member, strings.Join(m.Keys, " "), m.Detail)
	}
	return t.flush()
}
