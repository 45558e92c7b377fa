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

// service is a chat or pager of shoutrrr.
type service interface {
	Initialize(address *url.URL, logger types.StdLogger) error
	Send(message string, params *types.Params) error
}

// open makes the service of a URL, with our client in the place of its own. Services whose client cannot be replaced are
// left out (fleet.ChatServices): nothing would look at what they dial.
func (l *line) open() (service, error) {
	start := func(s service) (service, error) { return s, s.Initialize(l.target.URL, quiet{}) }
	switch l.target.URL.Scheme {
	case "discord":
		s := &discord.Service{}
		_, err := start(s)
		s.HTTPClient, s.Sleeper = l.client, impatient{}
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
		return s, s.Initialize(l.target.URL, quiet{})
	}
	return nil, fleet.Invalid("url", "this chat is not one that can be sent to")
}

// impatient does not wait between attempts: ours come later, and are counted.
type impatient struct{}

// Sleep implements discord.Sleeper.
func (impatient) Sleep(time.Duration) {}

// quiet is the log of services: they write addresses into it, which are secrets.
type quiet struct{}

// Print implements types.StdLogger.
func (quiet) Print(...any) {}

// Printf implements types.StdLogger.
func (quiet) Printf(string, ...any) {}

// Println implements types.StdLogger.
func (quiet) Println(...any) {}

// slackHook is shoutrrr's message for Slack, sent by our client: the service does not let go of its own.
type slackHook struct {
	l      *line
	config slack.Config
}

func (s *slackHook) Initialize(address *url.URL, _ types.StdLogger) error {
	if err := s.config.SetURL(address); err != nil {
		return err
	}
	if s.config.Token.IsAPIToken() {
		return fleet.Invalid("url", "give the address of an incoming webhook of Slack (slack://hook:TOKENS@webhook), not an API token")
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

// CheckService refuses the URL of a chat that the service does not understand. What the service says of it is left out: it may
// quote secrets.
func CheckService(r Receiver) error {
	target, err := fleet.ParseIntegrationTarget(r.Secret.URL)
	if err != nil || target.Kind != fleet.IntegrationChat {
		return err
	}
	if _, err := newLine(r, target).open(); err != nil {
		return fleet.Invalid("url", "the address is not one of %s as shoutrrr writes them: see docs/integrations.md", target.URL.Scheme)
	}
	return nil
}

// chat sends one message about all events. Services take no context: what ends them is that of the transport.
func (l *line) chat(ctx context.Context, b Batch) Outcome {
	s, err := l.open()
	if err != nil {
		return Outcome{Reason: "the address is not understood by the service any more: set it again"}
	}
	l.ctx = ctx
	err = s.Send(Message(b), &types.Params{})
	switch {
	case l.wrong != nil:
		return failure(ctx, l.wrong)
	case l.last == nil:
		return Outcome{Reason: "the message could not be made"}
	}
	o := judge(l.last)
	if o.OK && err != nil {
		o.OK, o.Reason = false, "it refused the message"
	}
	return o
}

// maxHosts bounds the hosts that a message names, and the notices in it.
const maxHosts = 5

// Message says in a few lines what the events are. It has no part of a request: whoever attacks must not write into chats.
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
	_, _ = fmt.Fprintf(&out, "%d malicious requests", total) // a builder takes everything
	names := slices.Sorted(maps.Keys(hosts))
	for _, h := range names[:min(len(names), maxHosts)] {
		a := hosts[h]
		var kinds []string
		for _, t := range slices.Sorted(maps.Keys(a.types)) {
			kinds = append(kinds, fmt.Sprintf("%s %d", t, a.types[t]))
		}
		_, _ = fmt.Fprintf(&out, "\n%s: %s; %d of %d blocked, from %d addresses", h, strings.Join(kinds, ", "), a.blocked, a.all, len(a.clients))
	}
	if more := len(names) - maxHosts; more > 0 {
		_, _ = fmt.Fprintf(&out, "\nand %d more hosts", more)
	}
	return out.String()
}
