package cli

import (
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const originLong = "An origin is a server behind a host. It is a URL with scheme (https, http, or h2c for cleartext HTTP/2\n" +
	"and gRPC), host and port, or a Consul service (consul://SERVICE).\n\n" +
	"Configure load balancing and health checks with 'fleetctl host set'. Origins are part of the host's " +
	"spec."

func (a *app) originCommand() *cobra.Command {
	return commandGroup("origin", "Manage a host's origin servers", originLong, a.originList(), a.originHealth(), a.originAdd(), a.originSet(), a.originRemove())
}

func (a *app) originList() *cobra.Command {
	return &cobra.Command{
		Use: "list HOST", Short: "List a host's origins", Args: exactArgs("HOST"), ValidArgsFunction: firstArg(a.completeHosts),
		Long:    "List a host's origins and their TLS verification settings. With -o json, print the whole host.",
		Example: "  fleetctl origin list shop.example.com",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.callHost(cmd, http.MethodGet, args[0], a.showOrigins)
		},
	}
}

func (a *app) showOrigins(h client.HostView) error {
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
		Use: "add HOST URL", Short: "Add an origin to a host", Args: exactArgs("HOST", "URL"), ValidArgsFunction: firstArg(a.completeHosts),
		Long:    "Add an origin to a host, or replace the TLS verification settings of an existing origin.",
		Example: "  fleetctl origin add shop.example.com https://203.0.113.11\n  fleetctl origin add shop.example.com https://203.0.113.12:8443 --server-name origin.example.com --ca origin-ca.pem",
	}
	name := cmd.Flags().String("server-name", "", "name to verify in the origin's certificate (default: the URL's hostname, or HOST if the URL has an IP address)")
	file := cmd.Flags().String("ca", "", "file with the CA certificates (PEM) that verify the origin (default: the nodes' trust store)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o := fleet.Origin{URL: args[1], ServerName: *name}
		if err := o.Validate(); err != nil {
			return err
		}
		var err error
		if o.CA, err = readCA(*file, "origin"); err != nil {
			return err
		}
		return a.editHost(cmd, args[0], func(h client.HostView) (client.HostUpdate, error) {
			origins := slices.Clone(h.Spec.Origins)
			if i := slices.IndexFunc(origins, func(b fleet.Origin) bool { return b.URL == o.URL }); i >= 0 {
				origins[i] = o
			} else {
				origins = append(origins, o)
			}
			return client.HostUpdate{Origins: &origins}, nil
		}, func(h client.HostView) error { return a.printLine("host %s now forwards to %s", h.Name, o.URL) })
	}
	return cmd
}

func (a *app) originRemove() *cobra.Command {
	return &cobra.Command{
		Use: "remove HOST URL", Short: "Remove an origin from a host", Args: exactArgs("HOST", "URL"), ValidArgsFunction: firstArg(a.completeHosts),
		Long:    "Remove an origin from a host. In-flight requests complete normally. The last origin cannot be removed.",
		Example: "  fleetctl origin remove shop.example.com https://203.0.113.11",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.editHost(cmd, args[0], func(h client.HostView) (client.HostUpdate, error) {
				origins := slices.DeleteFunc(slices.Clone(h.Spec.Origins), func(o fleet.Origin) bool { return o.URL == args[1] })
				switch {
				case len(origins) == len(h.Spec.Origins):
					return client.HostUpdate{}, fleet.NewError(fleet.ErrNotFound, "origin", "host %s has no origin %s: see 'fleetctl origin list %s'", h.Name, args[1], h.Name)
				case len(origins) == 0:
					return client.HostUpdate{}, fleet.NewError(fleet.ErrConflict, "origin", "%s is the last origin of %s: add another first", args[1], h.Name)
				}
				return client.HostUpdate{Origins: &origins}, nil
			}, func(h client.HostView) error { return a.printLine("host %s no longer forwards to %s", h.Name, args[1]) })
		},
	}
}
