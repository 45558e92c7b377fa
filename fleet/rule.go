package fleet

import (
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// Point is a location in a request, written as a chain of parsers, such as [["post"],["json_doc"],["hash","password"]].
type Point [][]string

// ConditionType is the comparison that a rule condition performs.
type ConditionType string

// Condition types.
const (
	MatchEqual  ConditionType = "equal"
	MatchIEqual ConditionType = "iequal"
	MatchRegex  ConditionType = "regex"
	MatchAbsent ConditionType = "absent"
)

// RuleCondition restricts a rule to matching requests. All conditions of a rule must match.
type RuleCondition struct {
	// Type is equal, iequal (case-insensitive), regex or absent.
	Type ConditionType `json:"type" yaml:"type"`
	// Point is the request attribute to compare: host, method, scheme, proto, uri, path[n], action_name, action_ext,
	// query[name], header[NAME] or instance.
	Point string `json:"point" yaml:"point"`
	// Value is the string or regular expression to compare with. It is empty for the type absent.
	Value string `json:"value,omitempty" yaml:"value,omitempty"`
}

// AttackType classifies malicious requests.
type AttackType string

// Attack types.
const (
	AttackSQLi    AttackType = "sqli"
	AttackXSS     AttackType = "xss"
	AttackRCE     AttackType = "rce"
	AttackPTrav   AttackType = "ptrav"
	AttackXXE     AttackType = "xxe"
	AttackSSRF    AttackType = "ssrf"
	AttackSSTI    AttackType = "ssti"
	AttackSSI     AttackType = "ssi"
	AttackLDAPi   AttackType = "ldapi"
	AttackNoSQLi  AttackType = "nosqli"
	AttackCRLF    AttackType = "crlf"
	AttackRedir   AttackType = "redir"
	AttackScanner AttackType = "scanner"
	// AttackProtocol is a request that violates or abuses HTTP.
	AttackProtocol AttackType = "protocol"
	// AttackInfoLeak is a response that discloses internal information. The client may be innocent.
	AttackInfoLeak AttackType = "infoleak"
	// AttackVPatch is a match of a virtual patch.
	AttackVPatch AttackType = "vpatch"
	// AttackCustom is a match of a rule without a specific attack type.
	AttackCustom AttackType = "custom"
	// AttackRateLimit is a request that exceeded a rate limit.
	AttackRateLimit AttackType = "rate_limit"
	// AttackBlockedSource is a request from a denylisted client.
	AttackBlockedSource AttackType = "blocked_source"
	// AttackTrigger is the type of the notice that a trigger fired.
	AttackTrigger AttackType = "trigger"
	// AttackIncident is the type of the notice that an incident changed.
	AttackIncident AttackType = "incident"
	// AttackIntegration is the type of the notice that another integration stopped.
	AttackIntegration AttackType = "integration"
	// AttackUninspected is the type of the notice that requests were forwarded without inspection.
	AttackUninspected AttackType = "uninspected"
)

// IsNotice reports whether events of type t are notifications for integrations instead of hits.
func (t AttackType) IsNotice() bool {
	return t == AttackTrigger || t == AttackIncident || t == AttackIntegration || t == AttackUninspected
}

// AttackTypes lists the attack types of requests.
var AttackTypes = []AttackType{
	AttackSQLi, AttackXSS, AttackRCE, AttackPTrav, AttackXXE, AttackSSRF, AttackSSTI, AttackSSI, AttackLDAPi,
	AttackNoSQLi, AttackCRLF, AttackRedir, AttackScanner, AttackProtocol, AttackInfoLeak, AttackVPatch, AttackCustom,
	AttackRateLimit, AttackBlockedSource,
}

// Rule is a tenant-defined rule.
type Rule struct {
	// ID is the identifier of the rule.
	ID RuleID `json:"id"`
	// Tenant is the tenant that owns the rule.
	Tenant TenantID `json:"tenant"`
	// Spec is the definition of the rule.
	Spec RuleSpec `json:"spec"`
	Meta
}

// RuleKind is the kind of action that a rule performs.
type RuleKind string

// Rule kinds.
const (
	// RuleRegex is a detector that matches a regular expression at a point.
	RuleRegex RuleKind = "regex"
	// RuleVPatch is a virtual patch. It also blocks in the monitoring and safe_blocking modes.
	RuleVPatch RuleKind = "vpatch"
	// RuleDisableAttackType excludes attack types from detection for matching requests and points.
	RuleDisableAttackType RuleKind = "disable_attack_type"
	// RuleDisableRule excludes managed rules or tenant detectors by ID.
	RuleDisableRule RuleKind = "disable_rule"
	// RuleMode sets the filtering mode for matching requests, or the tenant's default if it has no conditions.
	RuleMode RuleKind = "mode"
	// RuleSensitiveData masks values before any request data leaves the node.
	RuleSensitiveData RuleKind = "sensitive_data"
	// RuleResponseHeader sets a response header.
	RuleResponseHeader RuleKind = "set_response_header"
	// RuleBlockPage sets the response for blocked requests.
	RuleBlockPage RuleKind = "block_page"
	// RuleRateLimit limits the request rate per value at its point, or per client.
	RuleRateLimit RuleKind = "rate_limit"
)

// RuleKinds lists the kinds of rule.
var RuleKinds = []RuleKind{
	RuleRegex, RuleVPatch, RuleDisableAttackType, RuleDisableRule, RuleMode, RuleSensitiveData, RuleResponseHeader,
	RuleBlockPage, RuleRateLimit,
}

// RuleSpec is the definition of a rule, as written by users and sent to nodes. Conditions, Comment and ExpiresAt apply
// to every kind. The other fields depend on the kind.
type RuleSpec struct {
	// Kind is regex, vpatch, disable_attack_type, disable_rule, mode, sensitive_data, set_response_header, block_page
	// or rate_limit.
	Kind RuleKind `json:"kind" yaml:"kind"`
	// Conditions is the list of conditions that a request must match. Empty matches all requests to the tenant's hosts.
	Conditions []RuleCondition `json:"conditions,omitempty" yaml:"conditions,omitempty"`
	// Point is the location in the request that the rule applies to. A detector without a point inspects the path, all
	// arguments and all header values.
	Point Point `json:"point,omitempty" yaml:"point,omitempty"`
	// Pattern is an RE2 regular expression, which matches in linear time.
	Pattern string `json:"pattern,omitempty" yaml:"pattern,omitempty"`
	// AttackType is the attack type that a regex rule reports.
	AttackType AttackType `json:"attack_type,omitempty" yaml:"attack_type,omitempty"`
	// Experimental reports whether a regex rule only reports matches and never blocks.
	Experimental bool `json:"experimental,omitempty" yaml:"experimental,omitempty"`
	// AttackTypes is the list of attack types to block (vpatch) or exclude (disable_attack_type). A virtual patch
	// without types blocks every request that has a value at its point and matches its pattern.
	AttackTypes []AttackType `json:"attack_types,omitempty" yaml:"attack_types,omitempty"`
	// Rules is the list of managed rule IDs, such as 942100, or tenant detector IDs to exclude.
	Rules []string `json:"rules,omitempty" yaml:"rules,omitempty"`
	// Mode is the filtering mode that a mode rule sets: off, monitoring, safe_blocking or block.
	Mode Mode `json:"mode,omitempty" yaml:"mode,omitempty"`
	// Header is the name of the response header to set.
	Header string `json:"header,omitempty" yaml:"header,omitempty"`
	// Value is the value of the response header.
	Value string `json:"value,omitempty" yaml:"value,omitempty"`
	// Page is the response that a block_page rule sends.
	Page *BlockPage `json:"page,omitempty" yaml:"page,omitempty"`
	// RateLimit is the limit that a rate_limit rule enforces.
	RateLimit *RateLimit `json:"rate_limit,omitempty" yaml:"rate_limit,omitempty"`
	// Comment is a free-text description.
	Comment string `json:"comment,omitempty" yaml:"comment,omitempty"`
	// ExpiresAt is when the rule expires, by each node's clock. It is omitted for permanent rules.
	ExpiresAt time.Time `json:"expires_at,omitzero" yaml:"expires_at,omitempty"`
}

// BlockPage is the response to a blocked request.
type BlockPage struct {
	// ContentType is text/html or application/json.
	ContentType string `json:"content_type" yaml:"content_type"`
	// Status is the HTTP status, from 400 to 599. The default is 403.
	Status int `json:"status,omitempty" yaml:"status,omitempty"`
	// Body is the response body, at most 64 KiB. The placeholders {{request_id}}, {{host}} and {{client_address}} are
	// replaced with the request's values.
	Body string `json:"body" yaml:"body"`
}

// Expired reports whether s has expired at now.
func (s RuleSpec) Expired(now time.Time) bool {
	return !s.ExpiresAt.IsZero() && !now.Before(s.ExpiresAt)
}

// kindFields lists the kind-specific fields of a rule kind.
type kindFields struct{ required, optional []string }

var ruleFields = map[RuleKind]kindFields{
	RuleRegex:             {required: []string{"pattern", "attack_type"}, optional: []string{"point", "experimental"}},
	RuleVPatch:            {optional: []string{"point", "pattern", "attack_types"}},
	RuleDisableAttackType: {required: []string{"attack_types"}, optional: []string{"point"}},
	RuleDisableRule:       {required: []string{"rules"}, optional: []string{"point"}},
	RuleMode:              {required: []string{"mode"}},
	RuleSensitiveData:     {optional: []string{"point", "pattern"}},
	RuleResponseHeader:    {required: []string{"header", "value"}},
	RuleBlockPage:         {required: []string{"page"}},
	RuleRateLimit:         {required: []string{"rate_limit"}, optional: []string{"point"}},
}

// specField is a kind-specific field of a RuleSpec and whether it is set.
type specField struct {
	name string
	set  bool
}

func (s RuleSpec) fields() []specField {
	return []specField{
		{"point", len(s.Point) > 0},
		{"pattern", s.Pattern != ""},
		{"attack_type", s.AttackType != ""},
		{"experimental", s.Experimental},
		{"attack_types", len(s.AttackTypes) > 0},
		{"rules", len(s.Rules) > 0},
		{"mode", s.Mode != ""},
		{"header", s.Header != ""},
		{"value", s.Value != ""},
		{"page", s.Page != nil},
		{"rate_limit", s.RateLimit != nil},
	}
}

// Validate checks sizes and enumerations. Package rules compiles conditions, points and patterns.
func (r Rule) Validate() error {
	if err := ValidateID("rule", r.ID); err != nil {
		return err
	}
	if err := ValidateID("tenant", r.Tenant); err != nil {
		return err
	}
	return r.Spec.Validate()
}

// Validate checks the invariants of s that do not depend on other state.
func (s RuleSpec) Validate() error {
	if err := s.validateShape(); err != nil {
		return err
	}
	if len(s.Pattern) > MaxPatternLength {
		return Invalid("pattern", "the pattern has %d bytes: use 1 to %d", len(s.Pattern), MaxPatternLength)
	}
	if s.Kind == RuleRegex && !slices.Contains(AttackTypes, s.AttackType) {
		return unknownType("attack_type", s.AttackType)
	}
	if err := s.validateKind(); err != nil {
		return err
	}
	return s.validateSize()
}

// validateShape checks that s sets all required fields of its kind and no fields of other kinds.
func (s RuleSpec) validateShape() error {
	allowed, known := ruleFields[s.Kind]
	if !known {
		return Invalid("kind", "%q is not a kind of rule: use one of %v", string(s.Kind), RuleKinds)
	}
	for _, f := range s.fields() {
		switch required := slices.Contains(allowed.required, f.name); {
		case f.set && !required && !slices.Contains(allowed.optional, f.name):
			return Invalid(f.name, "a rule of kind %s does not support %s (supported: %s): remove the field", s.Kind,
				f.name, strings.Join(slices.Concat(allowed.required, allowed.optional), ", "))
		case !f.set && required && f.name == "pattern":
			return Invalid("pattern", "the pattern has 0 bytes: use 1 to %d", MaxPatternLength)
		case !f.set && required:
			return Invalid(f.name, "a rule of kind %s needs %s", s.Kind, f.name)
		}
	}
	return nil
}

func (s RuleSpec) validateKind() error {
	switch s.Kind {
	case RuleMode:
		return s.Mode.Validate()
	case RuleVPatch:
		if len(s.AttackTypes) > 0 && s.Pattern != "" {
			return Invalid("pattern", "a virtual patch matches either attack types or a pattern: specify only one")
		}
		if len(s.AttackTypes) == 0 && s.Pattern == "" && len(s.Point) == 0 && len(s.Conditions) == 0 {
			return Invalid("point",
				"this virtual patch would block every request: specify a point, a condition, a pattern or attack types")
		}
		return validateTypes(s.AttackTypes)
	case RuleDisableAttackType:
		return validateTypes(s.AttackTypes)
	case RuleDisableRule:
		return validateRuleIDs(s.Rules)
	case RuleSensitiveData:
		if len(s.Point) == 0 && s.Pattern == "" {
			return Invalid("point", "a masking rule needs a point, a pattern or both")
		}
	case RuleResponseHeader:
		return validateHeader(s.Header, s.Value)
	case RuleBlockPage:
		return s.Page.validate()
	case RuleRateLimit:
		return s.RateLimit.validate()
	case RuleRegex:
	}
	return nil
}

func validateTypes(types []AttackType) error {
	for i, t := range types {
		if !slices.Contains(AttackTypes, t) {
			return unknownType("attack_types", t)
		}
		if slices.Contains(types[:i], t) {
			return Invalid("attack_types", "%s is listed twice", t)
		}
	}
	return nil
}

func unknownType(field string, t AttackType) error {
	return Invalid(field, "%q is not an attack type: use one of %v", string(t), AttackTypes)
}

// maxDisabledRules is the maximum number of IDs in a disable_rule rule.
const maxDisabledRules = 100

func validateRuleIDs(ids []string) error {
	if len(ids) > maxDisabledRules {
		return NewError(ErrTooLarge, "rules", "%d rule IDs; the limit is %d: disable an attack type, or split the rule",
			len(ids), maxDisabledRules)
	}
	for i, id := range ids {
		if err := ValidateID("rules", id); err != nil {
			return err
		}
		if slices.Contains(ids[:i], id) {
			return Invalid("rules", "%s is listed twice", id)
		}
	}
	return nil
}

// reservedResponseHeaders frame the response or are set by the edge.
var reservedResponseHeaders = []string{
	"connection", "keep-alive", "proxy-connection", "transfer-encoding", "te", "trailer", "upgrade",
	"content-length", "content-type",
	"content-encoding", "content-range", "date", "set-cookie", "strict-transport-security", "x-request-id", "alt-svc",
}

func validateHeader(name, value string) error {
	const maxName, maxValue = 128, 2048
	token := func(c rune) bool {
		return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' ||
			strings.ContainsRune("!#$%&'*+-.^_`|~", c)
	}
	switch {
	case len(name) > maxName || strings.ContainsFunc(name, func(c rune) bool { return !token(c) }):
		return Invalid("header", "invalid header name %.80q: use at most %d letters, digits and '-'", name, maxName)
	case slices.Contains(reservedResponseHeaders, strings.ToLower(name)):
		return Invalid("header", "header %s is reserved for the edge or the origin and cannot be set by a rule", name)
	case len(value) > maxValue || strings.ContainsFunc(value, func(c rune) bool { return c < ' ' && c != '\t' || c >= 0x7f }):
		return Invalid("value", "invalid header value of %d bytes: use at most %d bytes of printable ASCII",
			len(value), maxValue)
	}
	return nil
}

// MaxBlockPageBytes is the maximum size of a block page body, which is part of the replicated state and the tenant's
// bundle.
const MaxBlockPageBytes = 64 << 10

func (p *BlockPage) validate() error {
	switch {
	case p.ContentType != "text/html" && p.ContentType != "application/json":
		return Invalid("page.content_type", "invalid block page content type %q: use text/html or application/json",
			p.ContentType)
	case p.Status != 0 && (p.Status < 400 || p.Status > 599):
		return Invalid("page.status", "%d is not an error status: use 400 to 599, or omit it for 403", p.Status)
	case p.Body == "":
		return Invalid("page.body", "the page is empty")
	case len(p.Body) > MaxBlockPageBytes:
		return NewError(ErrTooLarge, "page.body",
			"the page has %d bytes; the limit is %d: link images and scripts from elsewhere", len(p.Body), MaxBlockPageBytes)
	}
	return nil
}

func (s RuleSpec) validateSize() error {
	if len(s.Conditions) > MaxConditionsPerRule {
		return NewError(ErrTooLarge, "conditions", "%d conditions; the limit is %d", len(s.Conditions), MaxConditionsPerRule)
	}
	if len(s.Comment) > MaxCommentLength {
		return NewError(ErrTooLarge, "comment", "the comment has %d bytes; the limit is %d", len(s.Comment), MaxCommentLength)
	}
	if y := s.ExpiresAt.UTC().Year(); !s.ExpiresAt.IsZero() && (y < 2000 || y > 9999) {
		return Invalid("expires_at", "a rule cannot expire in the year %d", y)
	}
	s.Page = nil // the page has a separate limit
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if len(b) > MaxRuleBytes {
		return NewError(ErrTooLarge, "rule", "the rule has %d bytes as JSON; the limit is %d", len(b), MaxRuleBytes)
	}
	return nil
}

// RateLimit limits the rate of requests that share a key. Each node counts locally and exchanges counts with the other
// nodes every few seconds.
type RateLimit struct {
	// Requests is the number of requests allowed per period, from 1 to 1,000,000.
	Requests int `json:"requests" yaml:"requests"`
	// PerSeconds is the length of the period in seconds, at most 86,400. The default is 1.
	PerSeconds int `json:"per_seconds,omitempty" yaml:"per_seconds,omitempty"`
	// Burst is the number of requests allowed at once. The default is the number allowed per period.
	Burst int `json:"burst,omitempty" yaml:"burst,omitempty"`
	// DelayMS is the maximum time in milliseconds, up to 5,000, that an excess request is queued. A request that would
	// wait longer is rejected.
	DelayMS int `json:"delay_ms,omitempty" yaml:"delay_ms,omitempty"`
	// Status is the HTTP status for rejected requests, from 400 to 599. The default is 429.
	Status int `json:"status,omitempty" yaml:"status,omitempty"`
}

// Interval returns the time between requests at the sustained rate.
func (l RateLimit) Interval() time.Duration {
	return time.Duration(max(1, l.PerSeconds)) * time.Second / time.Duration(max(1, l.Requests))
}

// EffectiveBurst returns Burst with the default applied.
func (l RateLimit) EffectiveBurst() int {
	if l.Burst > 0 {
		return l.Burst
	}
	return l.Requests
}

// Delay returns DelayMS as a duration.
func (l RateLimit) Delay() time.Duration { return time.Duration(l.DelayMS) * time.Millisecond }

func (l RateLimit) validate() error {
	for _, f := range []struct {
		name                string
		n, minimum, maximum int
	}{
		{"rate_limit.requests", l.Requests, 1, 1_000_000},
		{"rate_limit.per_seconds", l.PerSeconds, 0, 86_400},
		{"rate_limit.burst", l.Burst, 0, 1_000_000},
		{"rate_limit.delay_ms", l.DelayMS, 0, 5_000},
	} {
		if f.n < f.minimum || f.n > f.maximum {
			return Invalid(f.name, "%d is out of range: use %d to %d", f.n, f.minimum, f.maximum)
		}
	}
	if l.Status != 0 && (l.Status < 400 || l.Status > 599) {
		return Invalid("rate_limit.status", "%d is not an error status: use 400 to 599, or omit it for 429", l.Status)
	}
	return nil
}

// RateCount is the number of requests that a node counted for a rate limit key in the last few seconds.
type RateCount struct {
	// Key is a keyed hash of the counted value. It is opaque outside the node group.
	Key uint64 `json:"k"`
	// Count is the number of requests.
	Count uint32 `json:"n"`
}

// MaxRateCounts is the maximum number of keys that a node sends in one message.
const MaxRateCounts = 256

// CountSubject returns the NATS subject on which the node sends its busiest keys. The reply has the other nodes' counts
// for those keys. Both are JSON arrays of RateCount.
func (n NodeID) CountSubject() string { return "cnt." + string(n) }
