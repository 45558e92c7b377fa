// Command controlplane runs one member of the control plane.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	code := program.Execute(ctx, rootCommand())
	stop()
	os.Exit(code)
}

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "controlplane",
		Short: "Run an Edgefleet control plane member",
		Long: "Run an Edgefleet control plane member.\n\n" +
			"Use 'init' on the first machine and 'join' on the others, then 'run' on all of them.\n" +
			"See docs/configuration.md for the configuration file.",
	}
	root.AddCommand(initCommand(), joinCommand(), runCommand(), recoverCommand(), kekCommand(), openAPICommand())
	return root
}

// withConfig adds --config to c and sets it to run f with the loaded configuration.
func withConfig(c *cobra.Command, f func(cmd *cobra.Command, cfg controlplane.Config) error) *cobra.Command {
	path := c.Flags().StringP("config", "c", "/etc/edgefleet/controlplane.yaml", "configuration file")
	c.Args = program.NoArguments
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, err := controlplane.LoadConfig(*path)
		if err != nil {
			return err
		}
		return f(cmd, cfg)
	}
	return c
}

func initCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "init",
		Short: "Initialize a new single-member cluster",
		Long: "Initialize a single-member cluster in an empty data directory. This creates its CAs, its keys and the\n" +
			"first operator token, and the key-encryption key if kek_file does not exist. Run it on one machine only.",
		Example: "  controlplane init --config /etc/edgefleet/controlplane.yaml\n" +
			"  controlplane init --config /etc/edgefleet/controlplane.yaml --from-snapshot edgefleet.snapshot " +
			"--recovery-key recovery.key",
	}
	from := c.Flags().String("from-snapshot", "",
		"restore the cluster from this snapshot instead of creating one; requires its key-encryption key")
	flags := addRecoveryFlags(c)
	return withConfig(c, func(cmd *cobra.Command, cfg controlplane.Config) error {
		if *from != "" {
			return initFromSnapshot(cmd, cfg, *from, flags)
		}
		out, err := controlplane.Init(cmd.Context(), cfg)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "cluster %s initialized.\n\n"+
			"operator token (shown only once; also in %s, mode 0600):\n"+
			"  %s\n\n"+
			"next steps:\n"+
			"  1. move %s offline: it signs a new incarnation after a restore.\n"+
			"  2. copy %s to the other members and to escrow: backups cannot be restored without it.\n"+
			"  3. start this member: controlplane run --config ...\n"+
			"  4. connect to it: export FLEETCTL_ADDR=%s FLEETCTL_CACERT=%s FLEETCTL_TOKEN=...\n", out.Cluster,
			out.TokenFile, out.Token, out.RecoveryFile, out.KEKFile, cfg.APIListen, out.CACert)
		return err
	})
}

func joinCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "join",
		Short: "Join an existing cluster with a join token",
		Long: "Join an existing cluster, using an empty data directory. The token comes from 'fleetctl cluster\n" +
			"join-token' and also authenticates the cluster to this machine. Without --address, members are\n" +
			"discovered through retry_join until one responds. Afterward, start the member with 'controlplane run'.",
		Example: "  controlplane join --config /etc/edgefleet/controlplane.yaml --address 203.0.113.1:8440 --token efm1....\n" +
			"  EDGEFLEET_JOIN_TOKEN=efm1.... controlplane join          # by retry_join",
	}
	token := c.Flags().String("token", "", "member join token (default: $EDGEFLEET_JOIN_TOKEN)")
	address := c.Flags().String("address", "",
		"API address of a member as host:port (default: discovered through retry_join)")
	return withConfig(c, func(cmd *cobra.Command, cfg controlplane.Config) error {
		if *token == "" {
			*token = os.Getenv("EDGEFLEET_JOIN_TOKEN")
		}
		var cluster fleet.ClusterID
		var err error
		if *address == "" && len(cfg.RetryJoin) > 0 {
			cluster, err = controlplane.JoinDiscovered(cmd.Context(), cfg, *token, func(line string) {
				cmd.PrintErrln("join: " + line)
			})
		} else {
			cluster, err = controlplane.Join(cmd.Context(), cfg, *token, *address)
		}
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "member %s joined cluster %s; start it with 'controlplane run'\n",
			cfg.Member, cluster)
		return err
	})
}

func runCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "run",
		Short:   "Run this member until SIGTERM",
		Example: "  controlplane run --config /etc/edgefleet/controlplane.yaml",
	}
	return withConfig(c, func(cmd *cobra.Command, cfg controlplane.Config) error {
		go program.TuneGC(cmd.Context())
		return controlplane.Run(cmd.Context(), cfg, cmd.ErrOrStderr())
	})
}

func openAPICommand() *cobra.Command {
	return &cobra.Command{
		Use:     "openapi",
		Short:   "Print the OpenAPI description",
		Example: "  controlplane openapi > docs/openapi.json",
		Args:    program.NoArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			b, err := api.OpenAPI()
			if err != nil {
				return err
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s\n", b)
			return err
		},
	}
}
