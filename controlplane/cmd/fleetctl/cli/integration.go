package cli

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

const integrationLong = `Send attack events to webhooks, a SIEM, an OpenTelemetry collector, chats and pagers.

Each event leaves at least once, in the order of its node, masked as it is stored. Repetitions have the same event_id. A
receiver that fails is tried again after a pause that grows to 15 minutes; after a day, or when it answers 410, nothing more is
sent to it until somebody runs 'fleetctl integration enable'. 'fleetctl integration list' says how each one does.`

func (a *app) integrationCommand() *cobra.Command {
	return commandGroup("integration", "Send attack events elsewhere: webhooks, SIEM, chats", integrationLong,
		a.integrationAdd(), a.integrationList(), a.integrationShow(), a.integrationTest(), a.integrationSet(), a.integrationSwitch("enable", false), a.integrationSwitch("disable", true),
		a.integrationDelete(), a.integrationDeliveries(), a.integrationReplay())
}

func (a *app) completeIntegrations(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	s, err := a.tenantSession(cmd)
	return complete(cmd, s, err, func() listing { return listing{path: s.path("integrations")} }, "id")
}

func (a *app) integrationAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME [URL]", Short: "Send events to a receiver", Args: minArgs(1, "NAME", "URL"),
		Long: `Send events to a receiver. Its address decides how:

  https://…                    webhook, signed as Standard Webhooks says; the secret is printed this one time, alone on the standard output
  syslog+tls://HOST:6514       syslog (RFC 5424) over TLS; syslog+tcp://HOST:601 without
  otlp+https://COLLECTOR:4318  OpenTelemetry logs by HTTP
  slack://…, discord://…       a message to a chat or pager, as shoutrrr writes its address: also mattermost, rocketchat, ntfy, pagerduty, pushover

The address and the headers are sealed before they are stored, and never shown. An address that has a secret is better given in a file.`,
		Example: "  fleetctl integration add siem https://siem.example.com/hooks/edge > secret\n  fleetctl integration add soc syslog+tls://siem.example.com:6514 --format cef --severity error\n  fleetctl integration add chat --url-file slack.url --blocked --type sqli --type rce",
	}
	r := newReceiverFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := client.IntegrationCreate{ID: fleet.IntegrationID(args[0])}
		if err := fleet.ValidateID("integration", in.ID); err != nil {
			return err
		}
		address, err := r.address(a, cmd, args[1:])
		if err != nil {
			return err
		}
		if in.URL = address; address == "" {
			return usagef(cmd, "give the receiver's URL, or --url-file")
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
		return call(cmd.Context(), a, s, http.MethodPost, s.path("integrations"), in, func(i client.IntegrationCreated) error {
			return a.showSecret(i, "events go to "+i.Target+" as "+string(i.Spec.Format)+"; see whether they arrive with 'fleetctl integration test "+string(i.ID)+"'")
		})
	}
	return cmd
}

// showSecret prints what was done, and a secret alone on the standard output.
func (a *app) showSecret(i client.IntegrationCreated, done string) error {
	if i.Secret == "" {
		return a.say("%s", done)
	}
	a.notef("%s", done)
	a.notef("the receiver verifies signatures with this secret; it is shown this one time")
	return a.say("%s", i.Secret)
}

func (a *app) integrationList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List where events are sent, and how the receivers do", Example: "  fleetctl integration list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			header := []string{"NAME", "KIND", "TARGET", "FORMAT", "STATUS", "SENT", "LAST", "NOTICE"}
			return show(cmd.Context(), a, s, listing{path: s.path("integrations")}, header, func(i client.IntegrationView) []any {
				last := ""
				if i.Last != nil {
					last = a.age(i.Last.At)
				}
				return []any{i.ID, i.Kind, i.Target, i.Spec.Format, i.Status, i.Sent, last, i.Notice}
			})
		},
	}
}

func (a *app) integrationShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show an integration", Example: "  fleetctl integration show siem", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path("integrations", args[0]), func(i client.IntegrationView) error {
				t := newTable(a.Out)
				t.row("integration", i.ID)
				t.row("kind", i.Kind)
				t.row("target", i.Target)
				t.row("format", i.Spec.Format)
				t.row("only types", list(i.Spec.Types))
				t.row("only hosts", list(i.Spec.Hosts))
				t.row("only blocked", i.Spec.Blocked)
				t.row("least severity", i.Spec.Severity)
				t.row("status", i.Status)
				t.row("notice", i.Notice)
				t.row("events sent", i.Sent)
				if r := i.Replay; i.Integration.Replay != nil {
					state := "waits"
					if r != nil && r.ID == i.Integration.Replay.ID {
						state = strconv.FormatUint(r.Events, 10) + " events so far"
						if r.Done {
							state = "done, " + strconv.FormatUint(r.Events, 10) + " events"
						}
					}
					t.row("replay", "from "+i.Integration.Replay.Since.Format(time.RFC3339)+": "+state)
				}
				t.row("made", a.age(i.CreatedAt))
				return t.flush()
			})
		},
	}
}

func (a *app) integrationTest() *cobra.Command {
	return &cobra.Command{
		Use: "test NAME", Short: "Send an event that is none, and say what became of it", Example: "  fleetctl integration test siem", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			raw, err := s.Raw(cmd.Context(), http.MethodPost, s.path("integrations", args[0], "test"), nil, nil)
			if err != nil {
				return err
			}
			var r client.IntegrationTestResult
			if err := json.Unmarshal(raw, &r); err == nil && !r.OK {
				return fleet.NewError(fleet.ErrUnavailable, "integration", "the receiver of %s did not take the event: %s", args[0], r.Reason)
			}
			return answer(a, raw, func(r client.IntegrationTestResult) error {
				return a.say("the receiver of %s took the event in %d ms", args[0], r.DurationMS)
			})
		},
	}
}

func (a *app) integrationSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME [URL]", Short: "Change an integration", Args: minArgs(1, "NAME", "URL"), ValidArgsFunction: firstArg(a.completeIntegrations),
		Long:    "Change an integration: what is not given stays. With --rotate-secret a webhook gets a new secret, which is printed this one time, and the one before signs as well for a while, so that the receiver can change over.",
		Example: "  fleetctl integration set siem --format ocsf --host shop.example.com\n  fleetctl integration set siem --rotate-secret --overlap 48h > secret",
	}
	r := newReceiverFlags(cmd)
	rotate := cmd.Flags().Bool("rotate-secret", false, "webhooks: make a new secret")
	overlap := cmd.Flags().Duration("overlap", 24*time.Hour, "with --rotate-secret: how long the one before signs as well")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var in client.IntegrationUpdate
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
			return usagef(cmd, "give what is to change, or --rotate-secret alone")
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		path := s.path("integrations", args[0])
		if *rotate {
			return call(cmd.Context(), a, s, http.MethodPost, s.path("integrations", args[0], "rotate"), client.IntegrationRotate{Overlap: overlap.String()}, func(i client.IntegrationCreated) error {
				return a.showSecret(i, "webhooks of "+string(i.ID)+" have two signatures for "+overlap.String()+", and the new one after that")
			})
		}
		var wrong error
		edit := func(i client.IntegrationView) any {
			wrong = r.apply(a, cmd, &i.Spec)
			in.Spec = &i.Spec
			return in
		}
		if err := r.apply(a, cmd, &fleet.IntegrationSpec{}); err != nil { // before anything is asked
			return err
		}
		err = patchObject(cmd.Context(), a, s, path, edit, func(i client.IntegrationView) error { return a.say("integration %s is changed", i.ID) })
		if wrong != nil {
			return wrong
		}
		return err
	}
	return cmd
}

// integrationSwitch enables or disables.
func (a *app) integrationSwitch(verb string, disabled bool) *cobra.Command {
	short := "Send events again, also after an integration was stopped"
	if disabled {
		short = "Send nothing until it is enabled again"
	}
	return &cobra.Command{
		Use: verb + " NAME", Short: short, Example: "  fleetctl integration " + verb + " siem", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		Long: short + ". Events of the last 72 hours that were not sent yet are sent then; 'fleetctl integration replay' sends older ones.",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			edit := func(i client.IntegrationView) any {
				i.Spec.Disabled = disabled
				return client.IntegrationUpdate{Spec: &i.Spec}
			}
			return patchObject(cmd.Context(), a, s, s.path("integrations", args[0]), edit, func(i client.IntegrationView) error {
				return a.say("integration %s is %sd", i.ID, verb)
			})
		},
	}
}

func (a *app) integrationDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete NAME", Aliases: []string{"rm"}, Short: "Delete an integration", Example: "  fleetctl integration delete siem", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			path := s.path("integrations", args[0])
			before, err := s.Raw(cmd.Context(), http.MethodGet, path, nil, nil)
			if err != nil {
				return err
			}
			return a.deleteIfUnchanged(cmd.Context(), s, path, nil, before, "integration "+args[0]+" is deleted")
		},
	}
}

func (a *app) integrationDeliveries() *cobra.Command {
	return &cobra.Command{
		Use: "deliveries NAME", Short: "List the last deliveries, the latest first", Example: "  fleetctl integration deliveries siem", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			header := []string{"DELIVERY", "TIME", "EVENTS", "RESULT", "STATUS", "ATTEMPTS", "TOOK", "REASON"}
			return show(cmd.Context(), a, s, listing{path: s.path("integrations", args[0], "deliveries")}, header, func(d fleet.Delivery) []any {
				result, status := "failed", ""
				if d.OK {
					result = "ok"
				}
				if d.Status > 0 {
					status = strconv.Itoa(d.Status)
				}
				return []any{d.ID, a.age(d.At), d.Events, result, status, d.Attempts, strconv.FormatInt(d.DurationMS, 10) + " ms", d.Reason}
			})
		},
	}
}

func (a *app) integrationReplay() *cobra.Command {
	cmd := &cobra.Command{
		Use: "replay NAME", Short: "Send events of the past again", Args: exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeIntegrations),
		Long:    "Send the events of a time again, or those of the time that a delivery was about. They leave as soon as no new ones wait, with the same event_id as before. 'fleetctl integration show' says how far it is.",
		Example: "  fleetctl integration replay siem --since 6h\n  fleetctl integration replay siem --delivery msg_0123456789abcdef0123456789abcdef",
	}
	since := cmd.Flags().String("since", "", "from when on: a time ago such as 6h or 7d, or a time such as 2026-11-21T14:00:00Z")
	until := cmd.Flags().String("until", "", "until when; default now")
	delivery := cmd.Flags().String("delivery", "", "a delivery, of 'fleetctl integration deliveries'")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if (*delivery == "") == (*since == "") {
			return usagef(cmd, "give --since or --delivery")
		}
		in := client.ReplayRequest{Delivery: *delivery}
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
		return call(cmd.Context(), a, s, http.MethodPost, s.path("integrations", args[0], "replay"), in, func(i fleet.Integration) error {
			return a.say("events from %s to %s are sent again to %s", i.Replay.Since.Format(time.RFC3339), i.Replay.Until.Format(time.RFC3339), strings.TrimSuffix(i.Target, "/…"))
		})
	}
	return cmd
}
