package fleet

import (
	"fmt"
	"time"
)

// EventLedger is the ledger of a tenant's hits on one node: Detected = Stored + Sampled + Spooled + the sum of Dropped +
// Missing, and it balances when Missing is 0. The node's own count is one side of it, what the events tell the other.
type EventLedger struct {
	Tenant TenantID `json:"tenant"`
	Node   NodeID   `json:"node"`
	// Detected is the node's count.
	Detected uint64 `json:"detected"`
	// Stored is how many are stored as events, Sampled how many were counted with an identical one.
	Stored  uint64 `json:"stored"`
	Sampled uint64 `json:"sampled"`
	// Spooled is what is on its way: on the node's disk, or at other members.
	Spooled uint64 `json:"spooled"`
	// Dropped is what was lost for a known reason.
	Dropped map[string]uint64 `json:"dropped,omitempty"`
	// Missing is what is lost without a reason: the numbers of its events were passed and nobody has them.
	Missing uint64 `json:"missing"`
	// Surplus is how many more hits the events tell of than the node counted.
	Surplus uint64 `json:"surplus,omitempty"`
	// Balanced says that nothing is unaccounted for, Explanation what there is to know and to do.
	Balanced    bool   `json:"balances"`
	Explanation string `json:"explanation"`
}

// SpoolTotal is a node's count of a tenant's hits of a UTC day in one boot, of which events are on their way.
type SpoolTotal struct {
	Boot   string   `json:"boot"`
	Tenant TenantID `json:"tenant"`
	// Day is in the form 2026-11-05.
	Day      string `json:"day"`
	Detected uint64 `json:"detected"`
}

// MaxSpoolTotals bounds Report.Spooled.
const MaxSpoolTotals = 256

func (r Report) validateSpooled() error {
	if len(r.Spooled) > MaxSpoolTotals {
		return NewError(ErrTooLarge, "spooled", "%d counts of spooled events; the limit is %d", len(r.Spooled), MaxSpoolTotals)
	}
	for _, t := range r.Spooled {
		if err := ValidateID("boot", t.Boot); err != nil {
			return err
		}
		if err := ValidateID("tenant", t.Tenant); err != nil {
			return err
		}
		if _, err := time.Parse(time.DateOnly, t.Day); err != nil || t.Detected > maxEventCount {
			return Invalid("spooled", "%d hits on %.20q: give a day such as 2026-11-05, and at most %d", t.Detected, t.Day, uint64(maxEventCount))
		}
	}
	return nil
}

// explanations of why a node dropped hits, with what to do.
var dropAdvice = map[string]string{
	"queue": "they came faster than its disk takes them: look at the attack, and at the disk's speed",
	"full":  "its spool was full, because the members took no events for long: see 'Events are late' in the runbook",
	"time":  "members refused them, because its clock was more than a day ahead or behind what is kept: set it",
	"disk":  "its disk refused the write: free space on it, or replace it",
}

// Explain sets Balances and Explanation.
func (a *EventLedger) Explain() {
	a.Balanced = a.Missing == 0 && a.Surplus == 0
	text := "balances"
	switch {
	case a.Missing > 0:
		text = fmt.Sprintf("does NOT balance: %d hits are missing without a reason: look for events that members rejected, and for damaged ones in the node's log", a.Missing)
	case a.Surplus > 0:
		text = fmt.Sprintf("does NOT balance: events tell of %d hits more than the node counted: two machines may run as this node", a.Surplus)
	}
	if a.Spooled > 0 {
		text += fmt.Sprintf("; %d are on their way: if that does not change, see 'Events are late' in the runbook", a.Spooled)
	}
	for _, reason := range []string{"queue", "full", "disk", "time"} {
		if n := a.Dropped[reason]; n > 0 {
			text += fmt.Sprintf("; %d of the node were lost: %s", n, dropAdvice[reason])
		}
	}
	a.Explanation = text
}
