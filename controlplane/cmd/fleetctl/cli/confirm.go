package cli

import (
	"bufio"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

// confirm requires the user to type the name of the object to be destroyed. Without a terminal it fails unless yes is
// set.
func (a *app) confirm(cmd *cobra.Command, yes bool, action, name string) error {
	return a.prompt(cmd, yes, action+" "+sanitize(name)+" cannot be undone", name)
}

// confirmRules prompts before a bulk change to a tenant's rules.
func (a *app) confirmRules(cmd *cobra.Command, yes bool, tenant fleet.TenantID) error {
	return a.prompt(cmd, yes, "this may delete rules of tenant "+sanitize(string(tenant))+" (preview with --dry-run; undo with 'fleetctl ruleset restore')", string(tenant))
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
