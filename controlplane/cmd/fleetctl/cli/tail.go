package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) eventTail() *cobra.Command {
	return &cobra.Command{
		Use: "tail", Short: "Stream attack events", Args: exactArgs(),
		Long: "Stream attack events until interrupted. With -o json, print one event per line. If a member becomes\n" +
			"unavailable, the stream resumes on another at the same position.",
		Example: "  fleetctl event tail\n  fleetctl event tail -o json | jq .path",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			// Fail fast on a wrong address, token or tenant. Later failures are retried.
			if _, err := s.Raw(cmd.Context(), http.MethodGet, s.path("events"), url.Values{"limit": {"1"}}, nil); err != nil {
				return err
			}
			if !a.isJSON() {
				if err := a.tailLine("TIME", "STATUS", "TYPE", "HOST", "CLIENT", "REQUEST"); err != nil {
					return err
				}
			}
			return a.streamEvents(cmd, s)
		},
	}
}

// streamEvents streams events until the command is canceled, reconnecting as needed.
func (a *app) streamEvents(cmd *cobra.Command, s *session) error {
	onError := func(err error) { a.notef("fleetctl: %v; reconnecting", err) }
	return s.Follow(cmd.Context(), s.path("events:tail"), nil, onError, a.tailEvent)
}

func (a *app) tailEvent(data []byte) error {
	if a.isJSON() {
		return write(a.Out, append(data[:len(data):len(data)], '\n'))
	}
	var e fleet.Event
	if err := json.Unmarshal(data, &e); err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the event (%v): check that fleetctl is not older than the control plane", err)
	}
	return a.tailLine(e.Time.UTC().Format(time.TimeOnly), string(e.Status), string(e.Type), string(e.Host), e.ClientIP, e.Method+" "+e.Path)
}

// tailLine prints one event with fixed column widths, because future rows are unknown.
func (a *app) tailLine(at, status, attack, host, client, request string) error {
	return write(a.Out, fmt.Appendf(nil, "%-8s  %-9s  %-8s  %-24s  %-15s  %s\n", sanitize(at), sanitize(status), sanitize(attack), sanitize(host), sanitize(client), sanitize(request)))
}
