// Command devfleet runs a complete fleet on one machine and runs a demo against it. See package devfleet.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal terminates this process immediately, and the kernel then kills its children.
	context.AfterFunc(ctx, stop)
	err := newRootCommand().ExecuteContext(ctx)
	switch {
	case err == nil:
	case devfleet.Interrupted(err):
		os.Exit(fleet.ExitInterrupted)
	case errors.Is(err, devfleet.ErrDemoFailed):
		os.Exit(fleet.ExitFailure) // the failed step has already been printed
	default:
		fmt.Fprintln(os.Stderr, "devfleet:", err)
		os.Exit(fleet.KindOf(err).Exit)
	}
}

func newRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:           "devfleet",
		Short:         "Run a complete fleet on one machine, as real processes on 127.0.0.0/8",
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	dir := root.PersistentFlags().String("dir", ".devfleet", "directory for the fleet's data, configuration and logs")
	root.AddCommand(newUpCommand(dir), newStatusCommand(dir), newLogsCommand(dir), newDNSCommand(dir),
		newReleaseCommand(dir), newOriginCommand(), localfleet.NewPebbleCommand())
	for verb, short := range map[string]string{
		"kill":   "Kill a process with SIGKILL (a node's worker exits with its supervisor)",
		"pause":  "Pause a process and its children with SIGSTOP",
		"resume": "Resume a paused process",
		"start":  "Start a stopped process",
	} {
		root.AddCommand(&cobra.Command{
			Use: verb + " NAME", Short: short, Args: cobra.ExactArgs(1),
			Example: "  devfleet " + verb + " m1\n  devfleet " + verb + " n2",
			Long:    short + ". NAME is a member (m1, m2, ...), an edge node (n1, n2, ...), pebble or origin.",
			RunE: func(cmd *cobra.Command, args []string) error {
				return devfleet.Control{Dir: *dir}.Do(cmd.Context(), verb, args[0])
			},
		})
	}
	return root
}

func newUpCommand(dir *string) *cobra.Command {
	var o devfleet.Options
	cmd := &cobra.Command{
		Use: "up", Short: "Start a fleet, run the demo and keep running until Ctrl-C", Args: cobra.NoArgs,
		Example: "  devfleet up\n" +
			"  devfleet up --once     # run the demo and stop; exit 0 if every step passed\n" +
			"  devfleet up --members 1 --nodes 1 --ready-file ready.json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Dir, o.Out = *dir, cmd.OutOrStdout()
			return devfleet.Up(cmd.Context(), o)
		},
	}
	f := cmd.Flags()
	f.IntVar(&o.Members, "members", 3, "number of control plane members (1 to 7)")
	f.IntVar(&o.Nodes, "nodes", 3, "number of edge nodes (1 to 50)")
	f.IntVar(&o.Block, "address-block", 0, "second octet of every address; use different values to run fleets side by side")
	f.StringVar(&o.Consul, "consul", "", "address of a Consul agent for the members to use, such as 127.0.0.1:8500")
	f.StringVar(&o.OTLP, "otlp", "", "base URL of an OpenTelemetry collector to export to, such as http://127.0.0.1:4318")
	f.StringVar(&o.ReadyFile, "ready-file", "", "write addresses and tokens to this JSON file after the demo")
	f.BoolVar(&o.Short, "short", false, "end the demo once the host is active, skipping attacks and faults")
	f.BoolVar(&o.Once, "once", false, "stop the fleet after the demo; exit 0 only if every step passed")
	f.BoolVar(&o.Keep, "keep", false, "keep the directory after the fleet stops")
	return cmd
}

func newReleaseCommand(dir *string) *cobra.Command {
	var defect string
	cmd := &cobra.Command{
		Use: "release VERSION", Short: "Build, sign and publish a worker release, optionally with a defect",
		Args: cobra.ExactArgs(1),
		Example: "  devfleet release 1.0.1\n" +
			"  fleetctl rollout start 1.0.1\n" +
			"  devfleet release 1.0.2 --bad errors     # a rollout of this release fails its gate",
		RunE: func(cmd *cobra.Command, args []string) error {
			return devfleet.Control{Dir: *dir}.Release(cmd.Context(), args[0], defect)
		},
	}
	cmd.Flags().StringVar(&defect, "bad", releaser.None, "defect to inject: "+strings.Join(releaser.Detectable, ", "))
	// Registration fails only for an unknown flag.
	_ = cmd.RegisterFlagCompletionFunc("bad", cobra.FixedCompletions(releaser.Detectable, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func newStatusCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "List the fleet's processes and their states", Args: cobra.NoArgs,
		Example: "  devfleet status",
		RunE: func(cmd *cobra.Command, _ []string) error {
			ps, err := devfleet.Control{Dir: *dir}.Status(cmd.Context())
			if err != nil {
				return err
			}
			w := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
			_, _ = fmt.Fprintln(w, "NAME\tSTATE\tPID\tLAST EXIT")
			for _, p := range ps {
				pid := "-"
				if p.PID != 0 {
					pid = strconv.Itoa(p.PID)
				}
				_, _ = fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", p.Name, p.State, pid, p.Exit)
			}
			return w.Flush()
		},
	}
}

func newLogsCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use: "logs NAME", Short: "Print the log of a process", Args: cobra.ExactArgs(1),
		Example: "  devfleet logs m1",
		RunE: func(cmd *cobra.Command, args []string) error {
			f, err := devfleet.Logs(*dir, args[0])
			if err != nil {
				return err
			}
			defer func() { _ = f.Close() }()
			_, err = io.Copy(cmd.OutOrStdout(), f)
			return err
		},
	}
}

func newDNSCommand(dir *string) *cobra.Command {
	root := &cobra.Command{Use: "dns", Short: "Manage records on the customer DNS server"}
	root.AddCommand(&cobra.Command{
		Use: "set NAME TYPE VALUE...", Short: "Replace the records with a given name and type", Args: cobra.MinimumNArgs(3),
		Example: "  devfleet dns set www.shop.example A 203.0.113.7\n  devfleet dns set www.shop.example CNAME label.edge.example",
		RunE: func(cmd *cobra.Command, args []string) error {
			return setRecords(cmd.Context(), *dir, args[0], args[1], args[2:])
		},
	}, &cobra.Command{
		Use: "unset NAME TYPE", Short: "Delete the records with a given name and type", Args: cobra.ExactArgs(2),
		Example: "  devfleet dns unset www.shop.example A",
		RunE: func(cmd *cobra.Command, args []string) error {
			return setRecords(cmd.Context(), *dir, args[0], args[1], nil)
		},
	}, &cobra.Command{
		Use: "list", Short: "List all records", Args: cobra.NoArgs,
		Example: "  devfleet dns list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			rs, err := devfleet.Control{Dir: *dir}.Records(cmd.Context())
			if err != nil {
				return err
			}
			w := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
			for _, r := range rs {
				_, _ = fmt.Fprintf(w, "%s\t%s\t%s\n", r.Name, r.Type, r.Value)
			}
			return w.Flush()
		},
	})
	return root
}

func setRecords(ctx context.Context, dir, name, kind string, values []string) error {
	return devfleet.Control{Dir: dir}.SetRecords(ctx, devfleet.DNSChange{Name: name, Type: kind, Values: values})
}

func newOriginCommand() *cobra.Command {
	var listen string
	cmd := &cobra.Command{
		Use: "origin", Short: "Run only the demo origin", Args: cobra.NoArgs, Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error { return devfleet.RunOrigin(cmd.Context(), listen) },
	}
	cmd.Flags().StringVar(&listen, "listen", "127.0.3.2:8090", "address to listen on")
	return cmd
}
