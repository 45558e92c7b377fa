package cli

import (
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const originSetLong = "Set or remove the client certificate that nodes present to an origin (mutual TLS).\n\n" +
	"The private key is stored encrypted and never shown. New connections use a replacement certificate\n" +
	"immediately, and existing ones close after their requests complete, so no request fails while the\n" +
	"origin accepts both. 'fleetctl origin health' shows the expiry."

func (a *app) originSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set HOST URL", Short: "Set the client certificate for an origin", Args: exactArgs("HOST", "URL"), ValidArgsFunction: firstArg(a.completeHosts),
		Long:    originSetLong,
		Example: "  fleetctl origin set shop.example.com https://203.0.113.10 --client-cert edge.pem --client-key edge.key\n  fleetctl origin set shop.example.com https://203.0.113.10 --no-client-cert",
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
		if *none {
			path, _, err := s.hostPath(args[0], "origins", "certificate", "delete")
			if err != nil {
				return err
			}
			return call(cmd.Context(), a, s, http.MethodPost, path, client.OriginCertDelete{Origin: args[1]}, func(fleet.OriginCert) error {
				return a.printLine("client certificate for %s removed", args[1])
			})
		}
		in := client.OriginCertSet{Origin: args[1]}
		if in.Certificate, err = readPEM(*cert, "certificate", fleet.MaxOriginChainBytes); err != nil {
			return err
		}
		if in.Key, err = readPEM(*key, "key", fleet.MaxOriginKeyBytes); err != nil {
			return err
		}
		path, _, err := s.hostPath(args[0], "origins", "certificate")
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, path, in, func(c fleet.OriginCert) error {
			return a.printLine("nodes present %s to %s; it expires %s", c.Subject, c.Origin, a.expiry(c.NotAfter))
		})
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
		return "", fleet.NewError(fleet.ErrTooLarge, field, "%s is not a regular file of at most %d bytes: use a PEM file", file, limit)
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
