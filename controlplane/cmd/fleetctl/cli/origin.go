package cli

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

const originLong = "An origin is a server behind a host. It is a URL with scheme (https, http, or h2c for cleartext HTTP/2\n" +
	"and gRPC), host and port, or a Consul service (consul://SERVICE).\n\n" +
	"Configure load balancing and health checks with 'fleetctl host set'. Origins are part of the host's " +
	"spec."

func (a *app) originCommand() *cobra.Command {
	return commandGroup("origin", "Manage a host's origin servers", originLong, a.originList(), a.originHealth(),
		a.originAdd(), a.originSet(), a.originRemove())
}

func (a *app) originList() *cobra.Command {
	return &cobra.Command{
		Use: "list HOST", Short: "List a host's origins", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long:              "List a host's origins and their TLS verification settings. With -o json, print the whole host.",
		Example:           "  fleetctl origin list shop.example.com",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			name, err := hostname.Canonical(args[0])
			if err != nil {
				return err
			}
			res, err := s.GetHost(cmd.Context(), s.tenant, name, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showOrigins)
		}),
	}
}

func (a *app) showOrigins(h apiv1.HostView) error {
	t := newTable(a.Out, "ORIGIN", "TLS NAME", "CA")
	for _, o := range h.Spec.Origins {
		ca := ""
		if o.CA != "" {
			ca = "custom"
		}
		t.row(o.URL, o.ServerName, ca)
	}
	if err := t.flush(); err != nil {
		return err
	}
	return a.showServices(h.Services)
}

func (a *app) originAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add HOST URL", Short: "Add an origin to a host", Args: exactArgs("HOST", "URL"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long:              "Add an origin to a host, or replace the TLS verification settings of an existing origin.",
		Example: "  fleetctl origin add shop.example.com https://203.0.113.11\n  fleetctl origin add " +
			"shop.example.com https://203.0.113.12:8443 --server-name origin.example.com --ca origin-ca.pem",
	}
	name := cmd.Flags().String("server-name", "",
		"name to verify in the origin's certificate (default: the URL's hostname, or HOST if the URL has an IP address)")
	file := cmd.Flags().String("ca", "",
		"file with the CA certificates (PEM) that verify the origin (default: the nodes' trust store)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o := fleet.Origin{URL: args[1], ServerName: *name}
		if err := o.Validate(); err != nil {
			return err
		}
		var err error
		if o.CA, err = readCA(*file, "origin"); err != nil {
			return err
		}
		return a.editHost(cmd, args[0], func(h apiv1.HostView) (apiv1.HostUpdate, error) {
			origins := slices.Clone(h.Spec.Origins)
			if i := slices.IndexFunc(origins, func(b fleet.Origin) bool { return b.URL == o.URL }); i >= 0 {
				origins[i] = o
			} else {
				origins = append(origins, o)
			}
			return apiv1.HostUpdate{Origins: &origins}, nil
		}, func(h apiv1.HostView) error { return a.printLine("origin %s saved for host %s", o.URL, h.Name) })
	}
	return cmd
}

func (a *app) originRemove() *cobra.Command {
	return &cobra.Command{
		Use: "remove HOST URL", Short: "Remove an origin from a host", Args: exactArgs("HOST", "URL"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Remove an origin from a host. In-flight requests complete normally. The last origin " +
			"cannot be removed.",
		Example: "  fleetctl origin remove shop.example.com https://203.0.113.11",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.editHost(cmd, args[0], func(h apiv1.HostView) (apiv1.HostUpdate, error) {
				origins := slices.DeleteFunc(slices.Clone(h.Spec.Origins),
					func(o fleet.Origin) bool { return o.URL == args[1] })
				switch {
				case len(origins) == len(h.Spec.Origins):
					return apiv1.HostUpdate{}, fleet.NewError(fleet.ErrNotFound, "origin",
						"host %s has no origin %s: see 'fleetctl origin list %s'", h.Name, args[1], h.Name)
				case len(origins) == 0:
					return apiv1.HostUpdate{}, fleet.NewError(fleet.ErrConflict, "origin",
						"%s is the last origin of %s: add another first", args[1], h.Name)
				}
				return apiv1.HostUpdate{Origins: &origins}, nil
			}, func(h apiv1.HostView) error { return a.printLine("host %s no longer forwards to %s", h.Name, args[1]) })
		},
	}
}

const originHealthLong = "Show the health of a host's origins and the expiry of their client certificates.\n\n" +
	"Health comes from recent node reports. A node ejects an origin that is unreachable or fails its health\n" +
	"checks ('fleetctl host set --health-path') until it recovers. An origin that no node has tried is up."

func (a *app) originHealth() *cobra.Command {
	return &cobra.Command{
		Use: "health HOST", Aliases: []string{"check"}, Short: "Show the health of a host's origins",
		Args: exactArgs("HOST"), ValidArgsFunction: firstArg(a.completeHosts),
		Long:    originHealthLong,
		Example: "  fleetctl origin health shop.example.com",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			name, err := hostname.Canonical(args[0])
			if err != nil {
				return err
			}
			res, err := s.ListOrigins(cmd.Context(), s.tenant, name, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showOriginHealth)
		}),
	}
}

func (a *app) showOriginHealth(v apiv1.OriginViews) error {
	t := newTable(a.Out, "ORIGIN", "HEALTH", "REASON", "CLIENT CERT", "EXPIRES")
	for _, o := range v.Origins {
		subject, expires := "", ""
		if c := o.Certificate; c != nil {
			subject, expires = c.Subject, a.expiry(c.NotAfter)
		}
		health, reason := a.originHealthText(v, o)
		t.row(o.URL, health, reason, subject, expires)
	}
	return t.flush()
}

// originHealthText returns an origin's health summary and each node's reason for ejecting it.
func (a *app) originHealthText(v apiv1.OriginViews, o apiv1.OriginView) (health, reason string) {
	if len(v.Nodes) == 0 {
		return "unknown", "no node has reported"
	}
	at := map[string]bool{}
	var reasons []string
	for _, out := range o.Outages {
		at[string(out.Node)] = true
		reasons = append(reasons, fmt.Sprintf("%s: %s, %s", out.Node, out.Reason, a.age(out.Since)))
	}
	if len(at) == 0 {
		return "up", ""
	}
	return fmt.Sprintf("ejected on %d of %d nodes", len(at), len(v.Nodes)), strings.Join(reasons, "; ")
}

const originSetLong = "Set or remove the client certificate that nodes present to an origin (mutual TLS).\n\n" +
	"The private key is stored encrypted and never shown. New connections use a replacement certificate\n" +
	"immediately, and existing ones close after their requests complete, so no request fails while the\n" +
	"origin accepts both. 'fleetctl origin health' shows the expiry."

func (a *app) originSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set HOST URL", Short: "Set the client certificate for an origin", Args: exactArgs("HOST", "URL"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long:              originSetLong,
		Example: "  fleetctl origin set shop.example.com https://203.0.113.10 --client-cert edge.pem --client-key " +
			"edge.key\n  fleetctl origin set shop.example.com https://203.0.113.10 --no-client-cert",
	}
	cert := cmd.Flags().String("client-cert", "", "file with the certificate and its intermediates (PEM, leaf first)")
	key := cmd.Flags().String("client-key", "", "file with the private key (unencrypted PEM)")
	none := cmd.Flags().Bool("no-client-cert", false, "remove the client certificate")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *none == (*cert != "") || *none == (*key != "") {
			return usagef(cmd, "specify either --client-cert and --client-key, or --no-client-cert")
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		if *none {
			if _, err := s.DeleteOriginCertificate(cmd.Context(), s.tenant, name,
				apiv1.OriginCertDelete{Origin: args[1]}, s.record); err != nil {
				return err
			}
			return s.report("client certificate for %s removed", args[1])
		}
		in := apiv1.OriginCertSet{Origin: args[1]}
		if in.Certificate, err = readPEM(*cert, "certificate", fleet.MaxOriginChainBytes); err != nil {
			return err
		}
		if in.Key, err = readPEM(*key, "key", fleet.MaxOriginKeyBytes); err != nil {
			return err
		}
		c, err := s.SetOriginCertificate(cmd.Context(), s.tenant, name, in, s.record)
		if err != nil {
			return err
		}
		return s.report("nodes present %s to %s; it expires %s", c.Subject, c.Origin, a.expiry(c.NotAfter))
	}
	return cmd
}

// readPEM reads a regular file of at most limit bytes.
func readPEM(file, field string, limit int) (string, error) {
	info, err := os.Stat(file)
	if err != nil {
		return "", fleet.Invalid(field, "read %s: %v", file, err)
	}
	if info.Size() > int64(limit) || !info.Mode().IsRegular() {
		return "", fleet.NewError(fleet.ErrTooLarge, field,
			"%s is not a regular file of at most %d bytes: use a PEM file", file, limit)
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return "", fleet.Invalid(field, "read %s: %v", file, err)
	}
	return string(b), nil
}

// expiry formats a certificate's expiry time and highlights it if it has passed.
func (a *app) expiry(t time.Time) string {
	if a.Now().After(t) {
		return fmt.Sprintf("EXPIRED %s", a.age(t))
	}
	return a.age(t)
}
