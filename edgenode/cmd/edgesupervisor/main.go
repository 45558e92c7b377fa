// Command edgesupervisor supervises an edge node. It enrolls the node, renews its certificate, owns the listening
// sockets and runs the edgenode worker.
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
	"github.com/edgefleet/edgefleet/fleet/sys/program"
	"github.com/edgefleet/edgefleet/observability"
)

// tokenEnv is the environment variable that provides the join token if no file is configured.
const tokenEnv = "EDGEFLEET_JOIN_TOKEN"

func main() { os.Exit(program.Execute(context.Background(), command())) }

func command() *cobra.Command {
	root := &cobra.Command{
		Use: "edgesupervisor", Short: "Supervise an Edgefleet edge node",
		Long: "edgesupervisor enrolls the node with the control plane, renews its certificate, owns the listening " +
			"sockets,\n" +
			"and restarts edgenode when it exits. If updates_root_file is set, it also installs the binary releases\n" +
			"that the control plane assigns and rolls them back automatically if they fail.\n\n" +
			"SIGTERM withdraws the node from DNS, drains it and exits. A second SIGTERM drains immediately.\n" +
			"SIGHUP replaces the worker without dropping requests, and the new worker rereads the configuration " +
			"file.\n" +
			"Changes to the listen addresses and data_dir require a restart.",
	}
	var path string
	run := &cobra.Command{
		Use: "run", Short: "Run the supervisor until SIGTERM", Args: program.NoArguments,
		Example: "  # first start: the join token comes from `fleetctl node join-token`\n" +
			"  " + tokenEnv + "=efn1... edgesupervisor run --config /etc/edgefleet/edge.yaml\n\n" +
			"  # later starts need no token\n" +
			"  edgesupervisor run --config /etc/edgefleet/edge.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), path) },
	}
	patch := &cobra.Command{
		Use: "patch [PLAN]", Short: "Apply a signed patch plan to the operating system", Args: cobra.MaximumNArgs(1),
		Long: "Download the plan's packages, withdraw the node from DNS, drain and stop it, install the packages,\n" +
			"reboot if the plan requires it, and start the node.\n\n" +
			"Without PLAN, resume any interrupted plan and then apply the plan that the control plane assigned.\n" +
			"edgefleet-patch.service runs this form. The command must run as root, and accepts only plans\n" +
			"signed by the keys in updates_root_file.",
		Example: "  edgesupervisor patch 2027-07-openssl",
		RunE: func(cmd *cobra.Command, args []string) error {
			return withOptions(cmd.Context(), path, func(ctx context.Context, o supervisor.Options) error {
				err := supervisor.Patch(ctx, o, strings.Join(args, ""))
				if ctx.Err() != nil { // interrupted by a reboot or a signal; the next run resumes
					return nil
				}
				return err
			})
		},
	}
	for _, c := range []*cobra.Command{run, patch} {
		c.Flags().StringVar(&path, "config", "/etc/edgefleet/edge.yaml", "path to the node configuration file")
		root.AddCommand(c)
	}
	return root
}

func run(ctx context.Context, path string) error {
	token := os.Getenv(tokenEnv)
	if err := os.Unsetenv(tokenEnv); err != nil { // the worker must not inherit the token
		return fmt.Errorf("unset join token variable: %w", err)
	}
	return withOptions(ctx, path, func(ctx context.Context, o supervisor.Options) error {
		o.Token = token
		return supervisor.Run(ctx, o)
	})
}

// withOptions loads the configuration at path, sets up telemetry and calls do with a context that SIGTERM or SIGINT
// cancels.
func withOptions(ctx context.Context, path string, do func(context.Context, supervisor.Options) error) error {
	s, err := config.Load(path)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal kills the supervisor, which makes the worker drain immediately
	tel, err := observability.Setup(ctx, observability.Options{
		Service: "edgesupervisor", Instance: string(s.Node), OTLPEndpoint: s.OTLPEndpoint, LogLevel: s.LogLevel,
		LogFormat: s.LogFormat,
	})
	if err != nil {
		return err
	}
	err = do(ctx, supervisor.Options{Config: s, ConfigPath: path, Telemetry: tel})
	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	return errors.Join(err, tel.Shutdown(shutdownCtx))
}
