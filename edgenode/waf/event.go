package waf

import (
	"slices"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// Limits of one event, in entries and bytes.
const (
	maxRules     = 32
	maxPath      = 2 << 10
	maxName      = 256
	maxShortText = 32
)

// findings combines the results of all rules.
type findings struct {
	// rules is the result of the tenant's rules, and tenantMatches holds their matches.
	rules         *rules.Result
	tenantMatches []rules.Match
	crs           crsResult
	// patches are the virtual patches that were triggered by other findings.
	patches []evidence
}

// hasEnforcedMatch reports whether a tenant rule that is not experimental matched.
func (f findings) hasEnforcedMatch() bool {
	return slices.ContainsFunc(f.tenantMatches, func(m rules.Match) bool { return !m.Experimental })
}

// isPatched reports whether a virtual patch blocks the request.
func (f findings) isPatched() bool {
	return len(f.patches) > 0 || slices.ContainsFunc(f.tenantMatches, func(m rules.Match) bool { return m.Patch })
}

// evidence is a single match attributed to an attack type.
type evidence struct {
	kind  fleet.AttackType
	rule  fleet.MatchedRule
	match mask.Match
	// experimental evidence is reported but does not affect the decision.
	experimental bool
}

func (f findings) evidence(r *request.Request) []evidence {
	var all []evidence
	for _, m := range f.tenantMatches {
		severity := "critical"
		if m.Experimental {
			severity = "notice"
		}
		all = append(all, evidence{
			kind: m.Type, rule: fleet.MatchedRule{ID: string(m.Rule), Message: m.Message, Severity: severity},
			match: mask.Match{
				Values: []request.Value{{Point: m.Point, Name: m.Parameter, Value: m.Value}}, Fragment: m.Payload,
			}, experimental: m.Experimental,
		})
	}
	for _, m := range f.crs.matches {
		all = append(all, evidence{kind: attackType(m.Rule()), match: locate(r, m), rule: fleet.MatchedRule{
			ID: strconv.Itoa(m.Rule().ID()), Message: staticMessage(m.Rule()), Severity: m.Rule().Severity().String(),
		}})
	}
	return append(all, f.patches...)
}

// buildEvents returns one masked event per attack type, in the order of fleet.AttackTypes.
func buildEvents(in Input, f findings, blocked bool, masks *mask.Set) []fleet.Event {
	all := f.evidence(in.Request)
	if len(all) == 0 {
		return nil
	}
	m := masks.Apply(in.Request)
	req := in.Request.Input()
	common := fleet.Event{
		Tenant: in.Tenant, Host: in.Host, Mode: in.Mode, Score: f.crs.score, Status: fleet.Monitored,
		MaskedPoints: m.Points(),
		Method:       truncate(m.String(req.Method), maxShortText), Protocol: truncate(m.String(req.Proto), maxShortText),
		Path: truncate(m.Path(rawPath(in.Request)), maxPath), ClientIP: in.ClientAddr.Addr().Unmap().String(),
		ClientPort: in.ClientAddr.Port(),
	}
	if blocked {
		common.Status = fleet.Blocked
	}
	var events []fleet.Event
	for _, kind := range fleet.AttackTypes {
		if ofKind := slices.DeleteFunc(slices.Clone(all), func(e evidence) bool { return e.kind != kind }); len(ofKind) > 0 {
			events = append(events, withEvidence(common, ofKind, m))
		}
	}
	return events
}

// DeniedEvent returns the event for a request that was blocked by an IP list or a rate limit rather than for its
// content.
func DeniedEvent(in Input, kind fleet.AttackType, rule fleet.MatchedRule) fleet.Event {
	return buildEvents(in, findings{patches: []evidence{{kind: kind, rule: rule}}}, true, masksFor(in))[0]
}

func rawPath(r *request.Request) string {
	for _, v := range r.At(fleet.Point{{"path"}}) {
		return v.Raw
	}
	return ""
}

// withEvidence completes event with the evidence of one attack type. The event names the most specific point.
func withEvidence(event fleet.Event, all []evidence, m *mask.Masker) fleet.Event {
	var (
		matches []mask.Match
		best    fleet.Point
	)
	for _, e := range all {
		if len(event.Rules) < maxRules && !slices.Contains(event.Rules, e.rule) {
			event.Rules = append(event.Rules, e.rule)
		}
		for _, v := range e.match.Values {
			if best == nil || specificity(v.Point) > specificity(best) {
				best = v.Point
			}
		}
		matches = append(matches, e.match)
	}
	event.Type, event.Payloads = all[0].kind, m.Excerpts(matches)
	if best != nil {
		point, parameter := m.Point(best)
		event.Point, event.Parameter = truncate(point, maxName), truncate(parameter, maxName)
	}
	return event
}

// specificity ranks points. A parameter is more specific than the request target that contains it.
func specificity(p fleet.Point) int {
	switch {
	case p[0][0] == "uri":
		return 1
	case len(p) == 1 && len(p[0]) == 1:
		return 2
	}
	return 3
}

// truncate shortens masked text to at most n bytes of valid UTF-8.
func truncate(s string, n int) string {
	return strings.ToValidUTF8(s[:min(len(s), n)], "")
}
