package cli

import (
	"context"
	"encoding/json"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

// watchFlag adds --watch.
func watchFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("watch", false, "watch for changes until interrupted; with -o json, print one object per line")
}

// watchObject prints an object whenever it changes. It clears a terminal first, and otherwise prints a separator line.
// Connection failures are reported and retried.
func watchObject[T any](ctx context.Context, a *app, s *session, path string, show func(T) error) error {
	printed := false
	o := client.WatchOptions{OnError: func(err error) { a.notef("retrying: %v", err) }}
	return client.Watch(ctx, s.Client, path, nil, o, func(raw json.RawMessage) error {
		switch {
		case a.isJSON():
			return printResponse(a, append(raw, '\n'), show)
		case isTerminal(a.Out):
			if err := write(a.Out, []byte("\x1b[H\x1b[2J")); err != nil {
				return err
			}
		case printed:
			if err := a.printLine("---"); err != nil {
				return err
			}
		}
		printed = true
		return printResponse(a, raw, show)
	})
}
