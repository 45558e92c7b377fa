package state

import "github.com/edgefleet/edgefleet/fleet"

// CAs holds the status of every CA that has been contacted.
const CAs Table = "authorities"

// CA returns the status of the CA with the given directory URL. An unknown CA has the zero status.
func (v *View) CA(directory string) fleet.CAState {
	a, _ := get[fleet.CAState](v, CAs, indexID, directory)
	a.Directory = directory
	return a
}

// CAs lists the CAs that have been contacted.
func (v *View) CAs() []fleet.CAState { return list[fleet.CAState](v, CAs, indexID) }

// PutCA stores the status of a CA.
func (t *Tx) PutCA(a fleet.CAState) { put(t, CAs, a) }
