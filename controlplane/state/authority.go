package state

import "github.com/edgefleet/edgefleet/fleet"

// Authorities has the certificate authorities that were asked for anything.
const Authorities Table = "authorities"

// Authority returns what is known of the authority with a directory.
func (v *View) Authority(directory string) fleet.CAState {
	a, _ := get[fleet.CAState](v, Authorities, indexID, directory)
	a.Directory = directory
	return a
}

// Authorities lists the authorities that were asked for anything.
func (v *View) Authorities() []fleet.CAState { return list[fleet.CAState](v, Authorities, indexID) }

// PutAuthority stores what is known of an authority.
func (t *Tx) PutAuthority(a fleet.CAState) { put(t, Authorities, a) }
