package state

import "github.com/edgefleet/edgefleet/fleet"

// StorageLocks holds the locks of the ACME client's storage, including expired locks that were never released.
const StorageLocks Table = "storage_locks"

// StorageLock returns a lock. A lock whose lease has expired is free.
func (v *View) StorageLock(name string) (fleet.StorageLock, bool) {
	return get[fleet.StorageLock](v, StorageLocks, indexID, name)
}

// StorageLocks lists the locks.
func (v *View) StorageLocks() []fleet.StorageLock {
	return list[fleet.StorageLock](v, StorageLocks, indexID)
}

// PutStorageLock stores a lock.
func (t *Tx) PutStorageLock(l fleet.StorageLock) { put(t, StorageLocks, l) }

// DeleteStorageLock removes a lock.
func (t *Tx) DeleteStorageLock(name string) { del(t, StorageLocks, indexID, name) }
