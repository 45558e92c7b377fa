package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// ListsChange atomically adds and removes entries of a tenant's IP lists and deletes expired entries. The result is
	// a ListsChanged.
	ListsChange struct {
		Tenant fleet.TenantID `json:"tenant"`
		Put    []ListPut      `json:"put,omitempty"`
		// Remove lists the targets to remove, regardless of their list.
		Remove []string `json:"remove,omitempty"`
		// Trigger is the trigger that caused the change, if any.
		Trigger fleet.TriggerID `json:"trigger,omitempty"`
	}
	// ListPut is an IP list entry to write. It replaces any existing entry for the target.
	ListPut struct {
		Target    string       `json:"target"`
		List      fleet.IPList `json:"list"`
		ExpiresAt time.Time    `json:"expires_at,omitzero"`
		Reason    string       `json:"reason,omitempty"`
	}
	// ListsChanged is the result of ListsChange.
	ListsChanged struct {
		Put     []fleet.ListEntry `json:"put"`
		Removed []fleet.ListEntry `json:"removed"`
	}
	// FeedStage uploads chunks of a feed ahead of FeedPut, because a feed can exceed the size of a log entry. It is not
	// audited because staged chunks have no effect.
	FeedStage struct {
		Tenant fleet.TenantID `json:"tenant"`
		Feed   fleet.FeedName `json:"feed"`
		Chunks [][]byte       `json:"chunks"`
	}
	// FeedPut sets the content of a feed to the given staged or existing chunks and deletes its other chunks. The
	// result is a fleet.Feed.
	FeedPut struct {
		Put
		Tenant    fleet.TenantID `json:"tenant"`
		Name      fleet.FeedName `json:"name"`
		List      fleet.IPList   `json:"list"`
		ExpiresAt time.Time      `json:"expires_at,omitzero"`
		Reason    string         `json:"reason,omitempty"`
		Prefixes  int            `json:"prefixes"`
		Chunks    []fleet.Digest `json:"chunks"`
	}
	// FeedDelete deletes a feed.
	FeedDelete struct {
		Tenant     fleet.TenantID `json:"tenant"`
		Name       fleet.FeedName `json:"name"`
		IfRevision uint64         `json:"if_revision,omitempty"`
	}
	// TriggerPut creates or updates a trigger. The result is a fleet.Trigger.
	TriggerPut struct {
		Put
		ID     fleet.TriggerID   `json:"id"`
		Tenant fleet.TenantID    `json:"tenant"`
		Spec   fleet.TriggerSpec `json:"spec"`
	}
	// TriggerDelete deletes a trigger. The list entries that it created remain until they expire.
	TriggerDelete struct {
		ID         fleet.TriggerID `json:"id"`
		Tenant     fleet.TenantID  `json:"tenant"`
		IfRevision uint64          `json:"if_revision,omitempty"`
	}
)

// Type implements Body.
func (ListsChange) Type() Type { return TypeListsChange }

// Type implements Body.
func (FeedStage) Type() Type { return TypeFeedStage }

// Type implements Body.
func (FeedPut) Type() Type { return TypeFeedPut }

// Type implements Body.
func (FeedDelete) Type() Type { return TypeFeedDelete }

// Type implements Body.
func (TriggerPut) Type() Type { return TypeTriggerPut }

// Type implements Body.
func (TriggerDelete) Type() Type { return TypeTriggerDelete }
