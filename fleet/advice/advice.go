// Package advice proposes rules from what is known of an application: its attack events, and how its endpoints are used.
//
// It proposes masks for credentials that nothing hides, fixes for findings in what people write, virtual patches for attacks
// that reach the application, and rate limits where passwords can be guessed. Each proposal has its evidence, and what else it would touch. It is pure and changes
// nothing: a person accepts a proposal, or not.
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

// Purpose is what a proposal is for.
type Purpose string

// The purposes, in the order in which they are listed.
const (
	FalsePositive Purpose = "false_positive"
	VirtualPatch  Purpose = "virtual_patch"
	RateLimit     Purpose = "rate_limit"
	Mask          Purpose = "mask"
)

// Suggestion is a rule that somebody may want.
type Suggestion struct {
	// ID is that of the rule, should it be accepted. It is the same as long as the rule is.
	ID      fleet.RuleID `json:"id"`
	Purpose Purpose      `json:"purpose" enum:"false_positive,virtual_patch,rate_limit,mask"`
	// Evidence are sentences.
	Evidence []string `json:"evidence"`
	// Blast says what the rule would touch.
	Blast    Blast           `json:"blast_radius"`
	Examples []fleet.EventID `json:"examples,omitempty"`
	Spec     fleet.RuleSpec  `json:"spec"`
}

// Blast is what a rule would have touched.
type Blast struct {
	// Events are those of Of whose findings it takes out, or that it would have blocked; Attacks are those of them that look
	// like attacks.
	Events  int `json:"events"`
	Attacks int `json:"attacks"`
	Of      int `json:"of"`
	// Requests are ordinary ones that it would have blocked.
	Requests uint64 `json:"requests"`
}

// Facts are what proposals are made of.
type Facts struct {
	// Events are those of the last days, masked.
	Events []fleet.Event
	// Endpoints are those of each host.
	Endpoints map[fleet.HostName][]fleet.EndpointUsage
	Masks     *mask.Set
	// Rules are the ids of those that there are: what was accepted is not proposed again.
	Rules []fleet.RuleID
	Now   time.Time
}

// fixFor is how long a fix lasts: until then somebody has looked at the application, or at the rule.
const fixFor = 90 * 24 * time.Hour

// maxExamples bounds the events that are named.
const maxExamples = 5

// Suggest proposes rules, the most useful first.
func Suggest(f Facts) ([]Suggestion, error) {
	groups, people := sortEvents(f)
	var out []Suggestion
	propose := func(s Suggestion) {
		if !slices.Contains(f.Rules, s.ID) && !slices.ContainsFunc(out, func(o Suggestion) bool { return o.ID == s.ID }) {
			out = append(out, s)
		}
	}
	for _, g := range groups {
		if s, ok := g.fix(f.Now); ok {
			if err := s.reach(f.Events, people); err != nil {
				return nil, err
			}
			propose(s)
		}
		if s, ok := g.patch(); ok {
			propose(s)
		}
	}
	for _, s := range slices.Concat(f.limits(), f.masks()) {
		propose(s)
	}
	for i := range out {
		out[i].Blast.Of = len(f.Events)
	}
	order := []Purpose{FalsePositive, VirtualPatch, RateLimit, Mask}
	slices.SortStableFunc(out, func(a, b Suggestion) int {
		return cmp.Or(cmp.Compare(slices.Index(order, a.Purpose), slices.Index(order, b.Purpose)), cmp.Compare(b.Blast.Events, a.Blast.Events), cmp.Compare(a.ID, b.ID))
	})
	return out, nil
}

// reach counts the events that the rule of a fix takes out.
func (s *Suggestion) reach(events []fleet.Event, people map[string]bool) error {
	touches, err := rules.Suppresses(s.Spec)
	if err != nil {
		return fmt.Errorf("suggestion %s: %w", s.ID, err)
	}
	for _, e := range events {
		if touches(e) {
			s.Blast.Events++
			if !people[e.ClientIP] || attackLike(e) {
				s.Blast.Attacks++
			}
		}
	}
	return nil
}

// identify names a suggestion by what its rule says.
func (s *Suggestion) identify() {
	spec := s.Spec
	spec.ExpiresAt, spec.Comment = time.Time{}, ""
	b, _ := json.Marshal(spec) // a spec has nothing that cannot be encoded
	sum := sha256.Sum256(b)
	s.ID = fleet.RuleID("advice-" + hex.EncodeToString(sum[:5]))
}

// guessed are places at which an application is told a password or a code, by their last name.
var guessed = regexp.MustCompile(`(?i)/(log-?in|sign-?in|auth\w*|sessions?|passwords?|reset\w*|forgot\w*|tokens?|otp|verify\w*|2fa|mfa|register|sign-?up)/?$`)

// limits are for places where an attacker could try one password after the other, and where people are slower.
func (f Facts) limits() (out []Suggestion) {
	for _, host := range slices.Sorted(maps.Keys(f.Endpoints)) {
		for _, e := range f.Endpoints[host] {
			if e.Method != "POST" || !guessed.MatchString(e.Path) || e.Requests < minClean || float64(e.OverRate) > maxHasty*float64(e.Requests) {
				continue
			}
			s := Suggestion{
				Purpose: RateLimit, Blast: Blast{Requests: e.OverRate},
				Spec: fleet.RuleSpec{
					Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: fleet.HumanRequestsPerMinute, PerSeconds: 60}, Comment: "passwords could be guessed here",
					Conditions: []fleet.RuleCondition{
						{Type: fleet.MatchEqual, Point: "host", Value: string(host)}, {Type: fleet.MatchEqual, Point: "uri", Value: e.Path}, {Type: fleet.MatchEqual, Point: "method", Value: e.Method},
					},
				},
				Evidence: []string{
					fmt.Sprintf("%s %s%s is told passwords or codes, by its name: nobody should try many", e.Method, host, e.Path),
					fmt.Sprintf("of %d ordinary requests %d came from a client that sent more than %d within a minute", e.Requests, e.OverRate, fleet.HumanRequestsPerMinute),
				},
			}
			s.identify()
			out = append(out, s)
		}
	}
	return out
}

// masks are for what looks like credentials and is not hidden.
func (f Facts) masks() (out []Suggestion) {
	for _, host := range slices.Sorted(maps.Keys(f.Endpoints)) {
		for _, e := range f.Endpoints[host] {
			at := mask.Endpoint{Host: host, Method: e.Method, Path: e.Path}
			for _, p := range e.Parameters {
				at.Parameters = []fleet.Point{p.Point}
				for _, gap := range f.Masks.Coverage([]mask.Endpoint{at}) {
					s := Suggestion{
						Purpose: Mask,
						Spec:    fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"any", gap.Name}}, Comment: "looks like a credential (" + gap.Word + ")"},
						Evidence: []string{
							fmt.Sprintf("%s %s%s takes %q, which looks like a credential or personal data (%s)", e.Method, host, e.Path, gap.Name, gap.Word),
							fmt.Sprintf("%d ordinary requests had it, and no mask hides it", p.Requests()),
						},
					}
					s.identify()
					out = append(out, s)
				}
			}
		}
	}
	return out
}
