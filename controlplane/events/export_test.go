package events

import "context"

// CheckLedger checks the ledger and returns the number of unaccounted hits.
func (s *Store) CheckLedger(ctx context.Context) uint64 {
	s.checkLedger(ctx)
	return s.unaccounted.Load()
}
