package advice

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Thresholds that distinguish benign clients from scanners. A benign client triggers few attack types at few
// parameters, while a scanner probes many.
const (
	maxPoints = 3
	maxTypes  = 2
	// minBenignClients is the number of benign clients that an exclusion requires. A single client could be a slow
	// attacker.
	minBenignClients = 4
	// minShare is the share of clients that must be benign, and of payloads that must look like text, for an exclusion.
	// It is also the share of events that must look like attacks for a virtual patch.
	minShare = 0.8
	// minClean is the number of legitimate requests needed to trust the usage statistics of an endpoint or parameter.
	minClean = 100
	// maxLimitedShare is the share of legitimate requests that a suggested rate limit may reject.
	maxLimitedShare = 0.01
	// minHits is the number of attacks that a virtual patch requires.
	minHits = 3
)

// group holds the events at one parameter of one endpoint.
type group struct {
	host          fleet.HostName
	endpoint      fleet.EndpointUsage
	point         string
	events        []fleet.Event
	benignClients map[string]bool
}

// groupEvents groups events by endpoint and parameter, ignoring endpoints that have no legitimate traffic. It also
// returns the set of clients that behave benignly.
func groupEvents(f Facts) ([]*group, map[string]bool) {
	type activity struct {
		points   map[string]bool
		types    map[fleet.AttackType]bool
		scanning bool
	}
	activities, groups := map[string]*activity{}, map[string]*group{}
	for _, e := range f.Events {
		t := activities[e.ClientIP]
		if t == nil {
			t = &activity{points: map[string]bool{}, types: map[fleet.AttackType]bool{}}
			activities[e.ClientIP] = t
		}
		endpoint, known := findEndpoint(f.Endpoints[e.Host], e)
		t.scanning = t.scanning || !known || e.Type == fleet.AttackScanner
		t.types[e.Type] = true
		t.points[string(e.Host)+" "+endpoint.Path+" "+e.Point] = true
		if !known || e.Point == "" {
			continue
		}
		key := strings.Join([]string{string(e.Host), endpoint.Method, endpoint.Path, e.Point}, " ")
		if groups[key] == nil {
			groups[key] = &group{host: e.Host, endpoint: endpoint, point: e.Point}
		}
		groups[key].events = append(groups[key].events, e)
	}
	benignClients := map[string]bool{}
	for client, t := range activities {
		benignClients[client] = !t.scanning && len(t.points) <= maxPoints && len(t.types) <= maxTypes
	}
	sorted := make([]*group, 0, len(groups))
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		groups[key].benignClients = benignClients
		sorted = append(sorted, groups[key])
	}
	return sorted, benignClients
}

// findEndpoint returns the endpoint that matches e with the fewest wildcards.
func findEndpoint(endpoints []fleet.EndpointUsage, e fleet.Event) (best fleet.EndpointUsage, ok bool) {
	parts := strings.Split(strings.Trim(e.Path, "/"), "/")
	for _, u := range endpoints {
		shape := strings.Split(strings.Trim(u.Path, "/"), "/")
		same := u.Method == e.Method && len(shape) == len(parts)
		for i := 0; same && i < len(parts); i++ {
			same = shape[i] == "*" || shape[i] == parts[i]
		}
		if same && (!ok || strings.Count(u.Path, "*") < strings.Count(best.Path, "*")) {
			best, ok = u, true
		}
	}
	return best, ok
}

// filterByRule returns a copy of g with only the events that rule matched.
func (g *group) filterByRule(rule string) *group {
	part := *g
	part.events = slices.DeleteFunc(slices.Clone(g.events), func(e fleet.Event) bool {
		return !slices.ContainsFunc(e.Rules, func(r fleet.MatchedRule) bool { return r.ID == rule })
	})
	return &part
}

// groupStats holds the evidence that a group consists of false positives.
type groupStats struct{ clients, benignClients, texts, payloads, distinct, rejected int }

func (g *group) stats() groupStats {
	clients, payloads, w := map[string]bool{}, map[string]bool{}, groupStats{}
	for _, e := range g.events {
		if !clients[e.ClientIP] && g.benignClients[e.ClientIP] {
			w.benignClients++
		}
		clients[e.ClientIP] = true
		if len(e.Payloads) > 0 {
			w.payloads++
			payloads[e.Payloads[0]] = true
			if !isAttackLike(e) {
				w.texts++
			}
		}
		if e.Status == fleet.Monitored && e.ResponseStatus >= 400 {
			w.rejected++
		}
	}
	w.clients, w.distinct = len(clients), len(payloads)
	return w
}

// isFalsePositive reports whether the events look like legitimate input. It requires varied payloads, because many
// clients with the same payload are probably one attacker.
func (w groupStats) isFalsePositive(events int) bool {
	return w.benignClients >= minBenignClients && share(w.benignClients, w.clients) >= minShare && w.payloads > 0 &&
		share(w.texts, w.payloads) >= minShare &&
		w.distinct >= min(minBenignClients, w.payloads) && share(w.rejected, events) <= 1-minShare
}

// suggestExclusion suggests disabling the rules that cause false positives in g.
func (g *group) suggestExclusion(now time.Time) (Suggestion, bool) {
	var falsePositives []string
	for _, id := range g.rules() {
		if part := g.filterByRule(id); part.stats().isFalsePositive(len(part.events)) {
			falsePositives = append(falsePositives, id)
		}
	}
	point, _, ok := g.parameter()
	if len(falsePositives) == 0 || !ok {
		return Suggestion{}, false
	}
	part := *g
	part.events = slices.DeleteFunc(slices.Clone(g.events), func(e fleet.Event) bool {
		return !slices.ContainsFunc(e.Rules, func(r fleet.MatchedRule) bool { return slices.Contains(falsePositives, r.ID) })
	})
	w := part.stats()
	s := Suggestion{
		Purpose: FalsePositive, Examples: part.examples(),
		Spec: fleet.RuleSpec{
			Kind: fleet.RuleDisableRule, Rules: falsePositives, Point: point, Conditions: g.conditions(),
			ExpiresAt: now.Add(exclusionLifetime).UTC().Truncate(time.Second),
			Comment:   fmt.Sprintf("false positives from %d clients at %s", w.benignClients, g.point),
		},
		Evidence: []string{
			fmt.Sprintf("%d events at %s of %s %s%s from %d clients, %d of which triggered few other events",
				len(part.events), g.point, g.endpoint.Method, g.host, g.endpoint.Path, w.clients, w.benignClients),
			fmt.Sprintf("%d of %d payloads look like text, and %d are distinct", w.texts, w.payloads, w.distinct),
			fmt.Sprintf("%d legitimate requests used this endpoint", g.endpoint.Requests),
		},
	}
	s.assignID()
	return s, true
}

// suggestPatch suggests a virtual patch for attacks that reach the application.
func (g *group) suggestPatch() (Suggestion, bool) {
	all, attacks := map[fleet.AttackType]int{}, map[fleet.AttackType]int{}
	for _, e := range g.events {
		all[e.Type]++
		if isAttackLike(e) {
			attacks[e.Type]++
		}
	}
	var passed []fleet.Event
	types := map[fleet.AttackType]bool{}
	for _, e := range g.events {
		// If benign input triggers the same attack type, a patch would block it too.
		if e.Status == fleet.Monitored && e.ResponseStatus < 400 && isAttackLike(e) && share(attacks[e.Type],
			all[e.Type]) >= minShare {
			passed = append(passed, e)
			types[e.Type] = true
		}
	}
	point, use, ok := g.parameter()
	if len(passed) < minHits || !ok {
		return Suggestion{}, false
	}
	s := Suggestion{
		Purpose: VirtualPatch, Examples: (&group{events: passed}).examples(),
		BlastRadius: BlastRadius{Events: len(passed), Attacks: len(passed)},
		Spec: fleet.RuleSpec{
			Kind: fleet.RuleVPatch, Point: point, Conditions: g.conditions(),
			Comment: fmt.Sprintf("%d attacks reached the application at %s", len(passed), g.point),
		},
		Evidence: []string{
			fmt.Sprintf("%d attacks at %s of %s %s%s were not blocked, and the application accepted them", len(passed),
				g.point, g.endpoint.Method, g.host, g.endpoint.Path),
		},
	}
	if use.Words+use.Texts == 0 && use.Numbers >= minClean {
		s.Spec.Pattern = `[^0-9.+-]`
		s.Evidence = append(s.Evidence,
			fmt.Sprintf("all %d legitimate requests had a numeric value, so any other value is blocked", use.Numbers))
	} else {
		s.Spec.AttackTypes = slices.Sorted(maps.Keys(types))
		s.Evidence = append(s.Evidence,
			fmt.Sprintf("no attack was detected in %d legitimate requests with this parameter", use.Requests()))
	}
	s.assignID()
	return s, true
}

// parameter returns the point of g in rule form, and its usage statistics.
func (g *group) parameter() (fleet.Point, fleet.ParameterUsage, bool) {
	for _, p := range g.endpoint.Parameters {
		if request.PointString(p.Point) == g.point {
			return p.Point, p, true
		}
	}
	if name := g.events[0].Parameter; name != "" && !strings.Contains(name, "*") {
		return fleet.Point{{"any", name}}, fleet.ParameterUsage{}, true
	}
	return nil, fleet.ParameterUsage{}, false
}

func (g *group) conditions() []fleet.RuleCondition {
	return []fleet.RuleCondition{
		{Type: fleet.MatchEqual, Point: "host", Value: string(g.host)},
		{Type: fleet.MatchEqual, Point: "uri", Value: g.endpoint.Path},
	}
}

// rules returns the sorted IDs of the rules that matched in g.
func (g *group) rules() []string {
	ids := map[string]bool{}
	for _, e := range g.events {
		for _, r := range e.Rules {
			ids[r.ID] = true
		}
	}
	return slices.Sorted(maps.Keys(ids))
}

func (g *group) examples() (out []fleet.EventID) {
	for _, e := range slices.SortedFunc(slices.Values(g.events), func(a, b fleet.Event) int {
		return cmp.Or(b.Time.Compare(a.Time), cmp.Compare(a.ID, b.ID))
	}) {
		if len(out) < maxExamples {
			out = append(out, e.ID)
		}
	}
	return out
}

func share(part, total int) float64 { return float64(part) / float64(max(1, total)) }

// attackSyntax matches syntax that is common in attacks and rare in text.
var attackSyntax = regexp.MustCompile(
	`(?i)'\s*(or|and)\s+['\d(]|'\s*;|--\s*$|union\s+(all\s+)?select\s+[\w(*,'"]+\s*,|sleep\s*\(|benchmark\s*\(|waitfor\s+delay|information_schema|extractvalue|<script|javascript:|\bon\w+\s*=|<svg|<iframe|alert\s*\(|\.\./|/etc/(passwd|shadow)|/bin/|\$\(|\$\{|\{\{|;\s*(cat|id|wget|curl|ls|ping|nc)\b|\|\s*(cat|id|sh|nc)\b|<!entity|php://|file://|%00|__proto__|\$(ne|gt|where)\b`)

// isAttackLike reports whether a payload of e has attack syntax or too much punctuation to be text.
func isAttackLike(e fleet.Event) bool {
	if slices.ContainsFunc(e.Payloads, attackSyntax.MatchString) {
		return true
	}
	for _, p := range e.Payloads {
		letters, symbols := 0, 0
		for _, r := range p {
			switch {
			case r == ' ' || r == '\n' || r == '.' || r == ',' || r == '*':
			case r < '0' || r > '9' && r < 'A' || r > 'Z' && r < 'a' || r > 'z' && r < 0x80:
				symbols++
			default:
				letters++
			}
		}
		if symbols > letters/2 {
			return true
		}
	}
	return false
}
