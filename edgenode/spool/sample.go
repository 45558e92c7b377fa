package spool

import (
	"hash/maphash"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// sampleWindow is the period within which identical hits are sampled.
	sampleWindow = time.Hour
	// maxPeriods limits the distinct hits that are tracked. Further hits are not sampled.
	maxPeriods = 8192
	// maxPayloads is the number of distinct payloads per period that are written in full even beyond the sampling
	// limit, because triggers count them.
	maxPayloads = 20
)

// hit contains the fields that identical hits share.
type hit struct {
	tenant                           fleet.TenantID
	host                             fleet.HostName
	kind                             fleet.AttackType
	status                           fleet.BlockStatus
	response                         int
	point, parameter, method, client string
}

func hitOf(ev fleet.Event) hit {
	return hit{ev.Tenant, ev.Host, ev.Type, ev.Status, ev.ResponseStatus, ev.Point, ev.Parameter, ev.Method, ev.ClientIP}
}

// period counts the identical hits that were written in full during one sampleWindow. payloads contains the hashes of
// their payloads.
type period struct {
	since    time.Time
	written  int
	payloads []uint64
}

func (s *sampler) digest(payloads []string) uint64 {
	var h maphash.Hash
	h.SetSeed(s.seed)
	for _, p := range payloads {
		_, _ = h.WriteString(p) // never fails
		_ = h.WriteByte(0)
	}
	return h.Sum64()
}

// sampler decides which hits are written in full. Only the writer uses it.
type sampler struct {
	limit   int
	periods map[hit]period
	// seed is the seed of the payload hashes.
	seed maphash.Seed
}

// shouldSample reports whether enough identical hits were written that ev should only be counted.
func (s *sampler) shouldSample(ev fleet.Event, now time.Time) bool {
	k := hitOf(ev)
	w, known := s.periods[k]
	if !known && len(s.periods) >= maxPeriods {
		return false
	}
	if age := now.Sub(w.since); !known || age < 0 || age >= sampleWindow {
		w = period{since: now}
	}
	payload := s.digest(ev.Payloads)
	newPayload := len(w.payloads) < maxPayloads && !slices.Contains(w.payloads, payload)
	if w.written >= s.limit && !newPayload {
		return true
	}
	if w.written++; newPayload {
		w.payloads = append(w.payloads, payload)
	}
	s.periods[k] = w
	return false
}

// expire deletes the periods that have ended.
func (s *sampler) expire(now time.Time) {
	for k, w := range s.periods {
		if age := now.Sub(w.since); age < 0 || age >= sampleWindow {
			delete(s.periods, k)
		}
	}
}
