package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

// completeTimeout limits the API request made for a shell completion.
const completeTimeout = 2 * time.Second

// completeWords completes from a fixed list.
func completeWords[T ~string](ws ...T) cobra.CompletionFunc {
	return func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		out := make([]string, len(ws))
		for i, w := range ws {
			out[i] = string(w)
		}
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}

// firstArg applies fn to the first argument only.
func firstArg(fn cobra.CompletionFunc) cobra.CompletionFunc { return perArg(fn) }

// perArg completes each positional argument with the corresponding function.
func perArg(fns ...cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(fns) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return fns[len(args)](cmd, args, toComplete)
	}
}

// completeLimit is the maximum number of objects that are fetched for a shell completion.
const completeLimit = 100

// completeList completes the names of the objects that list returns. On error it returns no completions.
func completeList[T any](
	cmd *cobra.Command, connect connectFunc, list func(context.Context, *session, client.Option) ([]T, error),
	name func(T) string,
) ([]string, cobra.ShellCompDirective) {
	s, err := connect(cmd)
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), completeTimeout)
	defer cancel()
	items, err := list(ctx, s, client.Limit(completeLimit))
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	names := make([]string, len(items))
	for i, item := range items {
		names[i] = name(item)
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// completeFiles lets the shell complete file names.
func completeFiles(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveDefault
}

// completeFlag registers a flag completion. It panics if the flag does not exist.
func completeFlag(cmd *cobra.Command, flag string, fn cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, fn); err != nil {
		panic(err)
	}
}
