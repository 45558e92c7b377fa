// Package advice suggests rules based on an application's attack events and endpoint usage.
//
// It suggests masks for unmasked credentials, exclusions for false positives, virtual patches for attacks that reach
// the application, and rate limits for login endpoints. Each suggestion includes its evidence and estimated impact. The
// package is pure, and a user must accept a suggestion before it takes effect.
package advice

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// Purpose is the category of a suggestion.
type Purpose string

// Values of Purpose, in display order.
const (
	FalsePositive Purpose = "false_positive"
	VirtualPatch  Purpose = "virtual_patch"
	RateLimit     Purpose = "rate_limit"
	Mask          Purpose = "mask"
)

// Suggestion is a suggested rule.
type Suggestion struct {
	// ID is the ID that the rule gets if it is accepted. It is stable as long as the suggested rule does not change.
	ID fleet.RuleID `json:"id"`
	// Purpose is the category of the suggestion.
	Purpose Purpose `json:"purpose" enum:"false_positive,virtual_patch,rate_limit,mask"`
	// Evidence lists the observations that support the suggestion, as sentences.
	Evidence []string `json:"evidence"`
	// BlastRadius estimates the impact of the rule on recent traffic.
	BlastRadius BlastRadius `json:"blast_radius"`
	// Examples lists the IDs of up to five recent events that support the suggestion.
	Examples []fleet.EventID `json:"examples,omitempty"`
	// Spec is the suggested rule.
	Spec fleet.RuleSpec `json:"spec"`
}

// BlastRadius is the effect that a rule would have had on recent traffic.
type BlastRadius struct {
	// Events is the number of events that the rule would have suppressed or blocked.
	Events int `json:"events"`
	// Attacks is the number of affected events that look like attacks.
	Attacks int `json:"attacks"`
	// Total is the number of events that were analyzed.
	Total int `json:"total"`
	// Requests is the number of legitimate requests that the rule would have blocked.
	Requests uint64 `json:"requests"`
}

// Facts is the input of Suggest.
type Facts struct {
	// Events holds the recent masked events.
	Events []fleet.Event
	// Endpoints holds the endpoint usage of each host.
	Endpoints map[fleet.HostName][]fleet.EndpointUsage
	Masks     *mask.Set
	// Rules lists the IDs of existing rules, so that accepted suggestions are not repeated.
	Rules []fleet.RuleID
	Now   time.Time
}

// exclusionLifetime is the lifetime of a false positive exclusion. It leaves time to fix the application or the rule.
const exclusionLifetime = 90 * 24 * time.Hour

// maxExamples limits Suggestion.Examples.
const maxExamples = 5

// Suggest proposes rules, the most useful first.
func Suggest(f Facts) ([]Suggestion, error) {
	groups, benignClients := groupEvents(f)
	var out []Suggestion
	propose := func(s Suggestion) {
		if !slices.Contains(f.Rules, s.ID) && !slices.ContainsFunc(out, func(o Suggestion) bool { return o.ID == s.ID }) {
			out = append(out, s)
		}
	}
	for _, g := range groups {
		if s, ok := g.suggestExclusion(f.Now); ok {
			if err := s.estimateBlastRadius(f.Events, benignClients); err != nil {
				return nil, err
			}
			propose(s)
		}
		if s, ok := g.suggestPatch(); ok {
			propose(s)
		}
	}
	for _, s := range slices.Concat(f.suggestRateLimits(), f.suggestMasks()) {
		propose(s)
	}
	for i := range out {
		out[i].BlastRadius.Total = len(f.Events)
	}
	order := []Purpose{FalsePositive, VirtualPatch, RateLimit, Mask}
	slices.SortStableFunc(out, func(a, b Suggestion) int {
		return cmp.Or(cmp.Compare(slices.Index(order, a.Purpose), slices.Index(order, b.Purpose)),
			cmp.Compare(b.BlastRadius.Events, a.BlastRadius.Events), cmp.Compare(a.ID, b.ID))
	})
	return out, nil
}

// estimateBlastRadius counts the events that the suggested exclusion would suppress.
func (s *Suggestion) estimateBlastRadius(events []fleet.Event, benignClients map[string]bool) error {
	suppresses, err := rules.Suppresses(s.Spec)
	if err != nil {
		return fmt.Errorf("suggestion %s: %w", s.ID, err)
	}
	for _, e := range events {
		if suppresses(e) {
			s.BlastRadius.Events++
			if !benignClients[e.ClientIP] || isAttackLike(e) {
				s.BlastRadius.Attacks++
			}
		}
	}
	return nil
}

// assignID derives the ID from the content of the rule.
func (s *Suggestion) assignID() {
	spec := s.Spec
	spec.ExpiresAt, spec.Comment = time.Time{}, ""
	b, _ := json.Marshal(spec) // a spec always encodes
	sum := sha256.Sum256(b)
	s.ID = fleet.RuleID("advice-" + hex.EncodeToString(sum[:5]))
}

// loginPath matches paths whose last segment suggests that they accept a password or a code.
var loginPath = regexp.MustCompile(
	`(?i)/(log-?in|sign-?in|auth\w*|sessions?|passwords?|reset\w*|forgot\w*|tokens?|otp|verify\w*|2fa|mfa|register|sign-?up)/?$`)

// suggestRateLimits suggests rate limits for login endpoints, which attract brute-force attacks. It skips an endpoint
// unless legitimate clients rarely exceed the limit.
func (f Facts) suggestRateLimits() (out []Suggestion) {
	for _, host := range slices.Sorted(maps.Keys(f.Endpoints)) {
		for _, e := range f.Endpoints[host] {
			if e.Method != "POST" || !loginPath.MatchString(e.Path) || e.Requests < minClean ||
				float64(e.RateExceeded) > maxLimitedShare*float64(e.Requests) {
				continue
			}
			s := Suggestion{
				Purpose: RateLimit, BlastRadius: BlastRadius{Requests: e.RateExceeded},
				Spec: fleet.RuleSpec{
					Kind:      fleet.RuleRateLimit,
					RateLimit: &fleet.RateLimit{Requests: fleet.HumanRequestsPerMinute, PerSeconds: 60},
					Comment:   "brute-force protection",
					Conditions: []fleet.RuleCondition{
						{Type: fleet.MatchEqual, Point: "host", Value: string(host)},
						{Type: fleet.MatchEqual, Point: "uri", Value: e.Path},
						{Type: fleet.MatchEqual, Point: "method", Value: e.Method},
					},
				},
				Evidence: []string{
					fmt.Sprintf("%s %s%s appears to accept passwords or codes", e.Method, host, e.Path),
					fmt.Sprintf("of %d legitimate requests, %d came from a client that sent more than %d per minute",
						e.Requests, e.RateExceeded, fleet.HumanRequestsPerMinute),
				},
			}
			s.assignID()
			out = append(out, s)
		}
	}
	return out
}

// suggestMasks suggests masks for unmasked parameters that look like credentials.
func (f Facts) suggestMasks() (out []Suggestion) {
	for _, host := range slices.Sorted(maps.Keys(f.Endpoints)) {
		for _, e := range f.Endpoints[host] {
			at := mask.Endpoint{Host: host, Method: e.Method, Path: e.Path}
			for _, p := range e.Parameters {
				at.Parameters = []fleet.Point{p.Point}
				for _, gap := range f.Masks.Coverage([]mask.Endpoint{at}) {
					s := Suggestion{
						Purpose: Mask,
						Spec: fleet.RuleSpec{
							Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"any", gap.Name}},
							Comment: "looks like a credential (" + gap.Word + ")",
						},
						Evidence: []string{
							fmt.Sprintf("%s %s%s takes %q, which looks like a credential or personal data (%s)",
								e.Method, host, e.Path, gap.Name, gap.Word),
							fmt.Sprintf("%d legitimate requests included it, and no mask hides it", p.Requests()),
						},
					}
					s.assignID()
					out = append(out, s)
				}
			}
		}
	}
	return out
}
