// Package state manages the state that a node serves. It verifies signed manifests, loads their bundle trees and
// publishes the result as an immutable snapshot.
//
// The package decides whether to accept each manifest and persists the last-known-good state: the accepted manifests,
// the encrypted key envelopes, the trusted TUF metadata and the referenced blobs. It makes no network calls; callers
// pass in the manifests and a function that fetches blobs. Without the control plane, it serves the last loaded state
// indefinitely. If the disk is corrupt, it falls back to the previous manifests and then to the intact tenants, and
// still starts.
package state
