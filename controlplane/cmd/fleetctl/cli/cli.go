// Package cli implements the fleetctl commands on top of the public API.
//
// The context file is the only local state. If no member is reachable, a command lists the addresses that it tried and
// exits 1. Commands that wait keep retrying until their timeout.
package cli

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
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
	addSection(root, "sites", "Protect sites:",
		a.hostCommand(), a.originCommand(), a.certCommand(), a.modeCommand())
	addSection(root, "rules", "Manage rules:",
		a.ruleCommand(), a.vpatchCommand(), a.detectorCommand(), a.rateLimitCommand(), a.iplistCommand(),
		a.triggerCommand(), a.maskCommand(), a.rulesetCommand())
	addSection(root, "events", "Investigate attacks:",
		a.eventCommand(), a.attackCommand(), a.integrationCommand())
	addSection(root, "access", "Control access:",
		a.whoamiCommand(), a.userCommand(), a.roleCommand(), a.tokenCommand(), a.accessCommand(), a.approvalCommand(),
		a.auditCommand())
	addSection(root, "fleet", "Operate the fleet:",
		a.clusterCommand(), a.tenantCommand(), a.nodeCommand(), a.groupCommand(), a.regionCommand(), a.dnsCommand(),
		a.incidentCommand(), a.drillCommand())
	addSection(root, "releases", "Deploy releases:",
		a.releaseCommand(), a.rolloutCommand(), a.freezeCommand(), a.killSwitchCommand())
	addSection(root, "other", "Other commands:",
		a.contextCommand(), a.versionCommand())
	root.SetHelpCommandGroupID("other")
	root.SetCompletionCommandGroupID("other")
	return root
}

// addSection adds commands to root and lists them under a title in its help.
func addSection(root *cobra.Command, id, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: id, Title: title})
	for _, c := range commands {
		c.GroupID = id
	}
	root.AddCommand(commands...)
}

func (a *app) globalFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringSliceVar(&a.flags.addr, "addr", nil, "API addresses, host:port or https URL, tried in order")
	f.StringVar(&a.flags.token, "token", "", "API token (visible in the process list; prefer --token-file or FLEETCTL_TOKEN)")
	f.StringVar(&a.flags.tokenFile, "token-file", "", "file with the API token")
	f.StringVar(&a.flags.cacert, "cacert", "", "file with the API's CA certificate (PEM)")
	f.StringVar(&a.flags.context, "context", "", "name of the context to use")
	f.StringVar(&a.flags.tenant, "tenant", "", "tenant ID (implied by a customer token)")
	f.StringVar(&a.flags.key, "idempotency-key", "",
		"key from an earlier error, to safely retry a change whose outcome is unknown")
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

func (a *app) whoamiCommand() *cobra.Command {
	return &cobra.Command{
		Use: "whoami", Short: "Show the current token's identity and permissions", Example: "  fleetctl whoami",
		Args: exactArgs(), Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			w, err := s.Whoami(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out)
			t.row("token", w.Token.ID)
			t.row("role", w.Token.Role)
			t.row("tenant", w.Token.Tenant)
			t.row("party", w.Party)
			t.row("user", w.Token.Owner)
			t.row("permissions", joinCompact(w.Permissions))
			if !w.Token.ExpiresAt.IsZero() {
				t.row("expires", a.age(w.Token.ExpiresAt))
			}
			t.row("comment", w.Token.Comment)
			t.row("created", a.age(w.Token.CreatedAt))
			return t.flush()
		}),
	}
}

// buildInfo describes the fleetctl build.
type buildInfo struct {
	Version  string `json:"version"`
	Revision string `json:"revision,omitempty"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version of fleetctl", Example: "  fleetctl version", Args: exactArgs(),
		RunE: func(*cobra.Command, []string) error {
			b := readBuild()
			if a.isJSON() {
				return a.printValue(b)
			}
			return a.printLine("fleetctl %s %s %s", b.Version, b.Go, b.Platform)
		},
	}
}

const devVersion = "dev"

// version is set at link time by the Makefile.
var version = devVersion

func readBuild() buildInfo {
	b := buildInfo{Version: version, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}
	if v := info.Main.Version; version == devVersion && v != "" && v != "(devel)" {
		b.Version = v
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			b.Revision = s.Value
		}
	}
	return b
}

// confirm requires the user to type the name of the object to be destroyed. Without a terminal it fails unless yes is
// set.
func (a *app) confirm(cmd *cobra.Command, yes bool, action, name string) error {
	return a.prompt(cmd, yes, action+" "+sanitize(name)+" cannot be undone", name)
}

// confirmRules prompts before a bulk change to a tenant's rules.
func (a *app) confirmRules(cmd *cobra.Command, yes bool, tenant fleet.TenantID) error {
	return a.prompt(cmd, yes, "this may delete rules of tenant "+sanitize(string(tenant))+
		" (preview with --dry-run; undo with 'fleetctl ruleset restore')", string(tenant))
}

func (a *app) prompt(cmd *cobra.Command, yes bool, warning, name string) error {
	if yes {
		return nil
	}
	if !isTerminal(a.In) {
		return usagef(cmd, "%s, and there is no terminal for confirmation: use --yes", warning)
	}
	screen := a.Err
	if tty, ok := a.In.(io.Writer); ok && !isTerminal(a.Err) {
		screen = tty // stderr is redirected, so the prompt would not be seen there
	}
	_, _ = fmt.Fprintf(screen, "%s. Type %s to continue: ", warning, sanitize(name))
	typed := make(chan string, 1)
	// A terminal read cannot be canceled. After an interrupt, this goroutine ends with the process.
	go func() {
		lines := bufio.NewScanner(a.In)
		lines.Scan()
		typed <- lines.Text()
	}()
	select {
	case <-cmd.Context().Done():
		_, _ = fmt.Fprintln(screen)
		return cmd.Context().Err()
	case input := <-typed:
		if input != name {
			return fleet.NewError(fleet.ErrInvalid, "", "%q does not match %q: nothing was changed", input, name)
		}
		return nil
	}
}

// yesFlag adds --yes.
func yesFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("yes", false, "skip the confirmation prompt")
}
