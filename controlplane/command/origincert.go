package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// OriginCertPut creates or replaces the client certificate that nodes present to an origin of a host. The
	// generation must be the next in sequence.
	OriginCertPut struct {
		Certificate fleet.OriginCertRecord `json:"certificate"`
	}
	// OriginCertDelete deletes the client certificate for an origin.
	OriginCertDelete struct {
		Host   fleet.HostName `json:"host"`
		Tenant fleet.TenantID `json:"tenant"`
		Origin string         `json:"origin"`
	}
	// OriginCertReencrypt holds the re-encrypted private key of an origin client certificate.
	OriginCertReencrypt struct {
		Host       fleet.HostName `json:"host"`
		Origin     string         `json:"origin"`
		Generation uint64         `json:"generation"`
		Key        fleet.Sealed   `json:"key"`
	}
)

// Type implements Body.
func (OriginCertPut) Type() Type { return TypeOriginCertPut }

// Type implements Body.
func (OriginCertDelete) Type() Type { return TypeOriginCertDelete }
