package delivery

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/discord"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/mattermost"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/rocketchat"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/slack"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/incident/pagerduty"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/ntfy"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/pushover"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"

	"github.com/edgefleet/edgefleet/fleet"
)

// service is a shoutrrr chat or paging service.
type service interface {
	Initialize(address *url.URL, logger types.StdLogger) error
	Send(message string, params *types.Params) error
}

// chatService returns the service for the target URL, set up to use the sender's HTTP client. fleet.ChatServices
// excludes services whose client cannot be replaced, because the addresses that they dial could not be checked.
func (l *sender) chatService() (service, error) {
	start := func(s service) (service, error) { return s, s.Initialize(l.target.URL, discardLogger{}) }
	switch l.target.URL.Scheme {
	case "discord":
		s := &discord.Service{}
		_, err := start(s)
		s.HTTPClient, s.Sleeper = l.client, noSleep{}
		return s, err
	case "mattermost":
		s := &mattermost.Service{}
		if _, err := start(s); err != nil {
			return nil, err
		}
		*s.GetHTTPClient() = *l.client
		return s, nil
	case "ntfy":
		s := &ntfy.Service{}
		_, err := start(s)
		s.SetHTTPClient(l.client)
		return s, err
	case "pagerduty":
		s := &pagerduty.Service{}
		_, err := start(s)
		s.SetHTTPClient(l.client)
		return s, err
	case "pushover":
		s := &pushover.Service{}
		_, err := start(s)
		s.Client = l.client
		return s, err
	case "rocketchat":
		return start(&rocketchat.Service{Client: l.client})
	case "slack":
		s := &slackHook{l: l}
		return s, s.Initialize(l.target.URL, discardLogger{})
	}
	return nil, fleet.Invalid("url", "unsupported chat service")
}

// noSleep disables the library's retry delays. The leader schedules and counts retries.
type noSleep struct{}

// Sleep implements discord.Sleeper.
func (noSleep) Sleep(time.Duration) {}

// discardLogger drops the services' logs, which contain secret URLs.
type discardLogger struct{}

// Print implements types.StdLogger.
func (discardLogger) Print(...any) {}

// Printf implements types.StdLogger.
func (discardLogger) Printf(string, ...any) {}

// Println implements types.StdLogger.
func (discardLogger) Println(...any) {}

// slackHook sends shoutrrr's Slack payload with the sender's HTTP client. The client of shoutrrr's own Slack service
// cannot be replaced.
type slackHook struct {
	l      *sender
	config slack.Config
}

func (s *slackHook) Initialize(address *url.URL, _ types.StdLogger) error {
	if err := s.config.SetURL(address); err != nil {
		return err
	}
	if s.config.Token.IsAPIToken() {
		return fleet.Invalid("url", "use a Slack incoming webhook (slack://hook:TOKENS@webhook), not an API token")
	}
	return nil
}

func (s *slackHook) Send(message string, _ *types.Params) error {
	body, err := json.Marshal(slack.CreateJSONPayload(&s.config, message))
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(s.l.ctx, http.MethodPost, s.config.Token.WebhookURL(), bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := s.l.client.Do(req)
	if err == nil {
		err = res.Body.Close()
	}
	return err
}

// CheckService rejects a chat URL that its service cannot parse. The service's error is omitted because it may quote
// secrets.
func CheckService(r Receiver) error {
	target, err := fleet.ParseIntegrationTarget(r.Secret.URL)
	if err != nil || target.Kind != fleet.IntegrationChat {
		return err
	}
	if _, err := newSender(r, target).chatService(); err != nil {
		return fleet.Invalid("url", "not a valid shoutrrr URL for %s: see docs/integrations.md", target.URL.Scheme)
	}
	return nil
}

// chat sends a single message that summarizes the batch. Services take no context, so the transport applies ctx.
func (l *sender) chat(ctx context.Context, b Batch) Outcome {
	s, err := l.chatService()
	if err != nil {
		return Outcome{Reason: "the URL is no longer valid for this service: set it again"}
	}
	l.ctx = ctx
	err = s.Send(Message(b), &types.Params{})
	switch {
	case l.lastErr != nil:
		return failure(ctx, l.lastErr)
	case l.last == nil:
		return Outcome{Reason: "failed to build the message"}
	}
	o := outcomeOf(l.last)
	if o.OK && err != nil {
		o.OK, o.Reason = false, "the receiver rejected the message"
	}
	return o
}

// maxHosts limits the hosts and the notices listed in a message.
const maxHosts = 5

// Message returns a short summary of a batch. It includes no request content, so that attackers cannot inject text into
// chats.
func Message(b Batch) string {
	if b.Test {
		return "Edgefleet: this is a test. Attacks will be reported here."
	}
	type about struct {
		blocked, all uint64
		types        map[string]uint64
		clients      map[string]bool
	}
	hosts, total := map[fleet.HostName]*about{}, uint64(0)
	var notices []string
	for _, e := range b.Events {
		if e.Type.IsNotice() && len(e.Rules) > 0 {
			about := strings.TrimSuffix(e.Rules[0].ID+", "+e.ClientIP, ", ")
			notices = append(notices, fmt.Sprintf("%s %s: %s", e.Type, about, e.Rules[0].Message))
			continue
		}
		a := hosts[e.Host]
		if a == nil {
			a = &about{types: map[string]uint64{}, clients: map[string]bool{}}
			hosts[e.Host] = a
		}
		total += e.Hits()
		a.all += e.Hits()
		if e.Status == fleet.Blocked {
			a.blocked += e.Hits()
		}
		a.types[title(e.Type)] += e.Hits()
		a.clients[e.ClientIP] = true
	}
	var out strings.Builder
	out.WriteString("Edgefleet: ")
	if more := len(notices) - maxHosts; more > 0 {
		notices = append(notices[:maxHosts], fmt.Sprintf("and %d more notices", more))
	}
	if out.WriteString(strings.Join(notices, "\n")); total == 0 {
		return out.String()
	}
	if len(notices) > 0 {
		out.WriteByte('\n')
	}
	_, _ = fmt.Fprintf(&out, "%d malicious requests", total) // strings.Builder writes never fail
	names := slices.Sorted(maps.Keys(hosts))
	for _, h := range names[:min(len(names), maxHosts)] {
		a := hosts[h]
		var kinds []string
		for _, t := range slices.Sorted(maps.Keys(a.types)) {
			kinds = append(kinds, fmt.Sprintf("%s %d", t, a.types[t]))
		}
		_, _ = fmt.Fprintf(&out, "\n%s: %s; %d of %d blocked, from %d addresses", h, strings.Join(kinds, ", "),
			a.blocked, a.all, len(a.clients))
	}
	if more := len(names) - maxHosts; more > 0 {
		_, _ = fmt.Fprintf(&out, "\nand %d more hosts", more)
	}
	return out.String()
}
