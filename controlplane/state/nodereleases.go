package state

import "github.com/edgefleet/edgefleet/fleet/updates"

// NodeReleases holds the published TUF metadata of binary releases in a single row. The binaries are stored on the
// members' disks.
const NodeReleases Table = "node_releases"

// NodeReleases returns the published metadata. It reports false if nothing has been published.
func (v *View) NodeReleases() (updates.Published, bool) {
	return get[updates.Published](v, NodeReleases, indexID, updates.PublishedID)
}

// PutNodeReleases stores the published metadata.
func (t *Tx) PutNodeReleases(p updates.Published) { put(t, NodeReleases, p) }
