package usage

import (
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

const (
	// maxDepth bounds the components of a path that are told apart, maxChildren the names below one place: where there are
	// more, they are values, such as the titles of articles.
	maxDepth, maxChildren = 8, 30
	// maxCandidates bounds the parameters of an endpoint, with those that too few clients sent so far.
	maxCandidates = 2 * fleet.MaxEndpointParameters
	// other stands for all that differs from request to request.
	other = "*"
)

// place is a component of a path, with what is below it.
type place struct {
	children map[string]*place
	// crowded: there were too many names below, and new ones are values.
	crowded   bool
	endpoints map[string]*endpoint
}

// count counts one request.
func (h *host) count(client uint64, r Request) {
	h.fresh = true
	path := strings.Split(strings.Trim(r.Parsed.Location().Forward, "/"), "/")
	// Masks cost more than all else here, and are asked for new names alone.
	masker := sync.OnceValue(func() *mask.Masker { return r.Masks().Apply(r.Parsed) })
	shown := sync.OnceValue(func() []string {
		return strings.Split(strings.Trim(masker().Path(r.Parsed.Location().Forward), "/"), "/")
	})
	at := h.root
	for i, component := range path[:min(len(path), maxDepth)] {
		if component != "" {
			at = at.child(component, func() bool { return h.hidden(len(shown()) != len(path) || shown()[i] != component) })
		}
	}
	method := r.Parsed.Input().Method
	e := at.endpoint(method)
	if method != "GET" && method != "HEAD" && method != "OPTIONS" && h.pace.hasty(visit{client, e}, time.Now()) {
		e.hasty++
	}
	e.count(client, r.Parsed, func(name string) bool { return h.hidden(masker().String(name) != name) })
}

// hidden counts a new name, unless it is masked.
func (h *host) hidden(masked bool) bool {
	if !masked {
		h.names++
	}
	return masked
}

// child is the place below p by the name of a component, or by that of all others.
func (p *place) child(component string, masked func() bool) *place {
	if c := p.children[component]; c != nil {
		return c
	}
	if p.children == nil {
		p.children = map[string]*place{}
	}
	if p.crowded || !isName(component) || masked() {
		component = other
	} else if len(p.children) >= maxChildren {
		p.fold()
		component = other
	}
	if p.children[component] == nil {
		p.children[strings.Clone(component)] = &place{} // a part of the URI would keep the whole request
	}
	return p.children[component]
}

// fold makes one of the places below p that are only read, and have nothing below: pages. If that is not enough, the rest
// are values too.
func (p *place) fold() {
	p.crowded = true
	for _, all := range []bool{false, true} {
		if len(p.children) <= maxChildren/2 {
			return
		}
		for name, c := range p.children {
			if name == other || !all && !c.page() {
				continue
			}
			delete(p.children, name)
			if p.children[other] == nil {
				p.children[other] = &place{}
			}
			p.children[other].merge(c)
		}
	}
}

func (p *place) page() bool {
	for method := range p.endpoints {
		if method != "GET" && method != "HEAD" {
			return false
		}
	}
	return len(p.children) == 0
}

func (p *place) merge(o *place) {
	for method, e := range o.endpoints {
		p.endpoint(method).merge(e)
	}
	for name, c := range o.children {
		if p.children == nil {
			p.children = map[string]*place{}
		}
		if p.children[name] == nil {
			p.children[name] = c
			continue
		}
		p.children[name].merge(c)
	}
}

func (p *place) endpoint(method string) *endpoint {
	if p.endpoints == nil {
		p.endpoints = map[string]*endpoint{}
	}
	if e := p.endpoints[method]; e != nil {
		return e
	}
	if !knownMethods[method] {
		method = other
	}
	if p.endpoints[method] == nil {
		p.endpoints[method] = &endpoint{parameters: map[string]*parameter{}}
	}
	return p.endpoints[method]
}

var knownMethods = map[string]bool{"GET": true, "HEAD": true, "POST": true, "PUT": true, "PATCH": true, "DELETE": true, "OPTIONS": true}

// walk visits p and all that is below.
func (p *place) walk(path string, visit func(string, *place)) {
	if path == "" {
		visit("/", p)
	} else {
		visit(path, p)
	}
	for name, c := range p.children {
		c.walk(path+"/"+name, visit)
	}
}

// endpoint is a method at a place.
type endpoint struct {
	requests   uint64
	hasty      uint64
	clients    crowd
	parameters map[string]*parameter
}

// parameter is where an endpoint takes values.
type parameter struct {
	use     fleet.ParameterUsage
	clients crowd
}

func (e *endpoint) count(client uint64, r *request.Request, masked func(string) bool) {
	e.requests++
	e.clients.add(client)
	seen := map[string]bool{}
	for _, v := range r.All() {
		point, ok := parameterPoint(v.Point)
		if !ok {
			continue
		}
		key := request.PointString(point)
		if seen[key] {
			continue // a list of values, or a duplicate
		}
		seen[key] = true
		p := e.parameters[key]
		if p == nil {
			if !named(point) || masked(key) || !e.room() {
				continue
			}
			p = &parameter{use: fleet.ParameterUsage{Point: copied(point)}}
			e.parameters[key] = p
		}
		p.clients.add(client)
		switch kindOf(v.Value) {
		case number:
			p.use.Numbers++
		case word:
			p.use.Words++
		case text:
			p.use.Texts++
		case nothing:
		}
	}
}

// copied is a point that keeps nothing of the request that it was found in.
func copied(p fleet.Point) fleet.Point {
	out := make(fleet.Point, len(p))
	for i, step := range p {
		for _, s := range step {
			out[i] = append(out[i], strings.Clone(s))
		}
	}
	return out
}

// room makes some for another parameter, of those that too few clients sent.
func (e *endpoint) room() bool {
	if len(e.parameters) < maxCandidates {
		return true
	}
	for key, p := range e.parameters {
		if !p.clients.many() {
			delete(e.parameters, key)
		}
	}
	return len(e.parameters) < maxCandidates
}

func (e *endpoint) merge(o *endpoint) {
	e.requests += o.requests
	e.hasty += o.hasty
	for _, client := range o.clients {
		if client != 0 {
			e.clients.add(client)
		}
	}
	for key, from := range o.parameters {
		p := e.parameters[key]
		if p == nil {
			if e.room() {
				e.parameters[key] = from
			}
			continue
		}
		p.use.Numbers += from.use.Numbers
		p.use.Words += from.use.Words
		p.use.Texts += from.use.Texts
		for _, client := range from.clients {
			if client != 0 {
				p.clients.add(client)
			}
		}
	}
}
