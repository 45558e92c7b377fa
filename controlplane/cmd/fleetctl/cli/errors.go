package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// usageError is an invalid command line. It exits with code 2 and refers to the command's help.
type usageError struct{ message, command string }

func (e *usageError) Error() string { return e.message + "; see '" + e.command + " --help'" }

func usagef(cmd *cobra.Command, format string, args ...any) error {
	return &usageError{fmt.Sprintf(format, args...), cmd.CommandPath()}
}

// exitCode exits with the given code without printing an error, because the output already explains the failure.
//
//nolint:errname // an exit code that implements error only to pass through cobra
type exitCode int

func (e exitCode) Error() string { return "exit " + strconv.Itoa(int(e)) }

// finish prints err and returns the exit code.
func (a *app) finish(ctx context.Context, err error) int {
	var code exitCode
	var usage *usageError
	switch {
	case err == nil:
		return fleet.ExitOK
	case errors.Is(ctx.Err(), context.Canceled):
		return fleet.ExitInterrupted
	case errors.As(err, &code):
		return int(code)
	case errors.As(err, &usage):
		a.printError(&apiv1.Problem{Title: "usage", Kind: "usage", Detail: usage.Error()})
		return fleet.ExitUsage
	}
	kind := fleet.KindOf(err)
	var p *apiv1.Problem
	if !errors.As(err, &p) {
		e := fleet.AsError(err)
		p = &apiv1.Problem{Title: kind.Name, Kind: kind.Name, Field: e.Field, Detail: e.Message}
	}
	a.printError(p)
	return kind.Exit
}

// printError writes the problem to stderr as one line or as JSON. Write errors are ignored.
func (a *app) printError(p *apiv1.Problem) {
	if a.flags.output == "json" {
		b, err := json.Marshal(p)
		if p.Status == 0 { // a local error has no HTTP status
			b, err = json.Marshal(localProblem{p.Title, p.Detail, p.Kind, p.Field})
		}
		if err == nil {
			_, _ = fmt.Fprintf(a.Err, "%s\n", b)
			return
		}
	}
	line := "fleetctl: " + sanitize(p.Detail)
	if p.Field != "" && !strings.Contains(p.Detail, "("+p.Field+")") { // validation errors already name the field
		line += " (" + sanitize(p.Field) + ")"
	}
	if p.Status >= 500 && p.RequestID != "" {
		line += " (request " + sanitize(p.RequestID) + ")"
	}
	_, _ = fmt.Fprintln(a.Err, line)
}

// localProblem is the JSON form of an error that did not come from the API.
type localProblem struct {
	Title  string `json:"title"`
	Detail string `json:"detail"`
	Kind   string `json:"kind"`
	Field  string `json:"field,omitempty"`
}

// notef writes an informational line to stderr.
func (a *app) notef(format string, args ...any) {
	_, _ = fmt.Fprintln(a.Err, sanitize(fmt.Sprintf(format, args...)))
}

func flagError(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) {
		return usagef(cmd, "%v", err)
	}
	var known []string
	collect := func(f *pflag.Flag) { known = append(known, f.Name) }
	cmd.Flags().VisitAll(collect)
	cmd.InheritedFlags().VisitAll(collect)
	if c := closestMatch(unknown.GetSpecifiedName(), known); c != "" {
		return usagef(cmd, "%v (did you mean --%s?)", err, c)
	}
	return usagef(cmd, "%v", err)
}

func unknownCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	known := subcommandNames(cmd)
	if c := closestMatch(args[0], known); c != "" {
		return usagef(cmd, "unknown command %q (did you mean '%s %s'?)", args[0], cmd.CommandPath(), c)
	}
	return usagef(cmd, "unknown command %q: use one of %s", args[0], joinComma(known))
}

func subcommandNames(cmd *cobra.Command) []string {
	var out []string
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			out = append(out, c.Name())
		}
	}
	return out
}

// exactArgs requires one argument per name.
func exactArgs(names ...string) cobra.PositionalArgs { return minArgs(len(names), names...) }

// minArgs requires at least n arguments and allows at most one per name.
func minArgs(n int, names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < n {
			return usagef(cmd, "missing argument %s: %s %s", names[len(args)], cmd.CommandPath(), strings.Join(names, " "))
		}
		return maxArgs(names...)(cmd, args)
	}
}

// maxArgs allows at most one argument per name.
func maxArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > len(names) {
			return usagef(cmd, "unexpected argument %q", args[len(names)])
		}
		return nil
	}
}

// closestMatch returns the candidate nearest to word by edit distance, or "" if none is close.
func closestMatch(word string, candidates []string) string {
	best, bestDistance := "", max(2, len(word)/3)+1
	for _, c := range slices.Sorted(slices.Values(candidates)) {
		if d := editDistance(word, c); d < bestDistance {
			best, bestDistance = c, d
		}
	}
	return best
}

// editDistance returns the Levenshtein distance between a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			change := diagonal
			if a[i] != b[j] {
				change++
			}
			diagonal = row[j+1]
			row[j+1] = min(row[j]+1, row[j+1]+1, change)
		}
	}
	return row[len(b)]
}
