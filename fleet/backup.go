package fleet

import "time"

// Backup is a scheduled backup file written by the leader.
type Backup struct {
	// Name is the file name at the destination.
	Name string `json:"name"`
	// Time is when the backup was taken.
	Time time.Time `json:"time"`
	// Index is the last Raft log index that the backup includes.
	Index uint64 `json:"index"`
}

// BackupStatus is the status of scheduled backups as reported by the leader.
type BackupStatus struct {
	// Member is the leader that takes the backups.
	Member MemberID `json:"member"`
	// Destination is the backup location without credentials. It is empty if no backups are scheduled.
	Destination string `json:"destination,omitempty"`
	// IntervalSeconds is the time between backups in seconds.
	IntervalSeconds int64 `json:"interval_seconds,omitempty"`
	// Retain is the number of backups to retain.
	Retain int `json:"retain,omitempty"`
	// Last is the most recent backup, if there is one.
	Last *Backup `json:"last,omitempty"`
	// AgeSeconds is the age of the most recent backup in seconds.
	AgeSeconds int64 `json:"age_seconds,omitempty"`
	// Error is the cause of the latest attempt's failure and the next step. It is empty after a success.
	Error string `json:"error,omitempty"`
	// Retained is the list of backups at the destination as of the latest attempt, oldest first.
	Retained []Backup `json:"retained"`
}

// StaleReason returns why backups need an operator's attention, or "" if they do not.
func (s BackupStatus) StaleReason() string {
	age := time.Duration(s.AgeSeconds) * time.Second
	switch interval := time.Duration(s.IntervalSeconds) * time.Second; {
	case s.Destination == "" && s.Error == "":
		return ""
	case s.Last == nil && s.Error != "":
		return "no backup exists: " + s.Error
	case s.Last != nil && age > 2*interval && s.Error != "":
		return "the last backup is " + age.String() + " old, but the interval is " + interval.String() + ": " + s.Error
	case s.Last != nil && age > 2*interval:
		return "the last backup is " + age.String() + " old, but the interval is " + interval.String()
	}
	return ""
}
