package client

import "github.com/edgefleet/edgefleet/fleet"

// ManagedRelease is a managed rules release and the node groups that run it.
type ManagedRelease struct {
	fleet.ReleaseRecord
	Groups       []fleet.GroupName `json:"groups" doc:"Node groups that run the release."`
	CanaryGroups []fleet.GroupName `json:"canary_groups,omitempty" doc:"Node groups in which only some nodes run the release."`
}
