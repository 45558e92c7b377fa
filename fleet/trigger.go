package fleet

import (
	"fmt"
	"slices"
	"time"
)

// TriggerCount is the quantity that a trigger counts per client address.
type TriggerCount string

// Trigger counters.
const (
	// CountPayloads counts distinct payloads.
	CountPayloads TriggerCount = "payloads"
	// CountTypes counts distinct attack types.
	CountTypes TriggerCount = "attack_types"
	// CountHits counts all hits.
	CountHits TriggerCount = "hits"
)

// TriggerCounts lists the counters.
var TriggerCounts = []TriggerCount{CountPayloads, CountTypes, CountHits}

// Trigger fires when the events of a client address reach a threshold within a time window.
type Trigger struct {
	// ID is the identifier of the trigger.
	ID TriggerID `json:"id"`
	// Tenant is the tenant that owns the trigger.
	Tenant TenantID `json:"tenant"`
	// Spec is the definition of the trigger.
	Spec TriggerSpec `json:"spec"`
	Meta
}

// TriggerSpec is the definition of a trigger.
type TriggerSpec struct {
	// Count is the quantity to count: payloads (distinct), attack_types (distinct) or hits.
	Count TriggerCount `json:"count" yaml:"count"`
	// AttackTypes is the list of attack types to count. Empty means all types.
	AttackTypes []AttackType `json:"attack_types,omitempty" yaml:"attack_types,omitempty"`
	// Hosts is the list of hosts whose events are counted. Empty means all hosts.
	Hosts []HostName `json:"hosts,omitempty" yaml:"hosts,omitempty"`
	// Threshold is the count at which the trigger fires, from 1 to 1,000.
	Threshold int `json:"threshold" yaml:"threshold"`
	// WindowSeconds is the length of the counting window in seconds, from 60 to 86,400.
	WindowSeconds int `json:"window_seconds" yaml:"window_seconds"`
	// List is the IP list to add the address to: gray or deny. Empty only sends a notification.
	List IPList `json:"list,omitempty" yaml:"list,omitempty"`
	// TTLSeconds is the lifetime of the list entry in seconds, from 60 to 2,592,000 (30 days).
	TTLSeconds int `json:"ttl_seconds,omitempty" yaml:"ttl_seconds,omitempty"`
	// MaxEntries is the maximum number of list entries that the trigger maintains at once. The default is 1,000.
	MaxEntries int `json:"max_entries,omitempty" yaml:"max_entries,omitempty"`
	// Notify reports whether the tenant's integrations are notified.
	Notify bool `json:"notify,omitempty" yaml:"notify,omitempty"`
	// Comment is a free-text description.
	Comment string `json:"comment,omitempty" yaml:"comment,omitempty"`
}

// Trigger limits.
const (
	// MaxTriggers is the maximum number of triggers per tenant.
	MaxTriggers = 20
	// MaxTriggerThreshold is the maximum threshold.
	MaxTriggerThreshold = 1_000
	// MaxTriggerWindow is the maximum counting window.
	MaxTriggerWindow = 24 * time.Hour
	// MaxTriggerTTL is the maximum lifetime of a list entry added by a trigger.
	MaxTriggerTTL = 30 * 24 * time.Hour
	// DefaultTriggerEntries is the default for TriggerSpec.MaxEntries.
	DefaultTriggerEntries = 1_000
)

// Window returns WindowSeconds as a duration.
func (s TriggerSpec) Window() time.Duration { return time.Duration(s.WindowSeconds) * time.Second }

// TTL returns TTLSeconds as a duration.
func (s TriggerSpec) TTL() time.Duration { return time.Duration(s.TTLSeconds) * time.Second }

// Entries returns MaxEntries with the default applied.
func (s TriggerSpec) Entries() int {
	if s.MaxEntries == 0 {
		return DefaultTriggerEntries
	}
	return s.MaxEntries
}

// Notice returns the event that notifies integrations that t fired for s. It is a copy of last, the client's latest
// event, with a new ID, the type trigger, and t as the matched rule.
func (t Trigger) Notice(s Suspect, last Event, now time.Time) Event {
	message := fmt.Sprintf("%d %s within %s", s.Count, t.Spec.Count, t.Spec.Window())
	if t.Spec.List != "" {
		message += fmt.Sprintf(": on the %slist for %s", t.Spec.List, t.Spec.TTL())
	}
	last.ID, last.Time = EventID(fmt.Sprintf("%s:%s:%d", t.ID, s.Address, now.UnixNano())), now
	last.Tenant, last.Type, last.ClientIP = t.Tenant, AttackTrigger, s.Address
	last.SampledCount, last.Dropped, last.DetectedTotal = 0, nil, 0
	last.Rules = []MatchedRule{{ID: string(t.ID), Message: message, Severity: "warning"}}
	return last
}

// Validate checks the invariants of t.
func (t Trigger) Validate() error {
	if err := ValidateID("trigger", t.ID); err != nil {
		return err
	}
	if err := ValidateID("tenant", t.Tenant); err != nil {
		return err
	}
	return t.Spec.Validate()
}

// Validate checks the invariants of s.
func (s TriggerSpec) Validate() error {
	within := func(field string, n int, maximum time.Duration) error {
		if n < 60 || n > int(maximum/time.Second) {
			return Invalid(field, "%d seconds is out of range: use 60 to %d", n, int(maximum/time.Second))
		}
		return nil
	}
	if !slices.Contains(TriggerCounts, s.Count) {
		return Invalid("count", "invalid trigger count %q: use one of %v", string(s.Count), TriggerCounts)
	}
	if s.Threshold < 1 || s.Threshold > MaxTriggerThreshold {
		return Invalid("threshold", "threshold %d is out of range: use 1 to %d", s.Threshold, MaxTriggerThreshold)
	}
	if err := within("window_seconds", s.WindowSeconds, MaxTriggerWindow); err != nil {
		return err
	}
	if err := validateTypes(s.AttackTypes); err != nil {
		return err
	}
	if len(s.Hosts) > 100 {
		return NewError(ErrTooLarge, "hosts", "%d hosts; the limit is 100: omit the list to match all hosts", len(s.Hosts))
	}
	for _, h := range s.Hosts {
		if _, err := ParseHost(string(h)); err != nil {
			return err
		}
	}
	switch s.List {
	case "":
		if !s.Notify || s.TTLSeconds != 0 || s.MaxEntries != 0 {
			return Invalid("list", "the trigger needs an action: specify a list (gray or deny) with a ttl, or only notify")
		}
	case ListGray, ListDeny:
		if err := within("ttl_seconds", s.TTLSeconds, MaxTriggerTTL); err != nil {
			return err
		}
	case ListAllow:
		return Invalid("list", "a trigger can add addresses to the graylist or denylist, but not the allowlist")
	default:
		return s.List.Validate()
	}
	if s.MaxEntries < 0 || s.MaxEntries > MaxListEntries/2 {
		return Invalid("max_entries", "%d entries is out of range: use 1 to %d, or omit it for %d", s.MaxEntries,
			MaxListEntries/2, DefaultTriggerEntries)
	}
	if len(s.Comment) > MaxCommentLength {
		return NewError(ErrTooLarge, "comment", "the comment has %d bytes; the limit is %d", len(s.Comment), MaxCommentLength)
	}
	return nil
}

// Suspect is a client address with its count for a trigger.
type Suspect struct {
	// Address is the IP address of the client.
	Address string `json:"address"`
	// Count is the value of the trigger's counter for the address.
	Count int `json:"count"`
}
