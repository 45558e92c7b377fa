// Package delivery encodes attack events in third-party formats and sends them to a tenant's receivers: webhooks,
// syslog servers, OpenTelemetry collectors, and chat and paging services.
//
// To prevent SSRF, every resolved address is checked at dial time and redirects are not followed. Responses are
// untrusted, and only their status is reported to users. The package is stateless and never retries; the leader's
// integration loop does.
package delivery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

const (
	// Timeout limits a whole delivery attempt.
	Timeout = 15 * time.Second
	// maxResponseBytes limits how much of a response is read.
	maxResponseBytes = 64 << 10
)

// Receiver is the destination and configuration of a delivery.
type Receiver struct {
	Tenant fleet.TenantID
	Spec   fleet.IntegrationSpec
	Secret fleet.IntegrationSecret
	// Allowed lists the private ranges that an operator permitted for the tenant. EdgeAddrs lists the nodes' addresses,
	// which are never dialed.
	Allowed   []netip.Prefix
	EdgeAddrs []netip.Addr
}

// Batch is a set of events sent together.
type Batch struct {
	// ID is stable across retries of the batch.
	ID     string
	Events []fleet.Event
	// Test marks a test delivery requested by a user.
	Test bool
}

// Outcome is the result of a delivery attempt.
type Outcome struct {
	OK bool
	// Status is the HTTP status code, if there was a response.
	Status int
	// Reason explains a failure. It never includes the URL or the response body.
	Reason string
	// Gone reports that the receiver permanently declined further events.
	Gone bool
}

// Send makes a single delivery attempt. It returns within Timeout.
func Send(ctx context.Context, r Receiver, b Batch, now time.Time) Outcome {
	target, err := fleet.ParseIntegrationTarget(r.Secret.URL)
	if err != nil {
		return Outcome{Reason: err.Error()}
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	l := newSender(r, target)
	defer l.close()
	switch target.Kind {
	case fleet.IntegrationWebhook:
		return l.webhook(ctx, b, now)
	case fleet.IntegrationSyslog:
		return l.syslog(ctx, b)
	case fleet.IntegrationOTLP:
		return l.otlp(ctx, b, now)
	case fleet.IntegrationChat:
		return l.chat(ctx, b)
	}
	return Outcome{Reason: "unknown integration kind"}
}

// outcomeOf maps an HTTP response to an Outcome.
func outcomeOf(res *http.Response) Outcome {
	o := Outcome{Status: res.StatusCode}
	switch {
	case res.StatusCode < http.StatusMultipleChoices:
		o.OK = true
	case res.StatusCode < http.StatusBadRequest:
		o.Reason = "the receiver returned a redirect, which is not followed: use the final URL"
	case res.StatusCode == http.StatusGone:
		o.Gone, o.Reason = true, "the receiver returned 410 Gone and accepts no more events"
	case res.StatusCode == http.StatusUnauthorized, res.StatusCode == http.StatusForbidden:
		o.Reason = "the receiver rejected the credentials: check the headers and the URL"
	case res.StatusCode == http.StatusNotFound:
		o.Reason = "the receiver returned 404 Not Found: check the URL"
	case res.StatusCode == http.StatusRequestEntityTooLarge:
		o.Reason = "the batch is too large for the receiver (413)"
	case res.StatusCode == http.StatusTooManyRequests:
		o.Reason = "the receiver is rate limiting deliveries (429)"
	case res.StatusCode < http.StatusInternalServerError:
		o.Reason = "the receiver rejected the events"
	default:
		o.Reason = "the receiver returned a server error"
	}
	return o
}

// failure returns the Outcome of an attempt without a response. HTTP client errors quote the URL, which may be secret,
// so only known-safe messages are used.
func failure(ctx context.Context, err error) Outcome {
	var rejected *fleet.Error
	switch {
	case errors.As(err, &rejected):
		return Outcome{Reason: rejected.Message}
	case errors.Is(ctx.Err(), context.DeadlineExceeded), isTimeout(err):
		return Outcome{Reason: "the receiver did not respond in time"}
	}
	return Outcome{Reason: cause(err)}
}

// Decrypt returns the receiver of an integration with its secret decrypted.
func Decrypt(v *state.View, sealer keyring.Sealer, i fleet.IntegrationRecord) (Receiver, error) {
	plain, err := sealer.Open(i.Secret, keyring.IntegrationAAD(i.Integration))
	if err != nil {
		return Receiver{}, fmt.Errorf("decrypt secret of integration %s: %w", i.ID, err)
	}
	defer clear(plain)
	var secret fleet.IntegrationSecret
	if err := fleet.DecodeStrict(plain, &secret); err != nil {
		return Receiver{}, fleet.NewError(fleet.ErrCorrupt, "secret",
			"the secret of integration %s is corrupt: set its URL again", i.ID)
	}
	return NewReceiver(v, i.Integration, secret), nil
}

// Encrypt encrypts the secret of an integration.
func Encrypt(sealer keyring.Sealer, i fleet.Integration, secret fleet.IntegrationSecret) (fleet.Sealed, error) {
	plain, err := json.Marshal(secret)
	if err != nil {
		return fleet.Sealed{}, fmt.Errorf("encode secret of integration %s: %w", i.ID, err)
	}
	defer clear(plain)
	if len(plain) > fleet.MaxIntegrationSecretBytes {
		return fleet.Sealed{}, fleet.NewError(fleet.ErrTooLarge, "headers",
			"the URL, headers and keys total %d bytes; the limit is %d", len(plain), fleet.MaxIntegrationSecretBytes)
	}
	return sealer.Seal(plain, keyring.IntegrationAAD(i))
}

// NewReceiver returns the receiver of an integration with the tenant's current address restrictions.
func NewReceiver(v *state.View, i fleet.Integration, secret fleet.IntegrationSecret) Receiver {
	t, _ := v.Tenant(i.Tenant)
	r := Receiver{Tenant: i.Tenant, Spec: i.Spec, Secret: secret, Allowed: t.Spec.AllowedTargets}
	for _, n := range v.Nodes() {
		if n.Identity.RevokedAt.IsZero() {
			r.EdgeAddrs = append(r.EdgeAddrs, n.Spec.Addresses...)
		}
	}
	return r
}

// Sample returns a synthetic event for test deliveries and documentation.
func Sample(tenant fleet.TenantID, now time.Time) fleet.Event {
	const node, boot, seq = "test", "0123456789abcdef", 17
	return fleet.Event{
		ID: fleet.NewEventID(node, boot, seq), NodeID: node, Boot: boot, Seq: seq, Time: now.UTC(),
		Tenant: tenant, Host: "shop.example.com", Region: fleet.DefaultRegion, Software: "1.0.0",
		Ruleset:      fleet.Version{Incarnation: 1, Generation: 412},
		MaskedPoints: []string{"header[AUTHORIZATION]"}, RequestID: "2f1c9d5a7b3e4f60",
		Type: fleet.AttackSQLi, Rules: []fleet.MatchedRule{
			{ID: "942100", Message: "SQL Injection Attack Detected via libinjection", Severity: "critical"},
		},
		Score: 15, Mode: fleet.ModeBlock, Status: fleet.Blocked, Point: "query[q]", Parameter: "q",
		Payloads: []string{"1' OR '1'='1"},
		Method:   "GET", Path: "/search", Protocol: "HTTP/2.0", ClientIP: "192.0.2.7", ClientPort: 4711, Country: "DE",
		ResponseStatus: 403,
	}
}
