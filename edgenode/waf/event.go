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

// Bounds of one event, in entries and bytes.
const (
	maxRules     = 32
	maxPath      = 2 << 10
	maxName      = 256
	maxShortText = 32
)

// findings is what all rules together found.
type findings struct {
	// rules is what the tenant's rules say, own what they match.
	rules *rules.Found
	own   []rules.Match
	crs   inspection
	// patches are the virtual patches that stop what others found.
	patches []evidence
}

// decisive says that a rule of the tenant matched that is not experimental.
func (f findings) decisive() bool {
	return slices.ContainsFunc(f.own, func(m rules.Match) bool { return !m.Experimental })
}

// patched says that a virtual patch stops the request.
func (f findings) patched() bool {
	return len(f.patches) > 0 || slices.ContainsFunc(f.own, func(m rules.Match) bool { return m.Patch })
}

// evidence is one match under one attack type.
type evidence struct {
	kind  fleet.AttackType
	rule  fleet.MatchedRule
	match mask.Match
	// experimental evidence is reported and decides nothing.
	experimental bool
}

func (f findings) evidence(r *request.Request) []evidence {
	var all []evidence
	for _, m := range f.own {
		severity := "critical"
		if m.Experimental {
			severity = "notice"
		}
		all = append(all, evidence{
			kind: m.Type, rule: fleet.MatchedRule{ID: string(m.Rule), Message: m.Message, Severity: severity},
			match: mask.Match{Values: []request.Value{{Point: m.Point, Name: m.Parameter, Value: m.Value}}, Fragment: m.Payload}, experimental: m.Experimental,
		})
	}
	for _, m := range f.crs.matches {
		all = append(all, evidence{kind: attackType(m.Rule()), match: locate(r, m), rule: fleet.MatchedRule{
			ID: strconv.Itoa(m.Rule().ID()), Message: staticMessage(m.Rule()), Severity: m.Rule().Severity().String(),
		}})
	}
	return append(all, f.patches...)
}

// describe makes one masked event for each attack type, in the order of fleet.AttackTypes.
func describe(in Input, f findings, blocked bool, masks *mask.Set) []fleet.Event {
	all := f.evidence(in.Request)
	if len(all) == 0 {
		return nil
	}
	m := masks.Apply(in.Request)
	req := in.Request.Input()
	common := fleet.Event{
		Tenant: in.Tenant, Host: in.Host, Mode: in.Mode, Score: f.crs.score, Status: fleet.Monitored, MaskedPoints: m.Points(),
		Method: clip(m.String(req.Method), maxShortText), Protocol: clip(m.String(req.Proto), maxShortText),
		Path: clip(m.Path(path(in.Request)), maxPath), ClientIP: in.ClientAddr.Addr().Unmap().String(), ClientPort: in.ClientAddr.Port(),
	}
	if blocked {
		common.Status = fleet.Blocked
	}
	var events []fleet.Event
	for _, kind := range fleet.AttackTypes {
		if of := slices.DeleteFunc(slices.Clone(all), func(e evidence) bool { return e.kind != kind }); len(of) > 0 {
			events = append(events, withEvidence(common, of, m))
		}
	}
	return events
}

// Stopped describes a request that was blocked for where it came from, or how fast, and not for what is in it.
func Stopped(in Input, kind fleet.AttackType, rule fleet.MatchedRule) fleet.Event {
	return describe(in, findings{patches: []evidence{{kind: kind, rule: rule}}}, true, masks(in))[0]
}

func path(r *request.Request) string {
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
			if best == nil || specific(v.Point) > specific(best) {
				best = v.Point
			}
		}
		matches = append(matches, e.match)
	}
	event.Type, event.Payloads = all[0].kind, m.Excerpts(matches)
	if best != nil {
		point, parameter := m.Point(best)
		event.Point, event.Parameter = clip(point, maxName), clip(parameter, maxName)
	}
	return event
}

// specific ranks points: a parameter says more than the target that it is a part of.
func specific(p fleet.Point) int {
	switch {
	case p[0][0] == "uri":
		return 1
	case len(p) == 1 && len(p[0]) == 1:
		return 2
	}
	return 3
}

// clip shortens masked text to at most n bytes of valid UTF-8.
func clip(s string, n int) string {
	return strings.ToValidUTF8(s[:min(len(s), n)], "")
}
