package apiv1

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

type (
	// ListEntryView is an IP list entry and its status.
	ListEntryView struct {
		fleet.ListEntry
		Expired bool `json:"expired,omitempty" doc:"Whether the entry has expired and is no longer applied."`
	}
	// ListPut adds a target to an IP list, removing it from any other list.
	ListPut struct {
		Target string `json:"target" maxLength:"64" example:"203.0.113.0/24" doc:"IP address, CIDR range, country:DE, asn:64500 or datacenter."`
		// List is the list to add the target to.
		List      fleet.IPList `json:"list" enum:"allow,deny,gray"`
		ExpiresAt time.Time    `json:"expires_at,omitzero" doc:"Expiry time. Omit for a permanent entry."`
		// Reason is a note on why the target is listed.
		Reason string `json:"reason,omitempty" maxLength:"1024"`
	}
	// ListsChange is the request to add and remove IP list entries atomically.
	ListsChange struct {
		// Put is the list of entries to add or replace.
		Put    []ListPut `json:"put,omitempty" maxItems:"500"`
		Remove []string  `json:"remove,omitempty" maxItems:"500" doc:"Targets to remove from any list."`
	}
	// ListsChanged is the result of a ListsChange.
	ListsChanged struct {
		// Put is the list of entries that were added or replaced.
		Put []fleet.ListEntry `json:"put"`
		// Removed is the list of entries that were removed.
		Removed []fleet.ListEntry `json:"removed"`
	}
	// ListCheckResult is the IP list that applies to an address, with the matching entries.
	ListCheckResult struct {
		// Address is the IP address that was checked.
		Address  string       `json:"address"`
		Location iplist.Place `json:"location" doc:"Location given in the request. Nodes use their geolocation databases instead."`
		List     fleet.IPList `json:"list,omitempty" doc:"List that applies to the address. Omitted if none does."`
		// Entries is the list of unexpired entries that cover the address.
		Entries []fleet.ListEntry `json:"entries"`
		// Feeds is the list of unexpired feeds that cover the address.
		Feeds           []FeedMatch `json:"feeds"`
		LocationEntries int         `json:"location_entries,omitempty" doc:"Number of location entries, such as countries, that only nodes can evaluate."`
	}
	// FeedMatch is a feed that covers an address.
	FeedMatch struct {
		// Feed is the feed name.
		Feed fleet.FeedName `json:"feed"`
		// List is the list that the feed belongs to.
		List fleet.IPList `json:"list"`
		// Prefix is the range that covers the address.
		Prefix string `json:"prefix"`
	}
	// FeedChunks is the request to upload chunks of a large feed before writing it.
	FeedChunks struct {
		Chunks [][]byte `json:"chunks" maxItems:"64" doc:"Base64-encoded chunks of sorted prefixes, in the format of package fleet/iplist."`
	}
	// FeedWrite is the request to create or replace a feed.
	FeedWrite struct {
		// List is the list that the feed belongs to.
		List fleet.IPList `json:"list" enum:"allow,deny,gray"`
		// ExpiresAt is the expiry time. Omit it for a permanent feed.
		ExpiresAt time.Time `json:"expires_at,omitzero"`
		// Reason is a note on why the addresses are listed.
		Reason string `json:"reason,omitempty" maxLength:"1024"`
		// Prefixes is the list of addresses and ranges, for a feed that fits in one request.
		Prefixes []string `json:"prefixes,omitempty"`
		// Chunks is the list of digests of previously uploaded chunks, for a feed too large for one request.
		Chunks []fleet.Digest `json:"chunks,omitempty" maxItems:"4096"`
	}
	// TriggerCreate is the request to create a trigger.
	TriggerCreate struct {
		// ID is the trigger ID. It is generated if omitted.
		ID fleet.TriggerID `json:"id,omitempty"`
		// Spec is the trigger definition.
		Spec fleet.TriggerSpec `json:"spec"`
	}
	// TriggerTest is the request to evaluate a trigger against recent events without saving it.
	TriggerTest struct {
		// Spec is the trigger definition.
		Spec fleet.TriggerSpec `json:"spec"`
	}
	// TriggerHit is an address that reaches a trigger's threshold.
	TriggerHit struct {
		// Address is the client IP address.
		Address string `json:"address"`
		// Count is the count that was compared with the threshold.
		Count int `json:"count"`
		// Allowlisted reports whether the address is exempt because it is on the allowlist.
		Allowlisted bool `json:"allowlisted,omitempty"`
	}
)
