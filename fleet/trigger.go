package fleet

import (
	"fmt"
	"slices"
	"time"
)

// TriggerCount is what a trigger counts of the events of one client address.
type TriggerCount string

// What is counted.
const (
	// CountPayloads: different payloads.
	CountPayloads TriggerCount = "payloads"
	// CountTypes: different attack types.
	CountTypes TriggerCount = "attack_types"
	// CountHits: all hits.
	CountHits TriggerCount = "hits"
)

// TriggerCounts lists them.
var TriggerCounts = []TriggerCount{CountPayloads, CountTypes, CountHits}

// Trigger reacts to what one client address did: when Threshold is reached within Window.
type Trigger struct {
	ID     TriggerID   `json:"id"`
	Tenant TenantID    `json:"tenant"`
	Spec   TriggerSpec `json:"spec"`
	Meta
}

// TriggerSpec is what people write.
type TriggerSpec struct {
	// Count is what is counted, of events of these types and hosts; none are all.
	Count       TriggerCount `json:"count" yaml:"count"`
	AttackTypes []AttackType `json:"attack_types,omitempty" yaml:"attack_types,omitempty"`
	Hosts       []HostName   `json:"hosts,omitempty" yaml:"hosts,omitempty"`
	// Threshold is the count from which on it reacts, within WindowSeconds.
	Threshold     int `json:"threshold" yaml:"threshold"`
	WindowSeconds int `json:"window_seconds" yaml:"window_seconds"`
	// List is where the address is put for TTLSeconds; empty only notifies.
	List       IPList `json:"list,omitempty" yaml:"list,omitempty"`
	TTLSeconds int    `json:"ttl_seconds,omitempty" yaml:"ttl_seconds,omitempty"`
	// MaxEntries bounds the addresses that are on lists by this trigger at one time; 0 is 1,000.
	MaxEntries int `json:"max_entries,omitempty" yaml:"max_entries,omitempty"`
	// Notify tells the tenant's integrations.
	Notify  bool   `json:"notify,omitempty" yaml:"notify,omitempty"`
	Comment string `json:"comment,omitempty" yaml:"comment,omitempty"`
}

// Limits of triggers.
const (
	// MaxTriggers bounds the triggers of one tenant.
	MaxTriggers = 20
	// MaxTriggerThreshold bounds what is counted.
	MaxTriggerThreshold = 1_000
	// MaxTriggerWindow bounds how far back a trigger looks.
	MaxTriggerWindow = 24 * time.Hour
	// MaxTriggerTTL bounds how long a reaction lasts.
	MaxTriggerTTL = 30 * 24 * time.Hour
	// DefaultTriggerEntries is MaxEntries of a trigger that says nothing.
	DefaultTriggerEntries = 1_000
)

// Window is how far back the trigger looks.
func (s TriggerSpec) Window() time.Duration { return time.Duration(s.WindowSeconds) * time.Second }

// TTL is how long a reaction lasts.
func (s TriggerSpec) TTL() time.Duration { return time.Duration(s.TTLSeconds) * time.Second }

// Entries is how many addresses the trigger may have on lists.
func (s TriggerSpec) Entries() int {
	if s.MaxEntries == 0 {
		return DefaultTriggerEntries
	}
	return s.MaxEntries
}

// Notice is what integrations are told when t reacted to an address, of which last is the last event: that event as one of
// type trigger, with an id of its own and the trigger as its rule.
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
			return Invalid(field, "%d seconds: give 60 to %d", n, int(maximum/time.Second))
		}
		return nil
	}
	if !slices.Contains(TriggerCounts, s.Count) {
		return Invalid("count", "%q is nothing that triggers count: use one of %v", string(s.Count), TriggerCounts)
	}
	if s.Threshold < 1 || s.Threshold > MaxTriggerThreshold {
		return Invalid("threshold", "a threshold of %d: give 1 to %d", s.Threshold, MaxTriggerThreshold)
	}
	if err := within("window_seconds", s.WindowSeconds, MaxTriggerWindow); err != nil {
		return err
	}
	if err := validateTypes(s.AttackTypes); err != nil {
		return err
	}
	if len(s.Hosts) > 100 {
		return NewError(ErrTooLarge, "hosts", "%d hosts; the limit is 100: none means all of the tenant's", len(s.Hosts))
	}
	for _, h := range s.Hosts {
		if _, err := ParseHost(string(h)); err != nil {
			return err
		}
	}
	switch s.List {
	case "":
		if !s.Notify || s.TTLSeconds != 0 || s.MaxEntries != 0 {
			return Invalid("list", "what should the trigger do? give a list (gray or deny) with a ttl, or notify alone")
		}
	case ListGray, ListDeny:
		if err := within("ttl_seconds", s.TTLSeconds, MaxTriggerTTL); err != nil {
			return err
		}
	case ListAllow:
		return Invalid("list", "a trigger puts addresses on the graylist or the denylist, never on the allowlist")
	default:
		return s.List.Validate()
	}
	if s.MaxEntries < 0 || s.MaxEntries > MaxListEntries/2 {
		return Invalid("max_entries", "%d entries: give 1 to %d, or none for %d", s.MaxEntries, MaxListEntries/2, DefaultTriggerEntries)
	}
	if len(s.Comment) > MaxCommentLength {
		return NewError(ErrTooLarge, "comment", "the comment has %d bytes; the limit is %d", len(s.Comment), MaxCommentLength)
	}
	return nil
}
