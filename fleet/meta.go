package fleet

import "time"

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
