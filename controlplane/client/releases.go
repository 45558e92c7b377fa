package client

import "github.com/edgefleet/edgefleet/fleet"

// ManagedRelease is a release of the managed rules, and who runs it.
type ManagedRelease struct {
	fleet.ReleaseRecord
	Groups []fleet.GroupName `json:"groups" doc:"node groups that run it"`
	Trials []fleet.GroupName `json:"canary_groups,omitempty" doc:"node groups of which some nodes run it"`
}
