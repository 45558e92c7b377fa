package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// NodeRelease is a published binary release for edge nodes.
	NodeRelease struct {
		fleet.NodeRelease
		Digest    fleet.Digest `json:"digest" doc:"Digest of the signed release descriptor."`
		Available bool         `json:"available" doc:"Whether a majority of members stores the release's files."`
		Ring      int          `json:"ring" doc:"Highest ring whose node groups may deploy the release."`
	}
	// ReleaseEndOfLife is the request to announce the end of support for a release.
	ReleaseEndOfLife struct {
		At time.Time `json:"at" doc:"Time at which support ends."`
	}
	// ReleaseKey is an online TUF key, with which the control plane attests that the release list is current.
	ReleaseKey struct {
		Key string `json:"key" doc:"Base64-encoded public key."`
		// CreatedAt is the creation time.
		CreatedAt time.Time `json:"created_at"`
		Trusted   bool      `json:"trusted" doc:"Whether the published root metadata lists the key."`
	}
	// StoredFiles lists the files of published releases that a member stores.
	StoredFiles struct {
		// Digests is the list of file digests.
		Digests []fleet.Digest `json:"digests"`
	}
)
