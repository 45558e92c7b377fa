package fleet

import "time"

// Backup is one file that the leader wrote to the place of the scheduled backups.
type Backup struct {
	Name string `json:"name"`
	// Time is when it was taken, Index what it includes of the log.
	Time  time.Time `json:"time"`
	Index uint64    `json:"index"`
}

// BackupStatus is how scheduled backups stand, as the member knows that makes them.
type BackupStatus struct {
	// Member leads, and makes the backups.
	Member MemberID `json:"member"`
	// Destination is the place, without keys; empty: none are scheduled.
	Destination string `json:"to,omitempty"`
	// IntervalSeconds is the time between two, Keep how many are kept.
	IntervalSeconds int64 `json:"interval_seconds,omitempty"`
	Retain          int   `json:"keep,omitempty"`
	// Last is the newest that was made; nil if none is known.
	Last *Backup `json:"last,omitempty"`
	// AgeSeconds is how old Last is.
	AgeSeconds int64 `json:"age_seconds,omitempty"`
	// Error is why the latest attempt failed, and what to do; empty if it did not.
	Error string `json:"error,omitempty"`
	// Retained are the backups at the place, the oldest first, as of the latest attempt.
	Retained []Backup `json:"kept"`
}

// StaleReason says why backups need somebody's attention; empty if they do not.
func (s BackupStatus) StaleReason() string {
	age := time.Duration(s.AgeSeconds) * time.Second
	switch interval := time.Duration(s.IntervalSeconds) * time.Second; {
	case s.Destination == "" && s.Error == "":
		return ""
	case s.Last == nil && s.Error != "":
		return "no backup is known: " + s.Error
	case s.Last != nil && age > 2*interval && s.Error != "":
		return "the last backup is " + age.String() + " old, one is due every " + interval.String() + ": " + s.Error
	case s.Last != nil && age > 2*interval:
		return "the last backup is " + age.String() + " old, one is due every " + interval.String()
	}
	return ""
}
