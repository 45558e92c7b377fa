package apiv1

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// IntegrationCreate is the request to create an integration, which forwards events to a receiver.
	IntegrationCreate struct {
		ID      fleet.IntegrationID    `json:"id" doc:"Integration ID: 1 to 63 characters of a-z, 0-9 and '-'." example:"siem"`
		URL     string                 `json:"url" maxLength:"2048" doc:"Receiver URL: https://… (webhook), syslog+tls://HOST:6514, syslog+tcp://HOST:601, otlp+https://COLLECTOR:4318, or a shoutrrr URL for chat and paging. It is stored encrypted, and only the server is returned." example:"https://siem.example.com/hooks/edge"`
		Headers map[string]string      `json:"headers,omitempty" doc:"Headers to send with each request. They are stored encrypted and never returned."`
		Spec    *fleet.IntegrationSpec `json:"spec,omitempty" doc:"Format and filter. Defaults to all events in the receiver type's default format."`
	}
	// IntegrationUpdate is the request to update an integration. Omitted fields are unchanged.
	IntegrationUpdate struct {
		// URL is the new receiver URL.
		URL     *string                `json:"url,omitempty" maxLength:"2048"`
		Headers *map[string]string     `json:"headers,omitempty" doc:"Replaces all headers."`
		Spec    *fleet.IntegrationSpec `json:"spec,omitempty" doc:"Replaces the format and filter."`
	}
	// IntegrationCreated is an integration with its webhook signing secret, which is returned only once.
	IntegrationCreated struct {
		fleet.Integration
		Secret string `json:"signing_secret,omitempty" doc:"Secret for verifying webhook signatures (Standard Webhooks). It is returned only once."`
		Note   string `json:"note,omitempty" doc:"Explains why the secret is omitted from an idempotent replay."`
	}
	// IntegrationRotate is the request to rotate a webhook signing secret.
	IntegrationRotate struct {
		Overlap string `json:"overlap,omitempty" doc:"How long previous secrets also sign deliveries. Defaults to 24h; the maximum is 720h." example:"24h"`
	}
	// IntegrationView is an integration and its delivery status.
	IntegrationView struct {
		fleet.Integration
		Status string `json:"status" doc:"Delivery status: ok, failing, stopped (until the integration is updated or enabled) or disabled."`
		// Notice is the current problem and how to fix it.
		Notice string `json:"notice,omitempty"`
		Sent   uint64 `json:"sent" doc:"Number of events delivered."`
		// Health is the recent delivery health.
		Health fleet.IntegrationHealth `json:"health"`
		// Last is the most recent delivery attempt.
		Last *fleet.Delivery `json:"last_delivery,omitempty"`
		// ReplayProgress is the progress of the replay, if any.
		ReplayProgress *fleet.ReplayProgress `json:"replay_progress,omitempty"`
	}
	// IntegrationTestResult is the result of a test delivery.
	IntegrationTestResult struct {
		// OK reports whether the receiver accepted the test event.
		OK     bool `json:"ok"`
		Status int  `json:"status,omitempty" doc:"HTTP status code returned by the receiver."`
		// Reason is the cause of a failure.
		Reason string `json:"reason,omitempty"`
		// DurationMS is the duration of the attempt in milliseconds.
		DurationMS int64 `json:"duration_ms"`
	}
	// ReplayRequest is the request to resend past events, selected by time range or by an earlier delivery.
	ReplayRequest struct {
		// Since is the start of the time range.
		Since    time.Time `json:"since,omitzero"`
		Until    time.Time `json:"until,omitzero" doc:"End of the time range. Defaults to now."`
		Delivery string    `json:"delivery,omitempty" maxLength:"64" doc:"ID of a delivery whose time range is replayed, as an alternative to since and until."`
	}
)
