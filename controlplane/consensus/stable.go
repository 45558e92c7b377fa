package consensus

import (
	"sync"

	"github.com/hashicorp/raft"
)

// stableStore stores Raft's term and vote and discards writes after close. Raft handles heartbeats on transport
// goroutines that its shutdown does not wait for, and panics if a late heartbeat cannot store a new term. Discarding is
// safe because all connections are already closed, so the response is never delivered.
type stableStore struct {
	raft.StableStore

	mu     sync.Mutex
	closed bool
	writes sync.WaitGroup
}

// Set implements raft.StableStore.
func (s *stableStore) Set(key, val []byte) error {
	if !s.beginWrite() {
		return nil
	}
	defer s.writes.Done()
	return s.StableStore.Set(key, val)
}

// SetUint64 implements raft.StableStore.
func (s *stableStore) SetUint64(key []byte, val uint64) error {
	if !s.beginWrite() {
		return nil
	}
	defer s.writes.Done()
	return s.StableStore.SetUint64(key, val)
}

// beginWrite registers a write and reports whether the store is still open. No lock is held during the write, which may
// be slow.
func (s *stableStore) beginWrite() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.writes.Add(1)
	}
	return !s.closed
}

// close waits for pending writes. The wrapped store may be closed afterwards.
func (s *stableStore) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.writes.Wait()
}
