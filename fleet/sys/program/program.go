// Package program provides the behavior shared by all daemons: usage errors, single-line error output, exit codes, the
// version command and garbage collector tuning. Exit codes come from the error table in package fleet.
package program

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
)

// usageError reports an invalid command line.
type usageError struct{ command, message string }

func (e usageError) Error() string { return e.message + "; see '" + e.command + " --help'" }

// Usage returns a usage error of c, for mistakes that cobra does not detect.
func Usage(c *cobra.Command, format string, args ...any) error {
	return usageError{c.CommandPath(), fmt.Sprintf(format, args...)}
}

// NoArguments is a cobra.PositionalArgs that rejects all arguments and unknown subcommands.
func NoArguments(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	message := "unexpected argument"
	if c.HasSubCommands() {
		message = "unknown command"
	}
	return usageError{c.CommandPath(), fmt.Sprintf("%s %q", message, args[0])}
}

// Execute runs root and returns the exit code: 2 for a usage error, and otherwise the code of the error's kind. It
// prints an error as a single line on standard error, and prints the help if no subcommand is given.
func Execute(ctx context.Context, root *cobra.Command) int {
	root.SilenceErrors, root.SilenceUsage, root.Version = true, true, buildinfo.Version
	root.Args = NoArguments
	root.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return usageError{c.CommandPath(), err.Error()} })
	root.AddCommand(version(root.Name()))
	err := root.ExecuteContext(ctx)
	if err == nil {
		return fleet.ExitOK
	}
	_, _ = fmt.Fprintf(root.ErrOrStderr(), "%s: %s\n", root.Name(), strings.ReplaceAll(err.Error(), "\n", "; "))
	if _, ok := errors.AsType[usageError](err); ok {
		return fleet.ExitUsage
	}
	return fleet.KindOf(err).Exit
}

func version(name string) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Args: NoArguments, Example: "  " + name + " version",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), buildinfo.Version)
			return err
		},
	}
}
