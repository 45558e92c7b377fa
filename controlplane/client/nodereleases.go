package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// NodeRelease is a release of the edge hosts' programs that is published.
	NodeRelease struct {
		fleet.NodeRelease
		Digest    fleet.Digest `json:"digest" doc:"of the signed manifest"`
		Available bool         `json:"available" doc:"a majority of the members holds its files"`
		Ring      int          `json:"ring" doc:"the last ring whose node groups may take it"`
	}
	// ReleaseEnd announces the end of a release's support.
	ReleaseEnd struct {
		At time.Time `json:"at" doc:"when support ends"`
	}
	// ReleaseKey is an online key, by which the control plane says which releases are the newest.
	ReleaseKey struct {
		Key       string    `json:"key" doc:"public half, base64"`
		CreatedAt time.Time `json:"created_at"`
		Signs     bool      `json:"trusted" doc:"the root metadata that is published names it"`
	}
	// FilesHeld are the files of releases that a member holds, of those that are listed.
	FilesHeld struct {
		Digests []fleet.Digest `json:"digests"`
	}
)
