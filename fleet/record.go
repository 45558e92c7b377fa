package fleet

import "time"

// Records are the stored forms of objects that have hashes or encrypted secrets. Only the embedded object may be
// returned by the API, audited or logged.
type (
	// TokenRecord is the stored form of an API token.
	TokenRecord struct {
		Token
		// Hash is the SHA-256 of the token's secret.
		Hash []byte `json:"hash"`
	}

	// JoinTokenRecord is the stored form of a join token.
	JoinTokenRecord struct {
		JoinToken
		// Hash is the SHA-256 of the token's secret.
		Hash []byte `json:"hash"`
	}

	// OrderRecord is the stored form of a certificate order.
	OrderRecord struct {
		Order
		// Key is the PKCS #8 DER private key, encrypted with the KEK.
		Key Sealed `json:"key"`
		// CSR is the DER-encoded certificate signing request.
		CSR []byte `json:"csr"`
		// SPKI is the hex-encoded SHA-256 of the public key. It is part of the additional data of Key.
		SPKI string `json:"spki"`
	}

	// CertificateRecord is the stored form of a certificate.
	CertificateRecord struct {
		Certificate
		// Key is the private key, encrypted like OrderRecord.Key.
		Key Sealed `json:"key"`
	}

	// ClusterRecord is the stored form of the cluster.
	ClusterRecord struct {
		Cluster
		// Secrets is the set of the cluster's private keys, encrypted with the KEK.
		Secrets map[SecretName]Sealed `json:"secrets"`
	}

	// Entry is an item in the key-value store that backs certmagic's storage.
	Entry struct {
		// Key is the storage key.
		Key string `json:"key"`
		// Value is the encrypted value.
		Value []byte `json:"value"`
		// UpdatedAt is when the value was last written.
		UpdatedAt time.Time `json:"updated_at"`
	}

	// Label is a DNS label issued to a host. It remains as a tombstone after the host is deleted, so it is never
	// reissued.
	Label struct {
		// Label is the DNS label in the edge zone.
		Label string `json:"label"`
		// Host is the hostname that the label was issued to.
		Host HostName `json:"host"`
		// Tenant is the tenant that owned the host.
		Tenant TenantID `json:"tenant,omitempty"`
		// DeletedAt is when the label stopped resolving.
		DeletedAt time.Time `json:"deleted_at,omitzero"`
	}
)

// KEK returns the name of the active key-encryption key. A rotation re-encrypts all cluster secrets atomically, so any
// of them identifies it.
func (c ClusterRecord) KEK() string { return c.Secrets[SecretManifestKey].Key }

// HashBytes is the length of a stored secret hash (SHA-256).
const HashBytes = 32
