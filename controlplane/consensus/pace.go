package consensus

import (
	"fmt"
	"os"

	"github.com/edgefleet/edgefleet/controlplane/pacing"
	"github.com/edgefleet/edgefleet/fleet"
)

// syncBytes is the number of snapshot bytes written between syncs. A single sync at the end would saturate the disk
// queue and stall log appends.
const syncBytes = 1 << 20

// snapshotThrottle slows the writing of a local snapshot so that it does not starve client writes of CPU and disk. It
// also aborts a snapshot that has become obsolete.
type snapshotThrottle struct {
	// closing is closed on shutdown, which waits for a running snapshot.
	closing <-chan struct{}
	// urgent reports that the log has reached its growth limit again, which disables throttling.
	urgent func() bool
	// replaced reports that a snapshot from the leader replaced the state.
	replaced func() bool
	pacer    pacing.Pacer
	// unsynced is the number of bytes written since the last sync.
	unsynced int
}

// beforeWrite returns an error if the snapshot must be aborted.
func (p *snapshotThrottle) beforeWrite() error {
	select {
	case <-p.closing:
		return fmt.Errorf("snapshot aborted: %w", errClosed)
	default:
	}
	return p.checkCurrent()
}

// checkCurrent returns an error if the leader's snapshot replaced the state. It is also called before the snapshot is
// finalized. Otherwise Raft would adopt the older snapshot and expect entries that the log no longer has.
func (p *snapshotThrottle) checkCurrent() error {
	if p.replaced() {
		return fmt.Errorf("%w: snapshot aborted: superseded by a snapshot from the leader", fleet.ErrStale)
	}
	return nil
}

// afterWrite accounts for n written bytes, calls sync periodically, and pauses.
func (p *snapshotThrottle) afterWrite(n int, sync func() error) error {
	if p.unsynced += n; p.unsynced >= syncBytes {
		p.unsynced = 0
		if err := sync(); err != nil {
			return fmt.Errorf("sync snapshot: %w", err)
		}
	}
	if p.urgent() {
		p.pacer.Skip()
	} else {
		p.pacer.Pause(p.closing)
	}
	return nil
}

// syncFile syncs a file that is open elsewhere.
func syncFile(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened only to sync
	return f.Sync()
}
