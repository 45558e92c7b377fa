package fleet

import (
	"fmt"
	"time"
)

// EventLedger reconciles a node's count of a tenant's hits with the stored events:
//
//	Detected = Stored + Sampled + Spooled + sum(Dropped) + Missing
type EventLedger struct {
	// Tenant is the tenant whose hits are counted.
	Tenant TenantID `json:"tenant"`
	// Node is the node that detected the hits.
	Node NodeID `json:"node"`
	// Detected is the number of hits that the node counted.
	Detected uint64 `json:"detected"`
	// Stored is the number of hits stored as events.
	Stored uint64 `json:"stored"`
	// Sampled is the number of hits that were counted with an identical stored event.
	Sampled uint64 `json:"sampled"`
	// Spooled is the number of hits in transit, either on the node's disk or at other members.
	Spooled uint64 `json:"spooled"`
	// Dropped is the number of hits dropped for a known reason, by reason.
	Dropped map[string]uint64 `json:"dropped,omitempty"`
	// Missing is the number of hits lost for an unknown reason. The watermark has passed their events, but they are not
	// stored.
	Missing uint64 `json:"missing"`
	// Surplus is the number of hits in the events beyond the node's count.
	Surplus uint64 `json:"surplus,omitempty"`
	// Balanced reports whether there are neither missing nor surplus hits.
	Balanced bool `json:"balanced"`
	// Explanation is a human-readable summary with next steps.
	Explanation string `json:"explanation"`
}

// SpoolTotal is a node's count of a tenant's hits for one boot and UTC day that still has spooled events.
type SpoolTotal struct {
	// Boot is the ID of the worker process that counted the hits.
	Boot string `json:"boot"`
	// Tenant is the tenant whose hits are counted.
	Tenant TenantID `json:"tenant"`
	// Day is the UTC date in the form 2026-11-05.
	Day string `json:"day"`
	// Detected is the total number of hits.
	Detected uint64 `json:"detected"`
}

// MaxSpoolTotals is the maximum length of Report.Spooled.
const MaxSpoolTotals = 256

func (r Report) validateSpooled() error {
	if len(r.Spooled) > MaxSpoolTotals {
		return NewError(ErrTooLarge, "spooled", "%d spool totals; the limit is %d", len(r.Spooled), MaxSpoolTotals)
	}
	for _, t := range r.Spooled {
		if err := ValidateID("boot", t.Boot); err != nil {
			return err
		}
		if err := ValidateID("tenant", t.Tenant); err != nil {
			return err
		}
		if _, err := time.Parse(time.DateOnly, t.Day); err != nil || t.Detected > maxEventCount {
			return Invalid("spooled", "%d hits on %.20q: use a date such as 2026-11-05 and at most %d hits", t.Detected, t.Day, uint64(maxEventCount))
		}
	}
	return nil
}

// dropAdvice maps each drop reason to its cause and the next step.
var dropAdvice = map[string]string{
	"queue": "events arrived faster than the disk could write them: check the attack volume and the disk throughput",
	"full":  "the spool was full because members did not accept events: see 'Events are delayed or missing' in the runbook",
	"time":  "members rejected events that were over a day in the future or past retention: correct the node's clock",
	"disk":  "the disk write failed: free disk space or replace the disk",
}

// Explain sets Balanced and Explanation from the counts.
func (a *EventLedger) Explain() {
	a.Balanced = a.Missing == 0 && a.Surplus == 0
	text := "balanced"
	switch {
	case a.Missing > 0:
		text = fmt.Sprintf("does NOT balance: %d hits are missing for an unknown reason: check for events that members rejected "+
			"and for corrupt events in the node's log", a.Missing)
	case a.Surplus > 0:
		text = fmt.Sprintf("does NOT balance: the events contain %d more hits than the node counted: two machines may share this node identity", a.Surplus)
	}
	if a.Spooled > 0 {
		text += fmt.Sprintf("; %d are in transit: if this persists, see 'Events are delayed or missing' in the runbook", a.Spooled)
	}
	for _, reason := range []string{"queue", "full", "disk", "time"} {
		if n := a.Dropped[reason]; n > 0 {
			text += fmt.Sprintf("; the node dropped %d: %s", n, dropAdvice[reason])
		}
	}
	a.Explanation = text
}
