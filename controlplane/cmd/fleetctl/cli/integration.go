package cli

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const integrationLong = "Send attack events to webhooks, a SIEM, an OpenTelemetry collector, or chat and paging services.\n\n" +
	"Events are masked and delivered at least once, in order per node. Duplicates have the same event_id.\n" +
	"Failed deliveries are retried with a backoff of up to 15 minutes. After a day of failures or an HTTP 410\n" +
	"response, delivery stops until you run 'fleetctl integration enable'."

func (a *app) integrationCommand() *cobra.Command {
	return commandGroup("integration", "Manage event integrations (webhooks, SIEM, chat)", integrationLong,
		a.integrationAdd(), a.integrationList(), a.integrationShow(), a.integrationTest(), a.integrationSet(),
		a.integrationSwitch("enable", false), a.integrationSwitch("disable", true),
		a.integrationDelete(), a.integrationDeliveries(), a.integrationReplay())
}

func (a *app) integrationAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME [URL]", Short: "Add an integration", Args: minArgs(1, "NAME", "URL"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: "Add an integration. The URL scheme selects its kind:\n\n" +
			"  https://…                     webhook, signed per the Standard Webhooks specification\n" +
			"  syslog+tls://HOST:6514        syslog (RFC 5424) over TLS; syslog+tcp://HOST:601 for plain TCP\n" +
			"  otlp+https://COLLECTOR:4318   OpenTelemetry logs over HTTP\n" +
			"  slack://…, discord://…        chat or pager, as a shoutrrr URL; also mattermost, rocketchat, ntfy,\n" +
			"                                pagerduty and pushover\n\n" +
			"A webhook's signing secret is shown only once, on standard output. The URL and headers are stored\n" +
			"encrypted and never shown. Use --url-file if the URL contains a secret.",
		Example: "  fleetctl integration add siem https://siem.example.com/hooks/edge > secret\n  fleetctl " +
			"integration add soc syslog+tls://siem.example.com:6514 --format cef --severity error\n  fleetctl " +
			"integration add chat --url-file slack.url --blocked --type sqli --type rce",
	}
	r := newReceiverFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := apiv1.IntegrationCreate{ID: fleet.IntegrationID(args[0])}
		if err := fleet.ValidateID("integration", in.ID); err != nil {
			return err
		}
		address, err := r.address(a, cmd, args[1:])
		if err != nil {
			return err
		}
		if in.URL = address; address == "" {
			return usagef(cmd, "specify the receiver's URL or --url-file")
		}
		if headers, err := r.headers(a, cmd); err != nil {
			return err
		} else if headers != nil {
			in.Headers = *headers
		}
		in.Spec = &fleet.IntegrationSpec{}
		if err := r.apply(a, cmd, in.Spec); err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		i, err := s.CreateIntegration(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		return a.showSecret(i, "events go to "+i.Target+" as "+string(i.Spec.Format)+
			"; test delivery with 'fleetctl integration test "+string(i.ID)+"'")
	}
	return cmd
}

// showSecret prints message. If there is a signing secret, the message goes to standard error, so that standard output
// contains only the secret.
func (a *app) showSecret(i apiv1.IntegrationCreated, message string) error {
	if i.Secret == "" {
		return a.printLine("%s", message)
	}
	a.notef("%s", message)
	a.notef("the receiver verifies signatures with this secret, which is shown only once")
	return a.printLine("%s", i.Secret)
}

func (a *app) integrationList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List integrations and their delivery status", Example: "  fleetctl integration list",
		Args: exactArgs(),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			header := []string{"NAME", "KIND", "TARGET", "FORMAT", "STATUS", "SENT", "LAST", "NOTICE"}
			items, err := s.ListIntegrations(cmd.Context(), s.tenant, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, header, func(i apiv1.IntegrationView) []any {
				last := ""
				if i.Last != nil {
					last = a.age(i.Last.At)
				}
				return []any{i.ID, i.Kind, i.Target, i.Spec.Format, i.Status, i.Sent, last, i.Notice}
			})
		}),
	}
}

func (a *app) integrationShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show an integration", Example: "  fleetctl integration show siem",
		Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			i, err := s.GetIntegration(cmd.Context(), s.tenant, fleet.IntegrationID(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out)
			t.row("integration", i.ID)
			t.row("kind", i.Kind)
			t.row("target", i.Target)
			t.row("format", i.Spec.Format)
			t.row("type filter", joinComma(i.Spec.Types))
			t.row("host filter", joinComma(i.Spec.Hosts))
			t.row("blocked only", i.Spec.Blocked)
			t.row("minimum severity", i.Spec.Severity)
			t.row("status", i.Status)
			t.row("notice", i.Notice)
			t.row("events sent", i.Sent)
			if r := i.ReplayProgress; i.Replay != nil {
				state := "pending"
				if r != nil && r.ID == i.Replay.ID {
					state = strconv.FormatUint(r.Events, 10) + " events so far"
					if r.Done {
						state = "done, " + strconv.FormatUint(r.Events, 10) + " events"
					}
				}
				t.row("replay", "from "+i.Replay.Since.Format(time.RFC3339)+": "+state)
			}
			t.row("created", a.age(i.CreatedAt))
			return t.flush()
		}),
	}
}

func (a *app) integrationTest() *cobra.Command {
	return &cobra.Command{
		Use: "test NAME", Short: "Send a test event", Example: "  fleetctl integration test siem",
		Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			r, err := s.TestIntegration(cmd.Context(), s.tenant, fleet.IntegrationID(args[0]), s.record)
			if err != nil {
				return err
			}
			if !r.OK {
				return fleet.NewError(fleet.ErrUnavailable, "integration", "test event for %s was not delivered: %s",
					args[0], r.Reason)
			}
			return s.report("test event for %s delivered in %d ms", args[0], r.DurationMS)
		}),
	}
}

func (a *app) integrationSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME [URL]", Short: "Update an integration", Args: minArgs(1, "NAME", "URL"),
		ValidArgsFunction: firstArg(a.completeIntegrations),
		Long: "Update an integration. Omitted settings are unchanged.\n\n" +
			"--rotate-secret generates a new webhook secret and shows it once. Requests are signed with both the\n" +
			"old and the new secret during --overlap, so that the receiver can switch.",
		Example: "  fleetctl integration set siem --format ocsf --host shop.example.com\n  fleetctl integration set " +
			"siem --rotate-secret --overlap 48h > secret",
	}
	r := newReceiverFlags(cmd)
	rotate := cmd.Flags().Bool("rotate-secret", false, "generate a new webhook signing secret")
	overlap := cmd.Flags().Duration("overlap", 24*time.Hour,
		"how long the previous secret remains in use after --rotate-secret")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var in apiv1.IntegrationUpdate
		address, err := r.address(a, cmd, args[1:])
		if err != nil {
			return err
		}
		if address != "" {
			in.URL = &address
		}
		if in.Headers, err = r.headers(a, cmd); err != nil {
			return err
		}
		if *rotate == (in.URL != nil || in.Headers != nil || r.given(cmd)) {
			return usagef(cmd, "specify either the settings to change or --rotate-secret")
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		if *rotate {
			i, err := s.RotateIntegrationSecret(cmd.Context(), s.tenant, fleet.IntegrationID(args[0]),
				apiv1.IntegrationRotate{Overlap: overlap.String()}, s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			return a.showSecret(i, "webhooks of "+string(i.ID)+" are signed with both secrets for "+overlap.String()+
				", then with the new secret only")
		}
		if err := r.apply(a, cmd, &fleet.IntegrationSpec{}); err != nil { // validate before sending any request
			return err
		}
		i, err := s.editIntegration(cmd.Context(), fleet.IntegrationID(args[0]), in,
			func(spec *fleet.IntegrationSpec) error { return r.apply(a, cmd, spec) })
		if err != nil {
			return err
		}
		return s.report("integration %s updated", i.ID)
	}
	return cmd
}

// editIntegration reads an integration, applies edit to its spec and sends the result with the other changes in the
// update. It records the response, and fails on a concurrent modification.
func (s *session) editIntegration(
	ctx context.Context, id fleet.IntegrationID, in apiv1.IntegrationUpdate, edit func(*fleet.IntegrationSpec) error,
) (updated fleet.Integration, err error) {
	get := func(o client.Option) (apiv1.IntegrationView, error) { return s.GetIntegration(ctx, s.tenant, id, o) }
	err = modify(get, func(i apiv1.IntegrationView) error {
		if err := edit(&i.Spec); err != nil {
			return err
		}
		in.Spec = &i.Spec
		updated, err = s.UpdateIntegration(ctx, s.tenant, id, in, client.IfMatch(i), s.record)
		return err
	})
	return updated, err
}

// integrationSwitch returns the enable or disable command.
func (a *app) integrationSwitch(verb string, disabled bool) *cobra.Command {
	short := "Enable a disabled or stopped integration"
	if disabled {
		short = "Disable an integration"
	}
	return &cobra.Command{
		Use: verb + " NAME", Short: short, Example: "  fleetctl integration " + verb + " siem", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeIntegrations),
		Long: short + ".\n\nWhen an integration is enabled again, it sends the undelivered events of the last 72 hours.\n" +
			"Use 'fleetctl integration replay' for older events.",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			i, err := s.editIntegration(cmd.Context(), fleet.IntegrationID(args[0]), apiv1.IntegrationUpdate{},
				func(spec *fleet.IntegrationSpec) error {
					spec.Disabled = disabled
					return nil
				})
			if err != nil {
				return err
			}
			return s.report("integration %s %sd", i.ID, verb)
		}),
	}
}

func (a *app) integrationDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete NAME", Short: "Delete an integration", Example: "  fleetctl integration delete siem",
		Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			id := fleet.IntegrationID(args[0])
			get := func(o client.Option) (apiv1.IntegrationView, error) {
				return s.GetIntegration(cmd.Context(), s.tenant, id, o)
			}
			return modify(get, func(current apiv1.IntegrationView) error {
				if err := s.DeleteIntegration(cmd.Context(), s.tenant, id, client.IfMatch(current), s.record); err != nil {
					return err
				}
				return s.report("integration %s deleted", id)
			})
		}),
	}
}

func (a *app) integrationDeliveries() *cobra.Command {
	return &cobra.Command{
		Use: "deliveries NAME", Short: "List recent deliveries, newest first",
		Example: "  fleetctl integration deliveries siem", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			header := []string{"DELIVERY", "TIME", "EVENTS", "RESULT", "STATUS", "ATTEMPTS", "DURATION", "REASON"}
			items, err := s.ListDeliveries(cmd.Context(), s.tenant, fleet.IntegrationID(args[0]), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, header, func(d fleet.Delivery) []any {
				result, status := "failed", ""
				if d.OK {
					result = "ok"
				}
				if d.Status > 0 {
					status = strconv.Itoa(d.Status)
				}
				return []any{
					d.ID, a.age(d.At), d.Events, result, status, d.Attempts,
					strconv.FormatInt(d.DurationMS, 10) + " ms", d.Reason,
				}
			})
		}),
	}
}

func (a *app) integrationReplay() *cobra.Command {
	cmd := &cobra.Command{
		Use: "replay NAME", Short: "Resend past events", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeIntegrations),
		Long: "Resend the events of a time range or of one delivery, with their original event_id. New events take\n" +
			"priority. Use 'fleetctl integration show' to see the progress.",
		Example: "  fleetctl integration replay siem --since 6h\n  fleetctl integration replay siem --delivery " +
			"msg_0123456789abcdef0123456789abcdef",
	}
	since := cmd.Flags().String("since", "", "start time, relative (6h, 7d) or absolute (2026-11-21T14:00:00Z)")
	until := cmd.Flags().String("until", "", "end time (default: now)")
	delivery := cmd.Flags().String("delivery", "", "delivery ID from 'fleetctl integration deliveries'")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if (*delivery == "") == (*since == "") {
			return usagef(cmd, "specify either --since or --delivery")
		}
		in := apiv1.ReplayRequest{Delivery: *delivery}
		for text, into := range map[*string]*time.Time{since: &in.Since, until: &in.Until} {
			if *text == "" {
				continue
			}
			t, err := a.parseTime(cmd, *text)
			if err != nil {
				return err
			}
			*into = t.UTC()
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		i, err := s.ReplayEvents(cmd.Context(), s.tenant, fleet.IntegrationID(args[0]), in, s.record)
		if err != nil {
			return err
		}
		return s.report("replaying events from %s to %s to %s", i.Replay.Since.Format(time.RFC3339),
			i.Replay.Until.Format(time.RFC3339), strings.TrimSuffix(i.Target, "/…"))
	}
	return cmd
}

// receiverFlags holds an integration's destination, format and filter flags.
type receiverFlags struct {
	urlFile, headerFile, format, ca, severity string
	header, types, hosts                      []string
	ndjson, blocked                           bool
}

// specFlags are the flags that map to the unencrypted integration spec.
var specFlags = []string{"format", "ndjson", "ca", "type", "host", "blocked", "severity"}

func newReceiverFlags(cmd *cobra.Command) *receiverFlags {
	r := &receiverFlags{}
	f := cmd.Flags()
	f.StringVar(&r.urlFile, "url-file", "", "file with the URL, to keep it off the command line")
	f.StringArrayVar(&r.header, "header", nil, "request header as 'Name: value'; repeatable; replaces all existing headers")
	f.StringVar(&r.headerFile, "header-file", "", "file with one header per line")
	f.StringVar(&r.format, "format", "", "event format: json, cef, ecs or ocsf (see docs/integrations.md)")
	f.BoolVar(&r.ndjson, "ndjson", false, "send webhooks as newline-delimited JSON instead of an array")
	f.StringVar(&r.ca, "ca", "", "file with the CA certificates (PEM) that verify the receiver")
	f.StringArrayVar(&r.types, "type", nil, "send only this attack type; repeatable")
	f.StringArrayVar(&r.hosts, "host", nil, "send only events of this host; repeatable")
	f.BoolVar(&r.blocked, "blocked", false, "send only blocked requests")
	f.StringVar(&r.severity, "severity", "", "minimum severity: notice, warning, error or critical")
	completeFlag(cmd, "format", completeWords(fleet.FormatJSON, fleet.FormatCEF, fleet.FormatECS, fleet.FormatOCSF))
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "severity", completeWords(fleet.Severities...))
	return r
}

// given reports whether any spec flag was set.
func (r *receiverFlags) given(cmd *cobra.Command) bool {
	return slices.ContainsFunc(specFlags, cmd.Flags().Changed)
}

// address returns the receiver's URL, or "" if none was specified.
func (r *receiverFlags) address(a *app, cmd *cobra.Command, args []string) (string, error) {
	switch {
	case len(args) > 0 && r.urlFile != "":
		return "", usagef(cmd, "URL and --url-file are mutually exclusive")
	case len(args) > 0:
		return args[0], nil
	case r.urlFile == "":
		return "", nil
	}
	b, err := a.readFile("url-file", r.urlFile)
	return strings.TrimSpace(string(b)), err
}

// headers returns the specified headers, or nil if no header flag was set.
func (r *receiverFlags) headers(a *app, cmd *cobra.Command) (*map[string]string, error) {
	if !cmd.Flags().Changed("header") && r.headerFile == "" {
		return nil, nil
	}
	lines := r.header
	if r.headerFile != "" {
		b, err := a.readFile("header-file", r.headerFile)
		if err != nil {
			return nil, err
		}
		lines = append(lines, strings.Split(strings.TrimSpace(string(b)), "\n")...)
	}
	out := map[string]string{}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if line == "" && len(lines) == 1 {
			return &out, nil // --header '' removes all headers
		}
		if !ok || strings.TrimSpace(name) == "" {
			return nil, usagef(cmd, "invalid header: use 'Name: value'") // the input may contain a secret, so it is not echoed
		}
		out[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return &out, nil
}

// apply updates s from the flags that were set.
func (r *receiverFlags) apply(a *app, cmd *cobra.Command, s *fleet.IntegrationSpec) error {
	for name, set := range map[string]func(){
		"format": func() { s.Format = fleet.EventFormat(r.format) }, "ndjson": func() { s.NDJSON = r.ndjson },
		"blocked":  func() { s.Blocked = r.blocked },
		"severity": func() { s.Severity = fleet.Severity(r.severity) },
		"type":     func() { s.Types = nonEmpty[fleet.AttackType](r.types) },
		"host":     func() { s.Hosts = nonEmpty[fleet.HostName](r.hosts) },
	} {
		if cmd.Flags().Changed(name) {
			set()
		}
	}
	if r.ca != "" {
		b, err := a.readFile("ca", r.ca)
		if err != nil {
			return err
		}
		s.CA = string(b)
	}
	return nil
}

// nonEmpty returns the non-empty words, so that an empty flag value clears a filter.
func nonEmpty[T ~string](words []string) (out []T) {
	for _, w := range words {
		if w != "" {
			out = append(out, T(w))
		}
	}
	return out
}

func (a *app) completeIntegrations(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.tenantSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.IntegrationView, error) {
			return s.ListIntegrations(ctx, s.tenant, limit)
		}, func(v apiv1.IntegrationView) string { return string(v.ID) })
}
