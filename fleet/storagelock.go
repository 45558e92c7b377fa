package fleet

import "time"

// MaxLockLease is the maximum time for which a StorageLock is held without renewal.
const MaxLockLease = 10 * time.Minute

// StorageLock is a leased lock in the ACME client's storage. It is freed when the lease expires, so a crashed holder
// cannot block others.
type StorageLock struct {
	// Name is the name of the lock.
	Name string `json:"name"`
	// Holder is the unique ID of the current acquisition.
	Holder string `json:"holder"`
	// Until is when the lease expires, by the clock of the member that granted it.
	Until time.Time `json:"until"`
}
