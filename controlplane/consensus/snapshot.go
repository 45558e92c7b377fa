package consensus

import "github.com/hashicorp/raft"

// throttledSnapshot is a locally taken snapshot. Snapshots received from the leader are not throttled.
type throttledSnapshot struct {
	raft.FSMSnapshot
	throttle *snapshotThrottle
}

// Persist implements raft.FSMSnapshot.
func (s throttledSnapshot) Persist(sink raft.SnapshotSink) error {
	return s.FSMSnapshot.Persist(throttledSink{sink, s.throttle})
}

// throttledSink applies a snapshotThrottle to each write.
type throttledSink struct {
	raft.SnapshotSink
	throttle *snapshotThrottle
}

// Write implements io.Writer.
func (s throttledSink) Write(b []byte) (int, error) {
	if err := s.throttle.beforeWrite(); err != nil {
		return 0, err
	}
	n, err := s.SnapshotSink.Write(b)
	if err == nil {
		err = s.throttle.afterWrite(n, s.sync)
	}
	return n, err
}

// Close implements raft.SnapshotSink.
func (s throttledSink) Close() error {
	if err := s.throttle.checkCurrent(); err != nil {
		return err
	}
	return s.SnapshotSink.Close()
}

// sync flushes the data written so far if the sink supports it.
func (s throttledSink) sync() error {
	if f, ok := s.SnapshotSink.(interface{ sync() error }); ok {
		return f.sync()
	}
	return nil
}
