package fleet

import (
	"slices"
	"time"
)

// DrillKind is the failure scenario that a drill rehearses.
type DrillKind string

// Drill kinds.
const (
	// DrillLeaderLoss kills the leader's process.
	DrillLeaderLoss DrillKind = "leader-loss"
	// DrillRegionLoss kills the processes of all members in a region at once.
	DrillRegionLoss DrillKind = "region-loss"
	// DrillRestore restores the newest backup into a scratch state and discards it.
	DrillRestore DrillKind = "restore"
)

// DrillKinds lists every kind.
var DrillKinds = []DrillKind{DrillLeaderLoss, DrillRegionLoss, DrillRestore}

// DrillState is the state of a drill.
type DrillState string

// Drill states.
const (
	// DrillRunning means that the drill has started. An interrupted drill stays in this state.
	DrillRunning DrillState = "running"
	// DrillPassed means that no acknowledged write was lost.
	DrillPassed DrillState = "passed"
	// DrillFailed means that an acknowledged write was lost or the fleet did not recover in time.
	DrillFailed DrillState = "failed"
)

// Drill is a disaster recovery exercise and its measurements.
type Drill struct {
	// ID is the identifier of the drill.
	ID string `json:"id"`
	// Kind is leader-loss, region-loss or restore.
	Kind DrillKind `json:"kind"`
	// State is running, passed or failed.
	State DrillState `json:"state"`
	// Target is the comma-separated list of stopped members, or the name of the restored backup.
	Target string `json:"target,omitempty"`
	// RTO is the recovery time in milliseconds: how long writes were unavailable, or how long the restore took.
	RTO int64 `json:"rto_ms"`
	// RPO is the measured recovery point in milliseconds. It is 0 if no acknowledged write was lost.
	RPO int64 `json:"rpo_ms"`
	// Acknowledged is the number of writes that were acknowledged during the drill.
	Acknowledged int `json:"acknowledged"`
	// Lost is the number of acknowledged writes that were missing afterward.
	Lost int `json:"lost"`
	// Detail is a human-readable description of the result.
	Detail string `json:"detail,omitempty"`
	// Marker is the sequence number of the drill's last test write.
	Marker uint64 `json:"marker,omitempty"`
	// EndedAt is when the drill ended.
	EndedAt time.Time `json:"ended_at,omitzero"`
	Meta
}

// maxDrillText is the maximum length of Target and Detail in bytes.
const maxDrillText = 1 << 10

// Validate checks the invariants of d.
func (d Drill) Validate() error {
	if err := ValidateID("drill", d.ID); err != nil {
		return err
	}
	if !slices.Contains(DrillKinds, d.Kind) {
		return Invalid("kind", "invalid drill kind %q: use leader-loss, region-loss or restore", string(d.Kind))
	}
	if !slices.Contains([]DrillState{DrillRunning, DrillPassed, DrillFailed}, d.State) {
		return Invalid("state", "invalid drill state %q: use running, passed or failed", string(d.State))
	}
	if len(d.Target) > maxDrillText || len(d.Detail) > maxDrillText {
		return NewError(ErrTooLarge, "detail", "the target and detail of a drill are limited to %d bytes each", maxDrillText)
	}
	if d.RTO < 0 || d.RPO < 0 || d.Acknowledged < 0 || d.Lost < 0 {
		return Invalid("rto_ms", "drill measurements must not be negative")
	}
	return nil
}
