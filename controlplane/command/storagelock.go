package command

import "time"

type (
	// LockAcquire acquires a lock in the ACME client's storage or extends the holder's lease. It is rejected if another
	// holder's lease is valid at the time in the header.
	LockAcquire struct {
		Name   string    `json:"name"`
		Holder string    `json:"holder"`
		Until  time.Time `json:"until"`
	}
	// LockRelease releases a lock. It is rejected unless Holder holds the lock.
	LockRelease struct {
		Name   string `json:"name"`
		Holder string `json:"holder"`
	}
)

// Type implements Body.
func (LockAcquire) Type() Type { return TypeLockAcquire }

// Type implements Body.
func (LockRelease) Type() Type { return TypeLockRelease }
