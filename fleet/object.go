package fleet

import (
	"bytes"
	"encoding/json"
	"io"
	"time"
)

// Meta is the metadata common to all stored objects.
type Meta struct {
	// Revision is the Raft index of the last change to the object's spec or desired state.
	Revision uint64 `json:"revision"`
	// CreatedAt is when the object was created.
	CreatedAt time.Time `json:"created_at"`
	// UpdatedAt is when the object was last updated.
	UpdatedAt time.Time `json:"updated_at"`
}

// AtRevision returns the revision of the object that embeds m.
func (m Meta) AtRevision() uint64 { return m.Revision }

// Limits on tenant configuration. Each is checked when the configuration is stored and again when a node loads it.
const (
	// MaxHostsPerTenant is the maximum number of hosts per tenant. Their certificates must fit in MaxBundleBytes.
	MaxHostsPerTenant = 5_000
	// MaxRegionsPerHost is the maximum number of regions per host.
	MaxRegionsPerHost = 64
	// MaxOriginsPerHost is the maximum number of origins per host.
	MaxOriginsPerHost = 16
	// MaxRulesPerTenant is the maximum number of rules per tenant.
	MaxRulesPerTenant = 2_000
	// MaxConditionsPerRule is the maximum number of conditions per rule.
	MaxConditionsPerRule = 16
	// MaxPatternLength is the maximum length of a regular expression or condition value in bytes.
	MaxPatternLength = 2_048
	// MaxRuleBytes is the maximum size of a rule's JSON encoding.
	MaxRuleBytes = 16 << 10
	// MaxBundleBytes is the maximum size of a tenant's bundle of one kind.
	MaxBundleBytes = 32 << 20
	// MaxCommentLength is the maximum length of a comment or reason in bytes.
	MaxCommentLength = 1_024
)

// The stored forms of objects. A record adds hashes or encrypted secrets to the object that it embeds. Only the
// embedded object may be returned by the API, audited or logged.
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

// KEK returns the name of the active key-encryption key. A rotation re-encrypts all cluster secrets atomically, so
// every secret names the same key.
func (c ClusterRecord) KEK() string { return c.Secrets[SecretManifestKey].Key }

// HashBytes is the length of a stored secret hash (SHA-256).
const HashBytes = 32

// Idempotency key limits.
const (
	// IdempotencyKeyTTL is how long a key is retained.
	IdempotencyKeyTTL = 24 * time.Hour
	// MaxIdempotencyKeyLength is the maximum length of a key in bytes.
	MaxIdempotencyKeyLength = 128
	// MaxKeysPerCaller and MaxKeyBytesPerCaller limit the records retained per caller. The oldest are evicted first.
	MaxKeysPerCaller     = 65_536
	MaxKeyBytesPerCaller = 32 << 20
)

// IdempotencyRecord stores the result of a mutation under its idempotency key, so that a retry returns the same
// response without repeating the mutation.
type IdempotencyRecord struct {
	// Caller is the caller that the key is scoped to.
	Caller string `json:"caller"`
	// Key is the idempotency key.
	Key string `json:"key"`
	// RequestDigest is the hex-encoded SHA-256 of the request.
	RequestDigest string `json:"request_digest"`
	// Response is the returned object without any secrets. It is empty if there was no response body.
	Response json.RawMessage `json:"response,omitempty"`
	// ResponseDigest is the hex-encoded SHA-256 of the response.
	ResponseDigest string `json:"response_digest"`
	// Expires is when the record is deleted.
	Expires time.Time `json:"expires"`
	// Index is the Raft index of the mutation.
	Index uint64 `json:"index"`
	// Seq is the sequence number of the record among the caller's records.
	Seq uint64 `json:"seq"`
	// Bytes is the cumulative size of the caller's responses up to this record.
	Bytes uint64 `json:"bytes"`
}

// DecodeStrict decodes exactly one JSON value into v. It returns ErrInvalid for unknown fields and trailing data.
func DecodeStrict(b []byte, v any) error {
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return Invalid("json", "decode json: %v", err)
	}
	if _, err := dec.Token(); err != io.EOF {
		return Invalid("json", "decode json: unexpected bytes after the value at offset %d", dec.InputOffset())
	}
	return nil
}
