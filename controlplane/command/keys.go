package command

import (
	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// KEKRotate activates a new key-encryption key (KEK) and replaces the cluster secrets with copies encrypted under
	// it. All other secrets follow through SecretsReencrypt.
	KEKRotate struct {
		// From and To name the current and the new KEK.
		From string `json:"from"`
		To   string `json:"to"`
		// Members lists the members that were checked for the new KEK. The command is rejected unless it covers every
		// member.
		Members []fleet.MemberID                  `json:"members"`
		Secrets map[fleet.SecretName]fleet.Sealed `json:"secrets"`
	}
	// SecretsReencrypt replaces secrets with copies encrypted under the active KEK. A secret that has changed since it
	// was read is skipped.
	SecretsReencrypt struct {
		// KEK names the key that encrypted the secrets.
		KEK          string                 `json:"kek"`
		Certificates []CertificateReencrypt `json:"certificates,omitempty"`
		Orders       []OrderReencrypt       `json:"orders,omitempty"`
		Entries      []EntryReencrypt       `json:"entries,omitempty"`
		Origins      []OriginCertReencrypt  `json:"origins,omitempty"`
		Integrations []IntegrationReencrypt `json:"integrations,omitempty"`
	}
	// CertificateReencrypt holds the re-encrypted private key of a host's certificate.
	CertificateReencrypt struct {
		Host       fleet.HostName `json:"host"`
		Generation uint64         `json:"generation"`
		Key        fleet.Sealed   `json:"key"`
	}
	// OrderReencrypt holds the re-encrypted private key of a pending order.
	OrderReencrypt struct {
		ID  fleet.OrderID `json:"id"`
		Key fleet.Sealed  `json:"key"`
	}
	// EntryReencrypt holds a re-encrypted value of certmagic's storage.
	EntryReencrypt struct {
		Key string `json:"key"`
		// PreviousDigest is the digest of the value being replaced.
		PreviousDigest fleet.Digest `json:"previous_digest"`
		Value          []byte       `json:"value"`
	}
)

// Type implements Body.
func (KEKRotate) Type() Type { return TypeKEKRotate }

// Type implements Body.
func (SecretsReencrypt) Type() Type { return TypeSecretsReencrypt }

// GroupRekey starts the next key epoch of a node group. It carries no key material because group keys are derived.
type GroupRekey struct {
	Group fleet.GroupName `json:"group"`
	// From is the number of the current epoch.
	From  uint64           `json:"from"`
	Cause fleet.EpochCause `json:"cause"`
	// Node is the revoked node that caused the rotation, if any.
	Node fleet.NodeID `json:"node,omitempty"`
	// Certificates also requests new private keys for all certificates of the group.
	Certificates bool `json:"certificates,omitempty"`
}

// Type implements Body.
func (GroupRekey) Type() Type { return TypeGroupRekey }
