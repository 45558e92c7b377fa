package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

type (
	// ListEntryView is an entry of an IP list and how it stands.
	ListEntryView struct {
		fleet.ListEntry
		Expired bool `json:"expired,omitempty" doc:"it is not applied any more"`
	}
	// ListPut puts one target on a list, in place of the one that it is on.
	ListPut struct {
		Target    string       `json:"target" maxLength:"64" example:"203.0.113.0/24" doc:"address, range, country:DE, asn:64500 or datacenter"`
		List      fleet.IPList `json:"list" enum:"allow,deny,gray"`
		ExpiresAt time.Time    `json:"expires_at,omitzero" doc:"end of the entry; none lasts"`
		Reason    string       `json:"reason,omitempty" maxLength:"1024"`
	}
	// ListsChange writes and removes entries, all or none.
	ListsChange struct {
		Put    []ListPut `json:"put,omitempty" maxItems:"500"`
		Remove []string  `json:"remove,omitempty" maxItems:"500" doc:"targets, whatever list they are on"`
	}
	// ListsChanged is what was written and removed.
	ListsChanged struct {
		Put     []fleet.ListEntry `json:"put"`
		Removed []fleet.ListEntry `json:"removed"`
	}
	// ListChecked says which list an address is on, and why.
	ListChecked struct {
		Address string       `json:"address"`
		Place   iplist.Place `json:"location" doc:"as the question had it: nodes know more by their databases"`
		List    fleet.IPList `json:"list,omitempty" doc:"none, if it is on no list"`
		// Entries and Feeds are all that cover the address and have not ended.
		Entries []fleet.ListEntry `json:"entries"`
		Feeds   []FeedCovers      `json:"feeds"`
		// Places counts the entries that name places of which the question says nothing.
		Places int `json:"location_entries,omitempty" doc:"entries that name countries and the like, which only nodes can judge"`
	}
	// FeedCovers is a feed that covers an address, and by what.
	FeedCovers struct {
		Feed   fleet.FeedName `json:"feed"`
		List   fleet.IPList   `json:"list"`
		Prefix string         `json:"prefix"`
	}
	// FeedChunks are parts of a feed that is about to be written.
	FeedChunks struct {
		Chunks [][]byte `json:"chunks" maxItems:"64" doc:"base64, as package fleet/iplist splits sorted prefixes"`
	}
	// FeedWrite is what a feed shall be.
	FeedWrite struct {
		List      fleet.IPList `json:"list" enum:"allow,deny,gray"`
		ExpiresAt time.Time    `json:"expires_at,omitzero"`
		Reason    string       `json:"reason,omitempty" maxLength:"1024"`
		// Prefixes are the content where it fits into one request; else Chunks are, which were sent before.
		Prefixes []string       `json:"prefixes,omitempty"`
		Chunks   []fleet.Digest `json:"chunks,omitempty" maxItems:"4096"`
	}
	// TriggerCreate makes a trigger.
	TriggerCreate struct {
		ID   fleet.TriggerID   `json:"id,omitempty"`
		Spec fleet.TriggerSpec `json:"spec"`
	}
	// TriggerTest asks whom a trigger would have reacted to by now; it changes nothing.
	TriggerTest struct {
		Spec fleet.TriggerSpec `json:"spec"`
	}
	// TriggerHit is an address that a trigger reacts to.
	TriggerHit struct {
		Address string `json:"address"`
		Count   int    `json:"count"`
		// Spared: it is on the allowlist.
		Spared bool `json:"allowlisted,omitempty"`
	}
)
