package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

// pollInterval is the delay between polls of a waiting command.
const pollInterval = time.Second

// progress prints a status line. It updates the line in place on a terminal and otherwise prints only changes.
type progress struct {
	w     io.Writer
	width int // terminal width, or 0 if not a terminal
	last  string
}

func (a *app) newProgress() *progress {
	p := &progress{w: a.Err}
	if f, ok := a.Err.(*os.File); ok && isTerminal(f) {
		p.width = 80
		if w, _, err := term.GetSize(int(f.Fd())); err == nil && w > 0 {
			p.width = w
		}
	}
	return p
}

func (p *progress) show(line, elapsed string) {
	line = sanitize(line)
	if p.width > 0 {
		runes := []rune(line + " (" + elapsed + ")")
		_, _ = fmt.Fprint(p.w, "\r\x1b[K"+string(runes[:min(len(runes), p.width-1)]))
	} else if line != p.last {
		_, _ = fmt.Fprintln(p.w, line)
	}
	p.last = line
}

// end clears the in-place status line.
func (p *progress) end() {
	if p.width > 0 && p.last != "" {
		_, _ = fmt.Fprint(p.w, "\r\x1b[K")
	}
}

// wait calls poll until it reports done, showing its status line. It retries while the API is unavailable.
func (a *app) wait(
	ctx context.Context, timeout time.Duration, timeoutMsg string,
	poll func(context.Context) (done bool, line string, err error),
) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	p := a.newProgress()
	defer p.end()
	start, last := a.Now(), "no response yet"
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		done, line, err := poll(limited)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case done && err == nil:
			return nil
		case limited.Err() != nil:
		case err == nil:
			last = line
		case errors.Is(err, fleet.ErrUnavailable), errors.Is(err, fleet.ErrTimeout), errors.Is(err, fleet.ErrRateLimited):
			last = err.Error()
		default:
			return err
		}
		p.show(last, roundDuration(a.Now().Sub(start)))
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-limited.Done():
			return fleet.NewError(fleet.ErrTimeout, "timeout", "%s after %s: %s", timeoutMsg, timeout, last)
		case <-tick.C:
		}
	}
}

func (a *app) hostWait() *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait HOST", Short: "Wait until a host is active", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Wait until a host is active, meaning that it serves HTTPS through the edge with a valid certificate.\n" +
			"Pending conditions are shown while waiting. Exits 5 on timeout.",
		Example: "  fleetctl host wait shop.example.com --timeout 10m",
	}
	timeout := cmd.Flags().Duration("timeout", 10*time.Minute, "maximum time to wait")
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		active := func(h apiv1.HostView) bool { return h.Observed.Status == fleet.StatusActive }
		return a.awaitHost(cmd.Context(), s, name, *timeout, fmt.Sprintf("host %s is not active", name), active,
			func(h apiv1.HostView) error {
				return a.printLine("host %s is active", h.Name)
			})
	})
	return cmd
}

// hostLine summarizes a host's status and its first unmet condition.
func hostLine(o fleet.HostObserved) string {
	line := fmt.Sprintf("%s, %s", o.Status, o.Phase)
	for _, c := range []fleet.Condition{o.Ownership, o.Certificate, o.Routing} {
		if c.State == fleet.ConditionTrue || c.Reason == "" && c.Message == "" {
			continue
		}
		return line + ": " + strings.TrimSpace(c.Reason+" "+conditionText(c))
	}
	return line
}

func (a *app) hostCheck() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check HOST", Short: "Check a host's DNS records now", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Trigger an immediate check of the host's DNS records. The result appears in 'fleetctl host show'.\n" +
			"With --wait, the command prints the result, or exits 5 on timeout.",
		Example: "  fleetctl host check shop.example.com\n  fleetctl host check shop.example.com --wait",
	}
	wait := cmd.Flags().Bool("wait", false, "wait for the result and print it")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "maximum time to wait")
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		before, err := s.CheckHost(cmd.Context(), s.tenant, name, s.record)
		if err != nil {
			return err
		}
		if !*wait {
			return s.report("DNS check of %[1]s requested; see 'fleetctl host show %[1]s'", before.Name)
		}
		// Every check updates NextCheck, so a new value means that the check has run.
		checked := func(h apiv1.HostView) bool {
			return !h.Observed.Routing.NextCheck.Equal(before.Observed.Routing.NextCheck)
		}
		return a.awaitHost(cmd.Context(), s, name, *timeout, fmt.Sprintf("the DNS of %s was not checked", name),
			checked, a.showHost)
	})
	return cmd
}

// awaitHost polls a host until done returns true, then prints it.
func (a *app) awaitHost(
	ctx context.Context, s *session, name fleet.HostName, timeout time.Duration, timeoutMsg string,
	done func(apiv1.HostView) bool, show func(apiv1.HostView) error,
) error {
	var h apiv1.HostView
	err := a.wait(ctx, timeout, timeoutMsg, func(ctx context.Context) (bool, string, error) {
		var err error
		if h, err = s.GetHost(ctx, s.tenant, name, s.record); err != nil {
			return false, "", err
		}
		return done(h), hostLine(h.Observed), nil
	})
	if err != nil {
		return err
	}
	return printResult(s, h, show)
}

// watchFlag adds --watch.
func watchFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("watch", false, "watch for changes until interrupted; with -o json, print one object per line")
}

// watchOptions returns watch options that print a note before each retry.
func (a *app) watchOptions() client.WatchOptions {
	return client.WatchOptions{OnError: func(err error) { a.notef("retrying: %v", err) }}
}

// redraw returns a watch function that prints each version of an object. It clears a terminal first, and otherwise
// prints a separator line. The watch must use s.record.
func redraw[T any](s *session, show func(T) error) func(T) error {
	a, printed := s.app, false
	return func(v T) error {
		switch {
		case a.isJSON():
			return a.printJSON(s.recordedLine())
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
		return show(v)
	}
}
