package fleet

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// BlockStatus is the action taken on a malicious request.
type BlockStatus string

// Block statuses.
const (
	Blocked   BlockStatus = "blocked"
	Monitored BlockStatus = "monitored"
)

// MatchedRule is a rule that a request matched.
type MatchedRule struct {
	// ID is the ID of the managed or tenant rule.
	ID string `json:"id"`
	// Message is the rule's fixed description. It never contains request values.
	Message string `json:"message"`
	// Severity is the rule's severity, such as warning or critical.
	Severity string `json:"severity"`
}

// Event is a hit: one attack type detected in one request. The node masks it before writing it anywhere.
type Event struct {
	// ID is the identifier of the event, in the form node:boot:seq.
	ID EventID `json:"event_id"`
	// NodeID is the node that handled the request.
	NodeID NodeID `json:"node_id"`
	// Boot is the ID of the worker process that recorded the event.
	Boot string `json:"boot"`
	// Seq is the sequence number within the boot. Numbers start at 1 and have no gaps.
	Seq uint64 `json:"seq"`
	// Time is when the request was received.
	Time time.Time `json:"time"`

	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Host is the protected hostname.
	Host HostName `json:"host"`
	// Region is the region of the node.
	Region RegionName `json:"region"`
	// Software is the software version of the node.
	Software string `json:"node_version"`
	// Ruleset is the version of the rule set that inspected the request.
	Ruleset Version `json:"ruleset"`
	// MaskedPoints is the list of points whose values were masked.
	MaskedPoints []string `json:"masked_points,omitempty"`
	// RequestID is the ID that the edge assigned to the request.
	RequestID string `json:"request_id"`
	// TraceID is the OpenTelemetry trace ID of the request.
	TraceID string `json:"trace_id,omitempty"`

	// Type is the attack type, such as sqli.
	Type AttackType `json:"type"`
	// Rules is the list of matched rules.
	Rules []MatchedRule `json:"rules"`
	// Score is the total anomaly score of the request.
	Score int `json:"anomaly_score"`
	// Mode is the filtering mode that applied to the request.
	Mode Mode `json:"mode"`
	// Status is blocked or monitored.
	Status BlockStatus `json:"block_status"`
	// Point is the location of the payload in the request.
	Point string `json:"point,omitempty"`
	// Parameter is the name of the parameter that contained the payload.
	Parameter string `json:"parameter,omitempty"`
	// Payloads is a list of short, masked excerpts of the innermost values that matched.
	Payloads []string `json:"payloads,omitempty"`

	// Method is the HTTP method of the request.
	Method string `json:"method"`
	// Path is the masked request path without the query.
	Path string `json:"path"`
	// Protocol is the HTTP version of the request.
	Protocol string `json:"protocol"`
	// ClientIP is the IP address of the client.
	ClientIP string `json:"client_ip"`
	// ClientPort is the source port of the client.
	ClientPort uint16 `json:"client_port"`
	// ResponseStatus is the HTTP status of the response.
	ResponseStatus int `json:"response_status"`
	// Country is the client's ISO 3166 two-letter country code, if the node's databases have it.
	Country string `json:"country,omitempty"`

	// SampledCount is the number of additional identical hits that were counted but not stored. Only the first few
	// identical hits per hour are stored as events.
	SampledCount uint64 `json:"sampled_count,omitempty"`
	// Dropped is the number of the tenant's hits that the node dropped before this event, by reason.
	Dropped map[string]uint64 `json:"dropped,omitempty"`
	// DetectedTotal is the node's running total of the tenant's hits for this boot and UTC day, including the hits that
	// this event accounts for. A total above the sum of the stored events indicates missing events.
	DetectedTotal uint64 `json:"detected_total,omitempty"`
}

// Hits returns the number of hits that e represents, including sampled hits.
func (e Event) Hits() uint64 { return 1 + e.SampledCount }

// AccountedHits returns the number of hits that e accounts for, including sampled and dropped hits.
func (e Event) AccountedHits() uint64 {
	n := e.Hits()
	for _, d := range e.Dropped {
		n += d
	}
	return n
}

// MaxPayloadBytes is the maximum total size of an event's payload excerpts.
const MaxPayloadBytes = 4 << 10

// MaxEventBytes is the maximum size of an encoded EventMessage. A valid event always fits.
const MaxEventBytes = 128 << 10

// Event field limits. Truncate applies them on the node. Validate checks them on the node and again on each member.
const (
	maxEventRules  = 64
	maxEventPoints = 64
	maxEventPath   = 4 << 10
	maxEventText   = 256
	// maxEventCount limits each counter so that sums cannot overflow.
	maxEventCount   = 1 << 40
	maxEventReasons = 16
)

// EventMessage is the message that a node publishes on its event subject.
type EventMessage struct {
	// Watermark is the sequence number up to which a majority of members has stored this boot's events. The node has
	// deleted those events, so a member that is missing any of them must not wait for a retransmission.
	Watermark uint64 `json:"watermark,omitempty"`
	// Event is the published event.
	Event Event `json:"event"`
}

// Validate checks the identity and the limits of e.
func (e Event) Validate() error {
	if err := ValidateID("node_id", e.NodeID); err != nil {
		return err
	}
	if err := ValidateID("boot", e.Boot); err != nil {
		return err
	}
	if err := ValidateID("tenant", e.Tenant); err != nil {
		return err
	}
	if e.Seq == 0 || e.Seq > math.MaxInt64 {
		return Invalid("seq", "invalid sequence number %d: numbering starts at 1", e.Seq)
	}
	if want := NewEventID(e.NodeID, e.Boot, e.Seq); e.ID != want {
		return Invalid("event_id", "invalid event ID %.200q: want %q", string(e.ID), want)
	}
	if y := e.Time.UTC().Year(); y < 1970 || y > 2200 {
		return Invalid("time", "the event time is in the year %d: check the node's clock", y)
	}
	if e.Status != Blocked && e.Status != Monitored {
		return Invalid("block_status", "%.50q is neither blocked nor monitored", string(e.Status))
	}
	if err := e.validateCounts(); err != nil {
		return err
	}
	return e.validateSizes()
}

func (e Event) validateCounts() error {
	if len(e.Dropped) > maxEventReasons {
		return NewError(ErrTooLarge, "dropped", "%d drop reasons; the limit is %d", len(e.Dropped), maxEventReasons)
	}
	for reason, n := range e.Dropped {
		if err := ValidateID("dropped", reason); err != nil {
			return err
		}
		if n > maxEventCount {
			return Invalid("dropped", "%d hits were dropped for reason %s; the limit is %d", n, reason, uint64(maxEventCount))
		}
	}
	if e.SampledCount > maxEventCount || e.DetectedTotal > maxEventCount {
		return Invalid("sampled_count", "sampled count %d or detected total %d is too high; the limit is %d",
			e.SampledCount, e.DetectedTotal, uint64(maxEventCount))
	}
	return nil
}

func (e Event) validateSizes() error {
	if e.Type == "" || len(e.Type) > 32 {
		return Invalid("type", "the attack type has %d bytes: use 1 to 32", len(e.Type))
	}
	if len(e.Rules) > maxEventRules || len(e.MaskedPoints) > maxEventPoints {
		return NewError(ErrTooLarge, "rules", "%d rules and %d masked points; the limits are %d and %d", len(e.Rules),
			len(e.MaskedPoints), maxEventRules, maxEventPoints)
	}
	for _, t := range e.textFields() {
		if len(*t.value) > t.max {
			return NewError(ErrTooLarge, t.name, "%s of an event has %d bytes; the limit is %d", t.name, len(*t.value), t.max)
		}
	}
	payloads := 0
	for _, p := range e.Payloads {
		payloads += len(p)
	}
	if payloads > MaxPayloadBytes || len(e.Payloads) > maxEventRules {
		return NewError(ErrTooLarge, "payloads", "%d payloads of %d bytes; the limits are %d and %d", len(e.Payloads),
			payloads, maxEventRules, MaxPayloadBytes)
	}
	return nil
}

// Truncate returns a copy of e with all client-controlled fields cut to their limits and converted to valid UTF-8. This
// prevents an attacker from suppressing an event by making it invalid. The truncated slices do not alias those of e.
func (e Event) Truncate() Event {
	e.Rules = slices.Clone(e.Rules[:min(len(e.Rules), maxEventRules)])
	e.MaskedPoints = slices.Clone(e.MaskedPoints[:min(len(e.MaskedPoints), maxEventPoints)])
	for _, t := range e.textFields() {
		*t.value = truncate(*t.value, t.max)
	}
	left, payloads := MaxPayloadBytes, []string(nil)
	for _, p := range e.Payloads[:min(len(e.Payloads), maxEventRules)] {
		p = truncate(p, left)
		left -= len(p)
		payloads = append(payloads, p)
	}
	e.Payloads = payloads
	return e
}

type eventText struct {
	name  string
	value *string
	max   int
}

// textFields returns the free-text fields of e with their limits. It omits the payloads, which share one limit.
func (e *Event) textFields() []eventText {
	ts := []eventText{
		{"path", &e.Path, maxEventPath},
		{"host", (*string)(&e.Host), 253},
		{"region", (*string)(&e.Region), 63},
		{"mode", (*string)(&e.Mode), 63},
		{"point", &e.Point, maxEventText},
		{"parameter", &e.Parameter, maxEventText},
		{"method", &e.Method, maxEventText},
		{"protocol", &e.Protocol, maxEventText},
		{"request_id", &e.RequestID, maxEventText},
		{"trace_id", &e.TraceID, maxEventText},
		{"node_version", &e.Software, maxEventText},
		{"client_ip", &e.ClientIP, 63},
		{"country", &e.Country, 2},
	}
	for i := range e.MaskedPoints {
		ts = append(ts, eventText{"masked_points", &e.MaskedPoints[i], 128})
	}
	for i := range e.Rules {
		r := &e.Rules[i]
		ts = append(ts, eventText{"rule id", &r.ID, 63}, eventText{"rule message", &r.Message, maxEventText},
			eventText{"rule severity", &r.Severity, 63})
	}
	return ts
}

// truncate cuts s to at most limit bytes of valid UTF-8. Each run of invalid bytes becomes one '?'.
func truncate(s string, limit int) string {
	return strings.ToValidUTF8(s[:min(len(s), limit)], "?")
}

// ParseEventID returns the node, boot and sequence number encoded in id.
func ParseEventID(id EventID) (node NodeID, boot string, seq uint64, err error) {
	parts := strings.Split(string(id), ":")
	if len(parts) == 3 && validID(parts[0]) && validID(parts[1]) {
		seq, err = strconv.ParseUint(parts[2], 10, 63)
		if node, boot = NodeID(parts[0]), parts[1]; err == nil && NewEventID(node, boot, seq) == id {
			return node, boot, seq, nil
		}
	}
	return "", "", 0, Invalid("event_id", "invalid event ID %.200q: use the form node:boot:17", string(id))
}

// AttackGap is the maximum time between consecutive hits of an attack.
const AttackGap = time.Hour

// AttackID identifies an attack by its group and the time of its first hit. The ID remains valid if an earlier hit
// arrives late or two attacks merge.
type AttackID string

// Attack is a series of hits with the same tenant, host, type and parameter that are at most one hour (AttackGap)
// apart. Grouping depends only on the times of the hits, not on their order of arrival.
type Attack struct {
	// ID is the identifier of the attack.
	ID AttackID `json:"attack_id"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Host is the attacked hostname.
	Host HostName `json:"host"`
	// Type is the attack type, such as sqli.
	Type AttackType `json:"type"`
	// Parameter is the name of the attacked request parameter.
	Parameter string `json:"parameter,omitempty"`
	// First is the time of the first hit.
	First time.Time `json:"first"`
	// Last is the time of the last hit.
	Last time.Time `json:"last"`
	// Hits is the number of hits, including sampled hits that were counted but not stored.
	Hits uint64 `json:"hits"`
	// Blocked is the number of hits whose requests were blocked.
	Blocked uint64 `json:"blocked"`
}

// AttackGroup returns a hash of the fields that all hits of an attack share.
func (e Event) AttackGroup() string {
	h := sha256.New()
	for _, s := range []string{string(e.Tenant), string(e.Host), string(e.Type), e.Parameter} {
		_, _ = h.Write([]byte(strconv.Itoa(len(s)) + ":" + s)) // hash writes never fail
	}
	return hex.EncodeToString(h.Sum(nil)[:12])
}

// NewAttackID returns the ID of the attack in group that has a hit at the given time.
func NewAttackID(group string, at time.Time) AttackID {
	return AttackID(group + "-" + strconv.FormatInt(at.UnixNano(), 36))
}

// ParseAttackID returns the group and time encoded in id.
func ParseAttackID(id AttackID) (group string, at time.Time, err error) {
	group, timestamp, _ := strings.Cut(string(id), "-")
	n, err := strconv.ParseInt(timestamp, 36, 64)
	if raw, hexErr := hex.DecodeString(group); err == nil && hexErr == nil && len(raw) == 12 && n >= 0 &&
		NewAttackID(group, time.Unix(0, n)) == id {
		return group, time.Unix(0, n).UTC(), nil
	}
	return "", time.Time{}, Invalid("attack_id", "invalid attack ID %.100q: run 'fleetctl attack list' to find the ID",
		string(id))
}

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

// SpoolTotal is a node's count of a tenant's hits for one boot and UTC day. The node reports it while events of that
// day are still spooled.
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
			return Invalid("spooled", "%d hits on %.20q: use a date such as 2026-11-05 and at most %d hits", t.Detected,
				t.Day, uint64(maxEventCount))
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
		text = fmt.Sprintf(
			"does NOT balance: the events contain %d more hits than the node counted: two machines may share this node identity",
			a.Surplus)
	}
	if a.Spooled > 0 {
		text += fmt.Sprintf("; %d are in transit: if this persists, see 'Events are delayed or missing' in the runbook",
			a.Spooled)
	}
	for _, reason := range []string{"queue", "full", "disk", "time"} {
		if n := a.Dropped[reason]; n > 0 {
			text += fmt.Sprintf("; the node dropped %d: %s", n, dropAdvice[reason])
		}
	}
	a.Explanation = text
}
