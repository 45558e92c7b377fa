package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// CertBudget is the cluster's usage of the certificate authorities' rate limits.
	CertBudget struct {
		// CAs is the list of certificate authorities, in order of preference.
		CAs []CABudget `json:"cas"`
		// Waiting is the number of orders delayed by a budget or a CA rate limit.
		Waiting int `json:"waiting"`
	}

	// CABudget is the status and rate limit usage of a certificate authority.
	CABudget struct {
		// Directory is the CA's ACME directory URL.
		Directory string `json:"directory"`
		// State is the CA's status: available, rate-limited or unreachable.
		State string `json:"state" enum:"ok,limited,away"`
		// Since is the time at which the CA became unreachable.
		Since time.Time `json:"since,omitzero"`
		// Until is the time of the next attempt.
		Until time.Time `json:"until,omitzero"`
		// Problem is the last error from the CA.
		Problem string `json:"problem,omitempty"`
		// Orders is the account's order usage over the last three hours.
		Orders Budget `json:"orders"`
		// Reserved is the part of the order limit that is reserved for renewals.
		Reserved int `json:"reserved,omitempty"`
		// Domains is the list of registered domains with the most certificates in the last week.
		Domains []NamedBudget `json:"domains,omitempty"`
		// Names is the list of names with failed validations in the last hour.
		Names []NamedBudget `json:"names,omitempty"`
	}

	// Budget is the usage of a rate limit.
	Budget struct {
		// Used is the amount used in the current window.
		Used int `json:"used"`
		// Limit is the maximum per window. Zero means unlimited.
		Limit int `json:"limit,omitempty"`
		// AvailableAt is the time at which an exhausted budget has capacity again.
		AvailableAt time.Time `json:"available_at,omitzero"`
	}

	// NamedBudget is the budget of a DNS name.
	NamedBudget struct {
		// Name is the DNS name.
		Name fleet.HostName `json:"name"`
		Budget
	}
)
