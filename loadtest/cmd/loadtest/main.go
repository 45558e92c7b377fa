// Command loadtest runs load scenarios against the real binaries and checks the results against bounds.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/controlplane"
	"github.com/edgefleet/edgefleet/loadtest/events"
	"github.com/edgefleet/edgefleet/loadtest/hosts"
	"github.com/edgefleet/edgefleet/loadtest/leaderkill"
	"github.com/edgefleet/edgefleet/loadtest/log"
	"github.com/edgefleet/edgefleet/loadtest/overload"
	"github.com/edgefleet/edgefleet/loadtest/poison"
	"github.com/edgefleet/edgefleet/loadtest/report"
	"github.com/edgefleet/edgefleet/loadtest/rules"
	"github.com/edgefleet/edgefleet/loadtest/static"
	"github.com/edgefleet/edgefleet/loadtest/swarm"
	"github.com/edgefleet/edgefleet/loadtest/upgrade"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal terminates this process immediately, and the kernel then kills its children.
	context.AfterFunc(ctx, stop)
	os.Exit(program.Execute(ctx, newRootCommand()))
}

// scenario is a runnable load scenario. Its run function adds checks to the report and returns an error if it cannot
// continue.
type scenario struct {
	name, description string
	parts             []string
	run               func(ctx context.Context, e *bench.Env, rep *report.Report) error
	// shortTimeout limits a run with --short.
	shortTimeout time.Duration
}

// scenarios lists all scenarios.
var scenarios = []scenario{
	{controlplane.Name, controlplane.About, controlplane.Parts, controlplane.Run, shortRunTimeout},
	{hosts.Name, hosts.About, hosts.Parts(), hosts.Run, 3 * shortRunTimeout},
	{rules.Name, rules.About, rules.Parts, rules.Run, 3 * shortRunTimeout},
	{events.Name, events.About, events.Parts, events.Run, 2 * shortRunTimeout},
	{upgrade.Name, upgrade.About, upgrade.Parts, upgrade.Run, 9 * shortRunTimeout},
	{poison.Name, poison.About, poison.Parts, poison.Run, 12 * shortRunTimeout},
	{leaderkill.Name, leaderkill.About, leaderkill.Parts, leaderkill.Run, 5 * shortRunTimeout},
	{static.Name, static.About, static.Parts, static.Run, 5 * shortRunTimeout},
	{swarm.Name, swarm.About, swarm.Parts, swarm.Run, 3 * shortRunTimeout},
	{overload.Name, overload.About, overload.Parts, overload.Run, 5 * shortRunTimeout},
}

func newRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "loadtest",
		Short: "Run load scenarios and check their results",
		Long: "Run load scenarios against the real binaries on this machine and check their results.\n\n" +
			"Exit codes: 0 if all checks pass, 1 if a check fails or the scenario aborts, 2 for a usage error.",
	}
	root.AddCommand(newListCommand(), newRunCommand(), newMemberCommand(), newTLSServerCommand(),
		newHandshakesCommand(), newChangeCommand(), localfleet.NewPebbleCommand())
	return root
}

func newListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the scenarios and their parts", Args: program.NoArguments,
		Example: "  loadtest list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			w := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
			_, _ = fmt.Fprintln(w, "SCENARIO\tPARTS\tABOUT")
			for _, s := range scenarios {
				_, _ = fmt.Fprintf(w, "%s\t%s\t%s\n", s.name, strings.Join(s.parts, ","), s.description)
			}
			return w.Flush()
		},
	}
}

// runTimeout limits a full run. The longest run is a thousand upgrades. shortRunTimeout is the base limit for a short
// run, which each scenario multiplies according to its length.
const (
	runTimeout      = 4 * time.Hour
	shortRunTimeout = 50 * time.Second
)

func newRunCommand() *cobra.Command {
	var o bench.Options
	var format, out string
	cmd := &cobra.Command{
		Use: "run SCENARIO", Short: "Run a scenario and check its results against their bounds",
		Long: "Run a scenario and check its results against their bounds. The report is written to standard output " +
			"and progress to\n" +
			"standard error. All child processes exit with this command.",
		Example: "  loadtest run controlplane\n  loadtest run controlplane --short -o json\n  loadtest run " +
			"controlplane --only etcd,api\n  loadtest run swarm --nodes 10000\n" +
			"  loadtest run controlplane --out loadtest/results/controlplane.json",
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			var names []string
			for _, s := range scenarios {
				names = append(names, s.name+"\t"+s.description)
			}
			return names, cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := findScenario(args, o.Only)
			if err != nil {
				return program.Usage(cmd, "%v", err)
			}
			if o.Nodes != 0 && (s.name != swarm.Name || o.Nodes < 1 || o.Nodes > swarm.MaxNodes) {
				return program.Usage(cmd, "--nodes %d: applies only to %s and must be between 1 and %d", o.Nodes,
					swarm.Name, swarm.MaxNodes)
			}
			if o.Upgrades != 0 && (s.name != upgrade.Name || o.Upgrades < 1 || o.Upgrades > upgrade.MaxUpgrades) {
				return program.Usage(cmd, "--upgrades %d: applies only to %s and must be between 1 and %d", o.Upgrades,
					upgrade.Name, upgrade.MaxUpgrades)
			}
			if o.Baseline != "" && s.name != overload.Name {
				return program.Usage(cmd, "--baseline applies only to %s", overload.Name)
			}
			if format != "table" && format != "json" {
				return program.Usage(cmd, "-o %s: use table or json", format)
			}
			o.Progress = cmd.ErrOrStderr()
			rep, err := runScenario(cmd.Context(), s, o)
			if err != nil && rep == nil {
				return err
			}
			return errors.Join(err, writeReport(rep, format, out, cmd.OutOrStdout()))
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.Short, "short", false, "finish within minutes, using shorter loads, fewer rounds and a smaller state")
	f.BoolVar(&o.Smoke, "smoke", false, "run at minimum size to verify that the scenario works; results are not meaningful")
	_ = f.MarkHidden("smoke") // fails only for an unknown flag
	f.StringVarP(&format, "output", "o", "table", "output format: table or json")
	f.StringVar(&out, "out", "", "also write the report to this file, as JSON")
	f.StringSliceVar(&o.Only, "only", nil, "run only these parts (see 'loadtest list')")
	f.IntVar(&o.Nodes, "nodes", 0, "number of simulated nodes for swarm (default 1000, or 200 with --short)")
	f.IntVar(&o.Upgrades, "upgrades", 0,
		"number of upgrades in each part of upgrade (default 300 with the WAF and 30 without)")
	f.StringVar(&o.Fleet.Dir, "dir", "", "parent directory for the run's data (default: the system's temporary directory)")
	f.StringVar(&o.Fleet.Binaries, "binaries", "",
		"directory of the Edgefleet binaries (default: the directory of this executable)")
	f.StringVar(&o.Baseline, "baseline", "", "directory of binaries from another commit for overload to compare against")
	f.BoolVar(&o.Fleet.Keep, "keep", false, "keep data and logs after the run")
	f.StringVar(&o.Profile, "profile", "", "write CPU profiles of members and nodes under load to this directory")
	// Registration fails only for an unknown flag.
	_ = cmd.RegisterFlagCompletionFunc("output",
		cobra.FixedCompletions([]string{"table", "json"}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// findScenario returns the scenario named in args and validates the requested parts.
func findScenario(args, only []string) (scenario, error) {
	names := make([]string, 0, len(scenarios))
	for _, s := range scenarios {
		names = append(names, s.name)
		if len(args) != 1 || s.name != args[0] {
			continue
		}
		for _, part := range only {
			if !slices.Contains(s.parts, part) {
				return s, fmt.Errorf("%s has no part %q: use one of %s", s.name, part, strings.Join(s.parts, ", "))
			}
		}
		return s, nil
	}
	return scenario{}, fmt.Errorf("specify one scenario: %s", strings.Join(names, ", "))
}

// runScenario runs a scenario. If it fails, the report, when not nil, contains the results so far.
func runScenario(ctx context.Context, s scenario, o bench.Options) (rep *report.Report, err error) {
	timeout := runTimeout
	if o.Short {
		timeout = s.shortTimeout
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fleet.NewError(fleet.ErrTimeout, "",
		"%s did not finish within %s: the machine may be overloaded or a process may be hung", s.name, timeout))
	defer cancel()
	e, err := bench.Open(o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, e.Close()) }()
	rep = &report.Report{
		Scenario: s.name, Short: o.Short, Started: time.Now().UTC(), Commit: buildinfo.Version,
		Machine: report.ThisMachine(e.Dir),
	}
	err = s.run(ctx, e, rep)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		rep.Fail("scenario completed", "", err.Error())
	}
	rep.Finish(time.Now())
	return rep, err
}

// writeReport writes the report and returns an error if any check failed.
func writeReport(rep *report.Report, format, path string, w io.Writer) error {
	var err error
	if path != "" {
		err = writeFile(rep, path)
	}
	if format == "json" {
		err = errors.Join(err, rep.WriteJSON(w))
	} else {
		err = errors.Join(err, rep.WriteTable(w))
	}
	if err == nil && !rep.Holds {
		failing := 0
		for _, c := range rep.Checks {
			if !c.Holds {
				failing++
			}
		}
		err = fmt.Errorf("%d of %d checks failed", failing, len(rep.Checks))
	}
	return err
}

func writeFile(rep *report.Report, path string) (err error) {
	f, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("write report: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return rep.WriteJSON(f)
}

// newMemberCommand returns the internal command that runs a member of the bare Raft log.
func newMemberCommand() *cobra.Command {
	var o log.Options
	cmd := &cobra.Command{
		Use: "member", Short: "Run a member of the bare Raft log", Args: program.NoArguments, Hidden: true,
		Example: "  loadtest member --dir DIR --member b1 --bind 127.0.0.1:8441 --ca ca.crt --cert tls.crt --key tls.key",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return log.Run(cmd.Context(), o, cmd.InOrStdin(), cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Dir, "dir", "", "directory of the log")
	f.StringVar(&o.Member, "member", "", "id")
	f.StringVar(&o.Bind, "bind", "", "address of the Raft port")
	f.StringVar(&o.CA, "ca", "", "CA certificate file")
	f.StringVar(&o.Cert, "cert", "", "certificate")
	f.StringVar(&o.Key, "key", "", "private key file")
	return cmd
}

// newTLSServerCommand returns the internal command that runs a handshake-only TLS server.
func newTLSServerCommand() *cobra.Command {
	var listen, cert, key string
	cmd := &cobra.Command{
		Use: "tlsserver", Short: "Run a crypto/tls server that only performs handshakes", Args: program.NoArguments,
		Hidden:  true,
		Example: "  loadtest tlsserver --listen 127.0.0.1:8443 --cert tls.crt --key tls.key",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return hosts.ServeTLS(cmd.Context(), listen, cert, key)
		},
	}
	f := cmd.Flags()
	f.StringVar(&listen, "listen", "", "address")
	f.StringVar(&cert, "cert", "", "certificate")
	f.StringVar(&key, "key", "", "private key file")
	return cmd
}

// newHandshakesCommand returns the internal command that generates TLS handshakes.
func newHandshakesCommand() *cobra.Command {
	var v hosts.HandshakeLoad
	cmd := &cobra.Command{
		Use: "handshakes", Short: "Generate TLS handshakes against servers", Args: program.NoArguments, Hidden: true,
		Example: "  loadtest handshakes --to 127.0.0.1:8443 --prefix due --hosts 100 --until 2026-01-01T00:00:00Z",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return v.Run(cmd.Context(), cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&v.Addresses, "to", nil, "addresses")
	f.StringVar(&v.Prefix, "prefix", "", "prefix used in the hostnames")
	f.IntVar(&v.Hosts, "hosts", 1, "number of hostnames")
	f.TimeVar(&v.Until, "until", time.Time{}, []string{time.RFC3339Nano}, "time at which to stop")
	return cmd
}

// newChangeCommand returns the internal command that changes a rule and waits for it to propagate.
func newChangeCommand() *cobra.Command {
	var c rules.Change
	cmd := &cobra.Command{
		Use: "change", Short: "Change a tenant's rules and wait for the nodes to apply them", Args: program.NoArguments,
		Hidden:  true,
		Example: "  loadtest change --member 127.0.0.1:8441 --ca ca.crt --token TOKEN --nodes 1000 --number 7",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.Run(cmd.Context(), cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&c.Members, "member", nil, "API addresses")
	f.StringVar(&c.CA, "ca", "", "API CA certificate file")
	f.StringVar(&c.Token, "token", "", "API token")
	f.IntVar(&c.Nodes, "nodes", 1, "number of nodes")
	f.IntVar(&c.Number, "number", 0, "sequence number of the change")
	return cmd
}
