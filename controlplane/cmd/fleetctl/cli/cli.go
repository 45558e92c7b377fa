// Package cli implements the fleetctl commands on top of the public API.
//
// The context file is the only local state. If no member is reachable, a command lists the addresses that it tried and
// exits 1. Commands that wait keep retrying until their timeout.
package cli

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

// Options is the environment of one invocation. All fields are required.
type Options struct {
	// Args are the command-line arguments without the program name.
	Args []string
	// In, Out and Err are the standard streams. Prompts and progress lines are used only on terminals.
	In       io.Reader
	Out, Err io.Writer
	// Getenv looks up an environment variable.
	Getenv func(string) string
	// Now returns the current time, from which displayed ages are computed.
	Now func() time.Time
}

// app holds the state of one invocation.
type app struct {
	Options
	flags flags
	// freshness records how current the stale reads of this invocation were.
	freshness *client.Freshness
}

// flags are the global flags.
type flags struct {
	addr                                                           []string
	token, tokenFile, cacert, context, tenant, reason, output, key string
	stale                                                          bool
	maxAge                                                         time.Duration
}

const rootLong = "fleetctl manages Edgefleet members, nodes, tenants, hosts, rules and events.\n\n" +
	"Settings are taken from flags, then from the environment, then from the current context (see\n" +
	"'fleetctl context --help'). A customer token implies its tenant. Operators select one with --tenant.\n\n" +
	"Environment:\n" +
	"  FLEETCTL_ADDR     comma-separated API addresses of the members\n" +
	"  FLEETCTL_TOKEN    API token\n" +
	"  FLEETCTL_CACERT   file with the API's CA certificate (the cluster's api-ca.crt)\n" +
	"  FLEETCTL_TENANT   tenant\n" +
	"  FLEETCTL_CONFIG   context file (default ~/.config/fleetctl/config.yaml)\n\n" +
	"Exit codes: 0 ok, 1 failure, 2 usage, 3 not found, 4 denied, 5 timeout, 6 conflict,\n" +
	"7 change or release rolled back, 130 interrupted."

// Run executes one command and returns its exit code. Canceling ctx interrupts the command.
func Run(ctx context.Context, o Options) int {
	a := &app{Options: o}
	err := a.root().ExecuteContext(ctx) //nolint:contextcheck // cobra passes ctx to the commands
	if err == nil {
		a.printFreshness()
	}
	return a.finish(ctx, err)
}

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use: "fleetctl", Short: "Manage an Edgefleet deployment", Long: rootLong,
		SilenceUsage: true, SilenceErrors: true, Args: unknownCommand,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error { return a.checkFlags(cmd) },
		RunE:              func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.SetArgs(a.Args)
	root.SetIn(a.In)
	root.SetOut(a.Out)
	root.SetErr(a.Err)
	root.SetFlagErrorFunc(flagError)
	a.globalFlags(root)
	root.AddCommand(
		a.clusterCommand(), a.tenantCommand(), a.tokenCommand(), a.userCommand(), a.roleCommand(), a.accessCommand(), a.approvalCommand(), a.hostCommand(), a.certCommand(), a.originCommand(), a.modeCommand(), a.ruleCommand(), a.maskCommand(), a.vpatchCommand(), a.detectorCommand(), a.rulesetCommand(), a.iplistCommand(), a.rateLimitCommand(), a.triggerCommand(),
		a.eventCommand(), a.attackCommand(), a.nodeCommand(), a.groupCommand(), a.regionCommand(), a.killSwitchCommand(), a.rolloutCommand(), a.freezeCommand(), a.incidentCommand(), a.dnsCommand(), a.auditCommand(), a.drillCommand(), a.contextCommand(), a.whoamiCommand(), a.versionCommand(),
		a.integrationCommand(), a.releaseCommand(),
	)
	return root
}

func (a *app) globalFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringSliceVar(&a.flags.addr, "addr", nil, "API addresses, host:port or https URL, tried in order")
	f.StringVar(&a.flags.token, "token", "", "API token (visible in the process list; prefer --token-file or FLEETCTL_TOKEN)")
	f.StringVar(&a.flags.tokenFile, "token-file", "", "file with the API token")
	f.StringVar(&a.flags.cacert, "cacert", "", "file with the API's CA certificate (PEM)")
	f.StringVar(&a.flags.context, "context", "", "name of the context to use")
	f.StringVar(&a.flags.tenant, "tenant", "", "tenant ID (implied by a customer token)")
	f.StringVar(&a.flags.key, "idempotency-key", "", "key from an earlier error, to safely retry a change whose outcome is unknown")
	f.StringVar(&a.flags.reason, "reason", "", "reason for the change, recorded in the audit log")
	f.BoolVar(&a.flags.stale, "stale", false, "allow any member to serve reads from its local state, even without a leader")
	f.DurationVar(&a.flags.maxAge, "max-age", 0, "maximum staleness of a read, such as 10s (implies --stale)")
	f.StringVarP(&a.flags.output, "output", "o", "table", "output format: table or json")
	for name, fn := range map[string]cobra.CompletionFunc{
		"output": completeWords("table", "json"), "tenant": a.completeTenants, "context": a.completeContexts,
	} {
		// Registration fails only for an unknown flag.
		_ = root.RegisterFlagCompletionFunc(name, fn)
	}
}

func (a *app) checkFlags(cmd *cobra.Command) error {
	if o := a.flags.output; o != "table" && o != "json" {
		a.flags.output = "table"
		return usagef(cmd, "invalid output format %q: use -o table or -o json", o)
	}
	if a.flags.token != "" && a.flags.tokenFile != "" {
		return usagef(cmd, "--token and --token-file are mutually exclusive")
	}
	return a.checkStale(cmd)
}

// commandGroup returns a command that only contains subcommands.
func commandGroup(use, short, long string, subs ...*cobra.Command) *cobra.Command {
	g := &cobra.Command{Use: use, Short: short, Long: long, Args: unknownCommand}
	g.FParseErrWhitelist.UnknownFlags = true // report an unknown subcommand rather than its flags
	g.RunE = func(cmd *cobra.Command, _ []string) error {
		return usagef(cmd, "%s requires a subcommand: one of %s", cmd.CommandPath(), joinComma(subcommandNames(cmd)))
	}
	g.AddCommand(subs...)
	return g
}
