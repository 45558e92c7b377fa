// Package cli implements the edgenode command line.
package cli

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/edgenode"
	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
	"github.com/edgefleet/edgefleet/observability"
)

// Command returns the edgenode root command. If alter is not nil, it modifies the worker's options before it starts.
// Rollout tests use it to build deliberately faulty releases.
func Command(alter func(*edgenode.Options)) *cobra.Command {
	root := &cobra.Command{
		Use: "edgenode", Short: "Run the worker of an Edgefleet edge node",
		Long: "edgenode terminates TLS, inspects requests and forwards them.\nedgesupervisor starts it and passes it " +
			"the listening sockets.",
	}
	var path string
	run := &cobra.Command{
		Use: "run", Short: "Serve traffic until SIGTERM or until the supervisor exits", Args: program.NoArguments,
		Example: "  edgesupervisor run --config /etc/edgefleet/edge.yaml   # starts: edgenode run --config " +
			"/etc/edgefleet/edge.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), path, alter) },
	}
	run.Flags().StringVar(&path, "config", "/etc/edgefleet/edge.yaml", "path to the node configuration file")
	root.AddCommand(run, checkCommand(), explainCommand(), inspectCommand(), rulesetCommand())
	return root
}

// run serves on the inherited sockets. On SIGTERM or SIGINT it leaves DNS and drains. On a second signal, or if the
// supervisor exits, it drains immediately.
func run(ctx context.Context, path string, alter func(*edgenode.Options)) error {
	inherited, err := handoff.Inherit()
	if err != nil {
		return err
	}
	s, err := config.Load(path)
	if err != nil {
		return err
	}
	id, err := identity.Open(s.IdentityDir())
	if err != nil {
		return err
	}
	signal.Ignore(syscall.SIGHUP)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := make(chan struct{})
	go func() { // exits with the process
		<-signals
		close(stop)
		<-signals
		cancel()
	}()
	tel, err := observability.Setup(ctx, observability.Options{
		Service: "edgenode", Instance: string(id.Trust.Node), OTLPEndpoint: s.OTLPEndpoint, LogLevel: s.LogLevel,
		LogFormat: s.LogFormat,
	})
	if err != nil {
		return err
	}
	boot, err := newBootID()
	if err != nil {
		return err
	}
	o := edgenode.Options{
		Config: s, Identity: id, HTTPS: inherited.Listeners[handoff.HTTPS], HTTP: inherited.Listeners[handoff.HTTP],
		Admin: inherited.Listeners[handoff.Admin], Probe: inherited.Listeners[handoff.Probe], Boot: boot,
		Instance: inherited.Instance, Stop: stop, Ready: inherited.Ready, Commands: inherited.Commands(),
		Notify: inherited.Send, Telemetry: tel,
	}
	if alter != nil {
		alter(&o)
	}
	err = edgenode.Run(ctx, o)
	shutdownCtx, cancelShutdown := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancelShutdown()
	return errors.Join(err, tel.Shutdown(shutdownCtx))
}

// newBootID returns a random ID for this run of the worker.
func newBootID() (string, error) {
	b := make([]byte, 8)
	if _, err := rand.Read(b); err != nil {
		return "", fmt.Errorf("generate boot ID: %w", err)
	}
	return hex.EncodeToString(b), nil
}
