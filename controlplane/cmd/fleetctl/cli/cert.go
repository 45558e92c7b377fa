package cli

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

func (a *app) certCommand() *cobra.Command {
	return commandGroup("cert", "Manage TLS certificates", "", a.certList(), a.certShow(), a.certRenew(),
		a.certUpload(), a.certRemove(), a.certRevoke(), a.certBudget())
}

func (a *app) certList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List certificates, earliest expiry first", Args: exactArgs(),
		Long: "List the tenant's certificates, earliest expiry first. Operators who omit --tenant see all tenants.\n" +
			"SERVED is the number of available nodes that have acknowledged the certificate.",
		Example: "  fleetctl cert list\n  fleetctl cert list --expiring 14d\n  fleetctl cert list --expiring 48h -o json",
	}
	expiring := cmd.Flags().String("expiring", "", "only certificates that expire within this duration, such as 14d or 48h")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var q client.CertificateFilter
		if *expiring != "" {
			d, err := parseDays(*expiring)
			if err != nil {
				return usagef(cmd, "invalid --expiring %s: use a duration such as 14d or 48h", *expiring)
			}
			q.Expiring = d
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		q.Tenant = s.tenant
		header := []string{"HOST", "EXPIRES", "SOURCE", "KEY", "GENERATION", "SERVED", "RENEWAL", "BLOCKED"}
		items, err := s.ListCertificates(cmd.Context(), q, s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(c apiv1.CertificateView) []any {
			reason, _, _ := strings.Cut(c.Blocked, ":")
			return []any{
				c.Host, a.age(c.NotAfter), c.Source, c.KeyType, c.Generation, servedText(c), a.age(c.RenewAt), reason,
			}
		})
	}
	return cmd
}

func servedText(c apiv1.CertificateView) string { return fmt.Sprintf("%d/%d", c.Served, c.Edges) }

// parseDays parses a duration, additionally accepting whole days such as "14d".
func parseDays(s string) (time.Duration, error) {
	if days, ok := strings.CutSuffix(s, "d"); ok {
		n, err := strconv.ParseUint(days, 10, 12)
		return time.Duration(n) * 24 * time.Hour, err
	}
	d, err := time.ParseDuration(s)
	if err == nil && d <= 0 {
		err = fmt.Errorf("%s is not positive", s)
	}
	return d, err
}

func (a *app) certShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show HOST", Short: "Show a host's certificate and its renewal status", Args: exactArgs("HOST"),
		Example:           "  fleetctl cert show shop.example.com\n  fleetctl cert show shop.example.com --watch",
		ValidArgsFunction: firstArg(a.completeHosts),
	}
	watch := watchFlag(cmd)
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		if *watch {
			return s.WatchCertificate(cmd.Context(), s.tenant, name, a.watchOptions(), redraw(s, a.showCert), s.record)
		}
		res, err := s.GetCertificate(cmd.Context(), s.tenant, name, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showCert)
	})
	return cmd
}

func (a *app) showCert(c apiv1.CertificateView) error {
	t := newTable(a.Out)
	t.row("host", c.Host)
	t.row("tenant", c.Tenant)
	t.row("source", c.Source)
	t.row("names", joinComma(c.Names))
	t.row("issuer", c.Issuer)
	t.row("serial", c.Serial)
	t.row("key", c.KeyType)
	t.row("public key (sha-256)", c.SPKI)
	t.row("generation", c.Generation)
	t.row("not before", c.NotBefore.UTC().Format(time.RFC3339))
	t.row("expires", c.NotAfter.UTC().Format(time.RFC3339)+" ("+a.age(c.NotAfter)+")")
	verified := "not verified by a handshake"
	if c.Verified {
		verified = "verified by a handshake"
	}
	t.row("served by", servedText(c)+" nodes, "+verified)
	t.row("renewal", a.renewalText(c))
	if o := c.Order; o != nil {
		t.row("order", fmt.Sprintf("generation %d by %s, %d attempts failed, next %s", o.Generation, o.Challenge,
			o.Attempts, a.age(o.NextAttempt)))
	}
	if c.Blocked != "" {
		t.row("blocked by", c.Blocked)
	}
	if c.Revoke != "" {
		t.row("revocation", string(c.Revoke)+", once its replacement is served")
	}
	for _, r := range c.Revocations {
		t.row("revocation", a.revocationText(r))
	}
	return t.flush()
}

// renewalText describes when and why a certificate will be renewed.
func (a *app) renewalText(c apiv1.CertificateView) string {
	if c.RenewAt.IsZero() {
		return "not automatic: upload a replacement with 'fleetctl cert upload'"
	}
	text := a.age(c.RenewAt)
	switch r := c.Renewal; {
	case !c.RemovedAt.IsZero():
		text += ", because it was removed"
	case r.Source == fleet.RenewalCA:
		text += ", in the CA's window from " + r.Start.UTC().Format(time.RFC3339) + " to " + r.End.UTC().Format(time.RFC3339)
	case r.Source == fleet.RenewalRequested:
		text += ", on request"
	default:
		text += ", with a third of its lifetime remaining"
	}
	return text
}

func (a *app) revocationText(r fleet.Revocation) string {
	text := fmt.Sprintf("generation %d, serial %s, %s: ", r.Generation, r.Serial, r.Reason)
	switch {
	case r.State == fleet.RevocationDone:
		return text + "revoked " + a.age(r.RevokedAt)
	case r.Problem != "":
		return text + fmt.Sprintf("%d attempts failed, next %s: %s", r.Attempts, a.age(r.NextAttempt), r.Problem)
	case r.Immediate:
		return text + "in progress"
	}
	return text + "pending until its replacement is served"
}

func (a *app) certRenew() *cobra.Command {
	return &cobra.Command{
		Use: "renew HOST", Short: "Renew a host's certificate now, with a new private key", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Renew a host's certificate now, with a new private key, subject to the CA's rate limits.\n" +
			"The current certificate is served until the new one is deployed.",
		Example: "  fleetctl cert renew shop.example.com --reason 'wrong chain'",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			name, err := hostname.Canonical(args[0])
			if err != nil {
				return err
			}
			c, err := s.RenewCertificate(cmd.Context(), s.tenant, name, s.record)
			if err != nil {
				return err
			}
			return s.report("renewing the certificate of %s (generation %d); follow with 'fleetctl cert show %[1]s --watch'",
				c.Host, c.Generation)
		}),
	}
}

func (a *app) certRemove() *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove HOST", Short: "Remove an uploaded certificate", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Remove an uploaded certificate. It is served until a new certificate has been ordered and issued.\n" +
			"If ordering is disabled ('fleetctl host set --certificate uploaded' or 'none'), the host loses its\n" +
			"certificate immediately.",
		Example: "  fleetctl cert remove shop.example.com --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := a.confirm(cmd, *yes, "removing the certificate of", args[0]); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		c, err := s.RemoveCertificate(cmd.Context(), s.tenant, name, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		if c.RemovedAt.IsZero() {
			return a.printLine("certificate of %s removed; the host now has no certificate", c.Host)
		}
		return a.printLine("certificate of %s removed; it is served until a new one is issued, see 'fleetctl cert show %[1]s'",
			c.Host)
	}
	return cmd
}

func (a *app) certRevoke() *cobra.Command {
	cmd := &cobra.Command{
		Use: "revoke HOST", Short: "Replace and revoke a host's certificate", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Replace a host's certificate using a new private key, then revoke the old one at its CA once every\n" +
			"node serves the replacement. With --now it is revoked immediately, and clients may see TLS errors\n" +
			"until the replacement is deployed. Revocation cannot be undone.\n\n" +
			"If a node was compromised, use 'fleetctl group rekey' to replace all certificates of its group.",
		Example: "  fleetctl cert revoke shop.example.com --reason 'the key was in a public repository'\n  fleetctl " +
			"cert revoke shop.example.com --cause superseded --reason 'wrong names' --yes",
	}
	yes := yesFlag(cmd)
	cause := cmd.Flags().String("cause", string(fleet.RevokeKeyCompromise),
		"revocation reason published by the CA: key_compromise, superseded, cessation_of_operation or unspecified")
	now := cmd.Flags().Bool("now", false, "revoke immediately instead of waiting for the replacement")
	completeFlag(cmd, "cause", completeWords(fleet.RevocationReasons...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := apiv1.CertificateRevoke{Cause: fleet.RevocationReason(strings.ReplaceAll(*cause, "-", "_")), Immediate: *now}
		if err := in.Cause.Validate(); err != nil {
			return err
		}
		if a.flags.reason == "" {
			return usagef(cmd, "--reason is required to revoke the certificate of %s", args[0])
		}
		if err := a.confirm(cmd, *yes, "revoking the certificate of", args[0]); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		c, err := s.RevokeCertificate(cmd.Context(), s.tenant, name, in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		when := "once its replacement is served"
		if in.Immediate {
			when = "now"
		}
		return a.printLine("the certificate of %s with serial %s will be revoked %s; see 'fleetctl cert show %[1]s'",
			c.Host, c.Serial, when)
	}
	return cmd
}

func (a *app) certBudget() *cobra.Command {
	return &cobra.Command{
		Use: "budget", Short: "Show usage of the CA rate limits", Args: exactArgs(),
		Long: "Show each CA's availability and rate limit usage: orders per account (3 hours), certificates per\n" +
			"registered domain (7 days) and failed validations per name (1 hour). Orders that would exceed a limit\n" +
			"are queued, with renewals first.",
		Example: "  fleetctl cert budget\n  fleetctl cert budget -o json",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			res, err := s.GetCertificateBudget(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showBudget)
		}),
	}
}

func (a *app) showBudget(b apiv1.CertBudget) error {
	t := newTable(a.Out, "CA", "STATE", "BUDGET", "SCOPE", "USED", "LIMIT", "AVAILABLE AT")
	for _, ca := range b.CAs {
		name := fleet.CAName(ca.Directory)
		t.row(name, ca.State, "orders, 3 h", "account", ca.Orders.Used, budgetLimit(ca.Orders),
			formatTime(ca.Orders.AvailableAt))
		for _, d := range ca.Domains {
			t.row(name, ca.State, "certificates, 7 d", d.Name, d.Used, budgetLimit(d.Budget), formatTime(d.AvailableAt))
		}
		for _, n := range ca.Names {
			t.row(name, ca.State, "failures, 1 h", n.Name, n.Used, budgetLimit(n.Budget), formatTime(n.AvailableAt))
		}
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, ca := range b.CAs {
		if ca.State == "ok" {
			continue
		}
		if err := a.printLine("%s is %s, next attempt at %s: %s", fleet.CAName(ca.Directory), ca.State,
			formatTime(ca.Until), ca.Problem); err != nil {
			return err
		}
	}
	return a.printLine("%d orders are waiting for a rate limit", b.Waiting)
}

func budgetLimit(b apiv1.Budget) string {
	if b.Limit == 0 {
		return "none"
	}
	return strconv.Itoa(b.Limit)
}

// formatTime formats t as RFC 3339 in UTC, or as a dash if it is zero.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}
