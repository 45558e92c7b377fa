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

// What tells people from scanners. People repeat what an application has them do: they stay at few parameters, and are found
// under few types. Scanners try everything.
const (
	maxPoints = 3
	maxTypes  = 2
	// minPeople is how many people a fix needs: one may be an attacker with patience.
	minPeople = 4
	// minShare is the share of clients who are people, and that of payloads that read like text.
	minShare = 0.8
	// minClean is how many ordinary requests must have had a parameter before its kind is believed.
	minClean = 100
	// maxHasty is the share of ordinary requests that a rate limit may refuse.
	maxHasty = 0.01
	// minHits is how many attacks a virtual patch needs.
	minHits = 3
)

// group are the events at one parameter of one endpoint.
type group struct {
	host     fleet.HostName
	endpoint fleet.EndpointUsage
	point    string
	events   []fleet.Event
	people   map[string]bool
}

// sortEvents puts events at the endpoints that ordinary requests use; others are not a part of the application. It also says
// which clients behave like people.
func sortEvents(f Facts) ([]*group, map[string]bool) {
	type trail struct {
		points map[string]bool
		types  map[fleet.AttackType]bool
		lost   bool
	}
	trails, groups := map[string]*trail{}, map[string]*group{}
	for _, e := range f.Events {
		t := trails[e.ClientIP]
		if t == nil {
			t = &trail{points: map[string]bool{}, types: map[fleet.AttackType]bool{}}
			trails[e.ClientIP] = t
		}
		endpoint, known := find(f.Endpoints[e.Host], e)
		t.lost = t.lost || !known || e.Type == fleet.AttackScanner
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
	people := map[string]bool{}
	for client, t := range trails {
		people[client] = !t.lost && len(t.points) <= maxPoints && len(t.types) <= maxTypes
	}
	sorted := make([]*group, 0, len(groups))
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		groups[key].people = people
		sorted = append(sorted, groups[key])
	}
	return sorted, people
}

// find returns the endpoint that an event was at: the one with the fewest wildcards.
func find(endpoints []fleet.EndpointUsage, e fleet.Event) (best fleet.EndpointUsage, ok bool) {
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

// with are the events of g in which a rule found something.
func (g *group) with(rule string) *group {
	part := *g
	part.events = slices.DeleteFunc(slices.Clone(g.events), func(e fleet.Event) bool {
		return !slices.ContainsFunc(e.Rules, func(r fleet.MatchedRule) bool { return r.ID == rule })
	})
	return &part
}

// written is what speaks for events being what people write.
type written struct{ clients, people, texts, payloads, different, refused int }

func (g *group) written() written {
	clients, payloads, w := map[string]bool{}, map[string]bool{}, written{}
	for _, e := range g.events {
		if !clients[e.ClientIP] && g.people[e.ClientIP] {
			w.people++
		}
		clients[e.ClientIP] = true
		if len(e.Payloads) > 0 {
			w.payloads++
			payloads[e.Payloads[0]] = true
			if !attackLike(e) {
				w.texts++
			}
		}
		if e.Status == fleet.Monitored && e.ResponseStatus >= 400 {
			w.refused++
		}
	}
	w.clients, w.different = len(clients), len(payloads)
	return w
}

// byPeople says that it is. People write differently; many clients with one payload are one attacker.
func (w written) byPeople(events int) bool {
	return w.people >= minPeople && share(w.people, w.clients) >= minShare && w.payloads > 0 && share(w.texts, w.payloads) >= minShare &&
		w.different >= min(minPeople, w.payloads) && share(w.refused, events) <= 1-minShare
}

// fix proposes that findings in what people write do not count.
func (g *group) fix(now time.Time) (Suggestion, bool) {
	var wrong []string
	for _, id := range g.rules() {
		if part := g.with(id); part.written().byPeople(len(part.events)) {
			wrong = append(wrong, id)
		}
	}
	point, _, ok := g.parameter()
	if len(wrong) == 0 || !ok {
		return Suggestion{}, false
	}
	part := *g
	part.events = slices.DeleteFunc(slices.Clone(g.events), func(e fleet.Event) bool {
		return !slices.ContainsFunc(e.Rules, func(r fleet.MatchedRule) bool { return slices.Contains(wrong, r.ID) })
	})
	w := part.written()
	s := Suggestion{
		Purpose: FalsePositive, Examples: part.examples(),
		Spec: fleet.RuleSpec{
			Kind: fleet.RuleDisableRule, Rules: wrong, Point: point, Conditions: g.conditions(), ExpiresAt: now.Add(fixFor).UTC().Truncate(time.Second),
			Comment: fmt.Sprintf("false positives of %d clients at %s", w.people, g.point),
		},
		Evidence: []string{
			fmt.Sprintf("%d events at %s of %s %s%s, of %d clients; %d of these were found at few other places", len(part.events), g.point, g.endpoint.Method, g.host, g.endpoint.Path, w.clients, w.people),
			fmt.Sprintf("%d of %d payloads read like text, and %d differ", w.texts, w.payloads, w.different),
			fmt.Sprintf("%d ordinary requests used this endpoint", g.endpoint.Requests),
		},
	}
	s.identify()
	return s, true
}

// patch proposes to stop attacks that reach the application.
func (g *group) patch() (Suggestion, bool) {
	all, attacks := map[fleet.AttackType]int{}, map[fleet.AttackType]int{}
	for _, e := range g.events {
		all[e.Type]++
		if attackLike(e) {
			attacks[e.Type]++
		}
	}
	var passed []fleet.Event
	types := map[fleet.AttackType]bool{}
	for _, e := range g.events {
		// Where people are found under the same type, a patch would stop them too.
		if e.Status == fleet.Monitored && e.ResponseStatus < 400 && attackLike(e) && share(attacks[e.Type], all[e.Type]) >= minShare {
			passed = append(passed, e)
			types[e.Type] = true
		}
	}
	point, use, ok := g.parameter()
	if len(passed) < minHits || !ok {
		return Suggestion{}, false
	}
	s := Suggestion{
		Purpose: VirtualPatch, Examples: (&group{events: passed}).examples(), Blast: Blast{Events: len(passed), Attacks: len(passed)},
		Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: point, Conditions: g.conditions(), Comment: fmt.Sprintf("%d attacks were answered at %s", len(passed), g.point)},
		Evidence: []string{
			fmt.Sprintf("%d attacks at %s of %s %s%s were not blocked, and the application answered them", len(passed), g.point, g.endpoint.Method, g.host, g.endpoint.Path),
		},
	}
	if use.Words+use.Texts == 0 && use.Numbers >= minClean {
		s.Spec.Pattern = `[^0-9.+-]`
		s.Evidence = append(s.Evidence, fmt.Sprintf("all of %d ordinary requests had a number there: anything else is stopped", use.Numbers))
	} else {
		s.Spec.AttackTypes = slices.Sorted(maps.Keys(types))
		s.Evidence = append(s.Evidence, fmt.Sprintf("nothing was found in %d ordinary requests with this parameter", use.Requests()))
	}
	s.identify()
	return s, true
}

// parameter is the point of g as rules have it, and how it is used.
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
	return []fleet.RuleCondition{{Type: fleet.MatchEqual, Point: "host", Value: string(g.host)}, {Type: fleet.MatchEqual, Point: "uri", Value: g.endpoint.Path}}
}

// rules are the ids that were found here.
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
	for _, e := range slices.SortedFunc(slices.Values(g.events), func(a, b fleet.Event) int { return cmp.Or(b.Time.Compare(a.Time), cmp.Compare(a.ID, b.ID)) }) {
		if len(out) < maxExamples {
			out = append(out, e.ID)
		}
	}
	return out
}

func share(part, of int) float64 { return float64(part) / float64(max(1, of)) }

// weapons are what attacks have and texts seldom: the parts of a payload that do something.
var weapons = regexp.MustCompile(`(?i)'\s*(or|and)\s+['\d(]|'\s*;|--\s*$|union\s+(all\s+)?select\s+[\w(*,'"]+\s*,|sleep\s*\(|benchmark\s*\(|waitfor\s+delay|information_schema|extractvalue|<script|javascript:|\bon\w+\s*=|<svg|<iframe|alert\s*\(|\.\./|/etc/(passwd|shadow)|/bin/|\$\(|\$\{|\{\{|;\s*(cat|id|wget|curl|ls|ping|nc)\b|\|\s*(cat|id|sh|nc)\b|<!entity|php://|file://|%00|__proto__|\$(ne|gt|where)\b`)

// attackLike says that the payload of e does something, or is not written as people write.
func attackLike(e fleet.Event) bool {
	if slices.ContainsFunc(e.Payloads, weapons.MatchString) {
		return true
	}
	for _, p := range e.Payloads {
		letters, signs := 0, 0
		for _, r := range p {
			switch {
			case r == ' ' || r == '\n' || r == '.' || r == ',' || r == '*':
			case r < '0' || r > '9' && r < 'A' || r > 'Z' && r < 'a' || r > 'z' && r < 0x80:
				signs++
			default:
				letters++
			}
		}
		if signs > letters/2 {
			return true
		}
	}
	return false
}
