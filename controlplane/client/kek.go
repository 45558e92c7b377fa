package client

import "github.com/edgefleet/edgefleet/fleet"

type (
	// KEKStatus is the progress of a key-encryption key rotation.
	KEKStatus struct {
		ActiveKey string   `json:"active_key" doc:"Name of the key that encrypts new secrets."`
		Waiting   int      `json:"waiting" doc:"Number of secrets that still need to be re-encrypted with the active key."`
		Needed    []string `json:"needed" doc:"Names of the keys that encrypt those secrets. Keep them until re-encryption completes."`
		// Members is the key status of each member.
		Members []KEKMember `json:"members"`
	}
	// KEKMember lists the key-encryption keys that a member has loaded.
	KEKMember struct {
		// Member is the member ID.
		Member      fleet.MemberID `json:"member"`
		Keys        []string       `json:"keys,omitempty" doc:"Names of the loaded keys, newest last."`
		Unreachable bool           `json:"unreachable,omitempty" doc:"Whether the member did not respond."`
		Detail      string         `json:"detail,omitempty" doc:"Problem with the member, such as being unreachable or missing a key."`
	}
)
