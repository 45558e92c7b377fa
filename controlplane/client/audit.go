package client

import "github.com/edgefleet/edgefleet/fleet"

type (
	// StoredAuditSegments lists the audit segments on a member's disk whose entries are still in the replicated state.
	StoredAuditSegments struct {
		// Digests is the list of segment digests.
		Digests []fleet.Digest `json:"digests"`
	}
	// AuditKey is the public key that verifies audit exports. Auditors should obtain it once, out of band.
	AuditKey struct {
		// Cluster is the cluster ID.
		Cluster fleet.ClusterID `json:"cluster"`
		// PEM is the Ed25519 public key in PEM format.
		PEM string `json:"pem"`
		// Fingerprint is the hex SHA-256 of the key, for out-of-band comparison.
		Fingerprint string `json:"fingerprint"`
	}
)
