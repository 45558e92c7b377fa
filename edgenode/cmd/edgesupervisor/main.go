// Command edgesupervisor keeps an edge host in service: it enrols the node, renews its certificate, holds the listening
// sockets, and starts the worker, edgenode.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/supervisor"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/observability/program"
)

// tokenVariable holds the join token when no file is configured.
const tokenVariable = "EDGEFLEET_JOIN_TOKEN"

func main() { os.Exit(program.Execute(context.Background(), command())) }

func command() *cobra.Command {
	root := &cobra.Command{
		Use: "edgesupervisor", Short: "Supervisor of an Edgefleet edge host",
		Long: "edgesupervisor enrols the node with the control plane, keeps its certificate fresh, holds the listening sockets,\n" +
			"and starts edgenode again when it dies. SIGTERM takes the node out of DNS, drains and ends;\n" +
			"a second one drains at once. SIGHUP puts a new worker, which reads the configuration file anew, in place of\n" +
			"the one that serves; no request is lost. Listeners and data_dir stay as they are until the next start.\n" +
			"With updates_root_file it takes releases of its own programs when the control plane assigns them, and goes back by itself.",
	}
	var path string
	run := &cobra.Command{
		Use: "run", Short: "Supervise until SIGTERM", Args: program.NoArguments,
		Example: "  # first start: the join token comes from `fleetctl node join-token`\n" +
			"  " + tokenVariable + "=efn1... edgesupervisor run --config /etc/edgefleet/edge.yaml\n\n" +
			"  # later starts need no token\n" +
			"  edgesupervisor run --config /etc/edgefleet/edge.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), path) },
	}
	patch := &cobra.Command{
		Use: "patch [PLAN]", Short: "Patch the operating system by a plan that people signed", Args: cobra.MaximumNArgs(1),
		Long: "patch fetches the packages of the plan, takes the node out of DNS, has it drain and end, installs the packages, reboots the host if the plan\n" +
			"says so, and starts the node. Without PLAN it goes on with what was begun, and then with what the\n" +
			"control plane assigned to the host: edgefleet-patch.service does that.\n" +
			"It runs as root. Who has updates_root_file on the host decides whose plans it takes.",
		Example: "  edgesupervisor patch 2027-07-openssl",
		RunE: func(cmd *cobra.Command, args []string) error {
			return with(cmd.Context(), path, func(ctx context.Context, o supervisor.Options) error {
				err := supervisor.Patch(ctx, o, strings.Join(args, ""))
				if ctx.Err() != nil { // the host reboots, or somebody wants it to go on later
					return nil
				}
				return err
			})
		},
	}
	for _, c := range []*cobra.Command{run, patch} {
		c.Flags().StringVar(&path, "config", "/etc/edgefleet/edge.yaml", "configuration file of the edge host")
		root.AddCommand(c)
	}
	return root
}

func run(ctx context.Context, path string) error {
	token := os.Getenv(tokenVariable)
	if err := os.Unsetenv(tokenVariable); err != nil { // the worker does not need it
		return fmt.Errorf("hide join token: %w", err)
	}
	return with(ctx, path, func(ctx context.Context, o supervisor.Options) error {
		o.Token = token
		return supervisor.Run(ctx, o)
	})
}

// with calls do with the settings at path and with telemetry, until a signal ends its context.
func with(ctx context.Context, path string, do func(context.Context, supervisor.Options) error) error {
	s, err := config.Load(path)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
	defer stop()
	context.AfterFunc(ctx, stop) // a second one ends the supervisor at once, and a worker without drains at once
	tel, err := observability.Setup(ctx, observability.Options{
		Service: "edgesupervisor", Instance: string(s.Node), OTLPEndpoint: s.OTLPEndpoint, LogLevel: s.LogLevel, LogFormat: s.LogFormat,
	})
	if err != nil {
		return err
	}
	err = do(ctx, supervisor.Options{Config: s, ConfigPath: path, Telemetry: tel})
	last, done := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer done()
	return errors.Join(err, tel.Shutdown(last))
}
