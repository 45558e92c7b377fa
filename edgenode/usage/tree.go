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
	// maxDepth limits the path segments that are tracked. maxChildren limits the names under one segment. Further names
	// are treated as values, such as article titles, and are counted under the wildcard.
	maxDepth, maxChildren = 8, 30
	// maxCandidates limits an endpoint's parameters, including those that too few clients have sent so far.
	maxCandidates = 2 * fleet.MaxEndpointParameters
	// wildcard replaces path segments and methods that vary between requests.
	wildcard = "*"
)

// pathNode is a node in the tree of path segments.
type pathNode struct {
	children map[string]*pathNode
	// overflowed reports that the node had too many children, so new segments are treated as values.
	overflowed bool
	endpoints  map[string]*endpoint
}

// count records a request.
func (h *host) count(client uint64, r Request) {
	h.dirty = true
	path := strings.Split(strings.Trim(r.Parsed.Location().Forward, "/"), "/")
	// Masking is the most expensive step, so it runs lazily and only for new names.
	masker := sync.OnceValue(func() *mask.Masker { return r.Masks().Apply(r.Parsed) })
	maskedPath := sync.OnceValue(func() []string {
		return strings.Split(strings.Trim(masker().Path(r.Parsed.Location().Forward), "/"), "/")
	})
	node := h.root
	for i, component := range path[:min(len(path), maxDepth)] {
		if component != "" {
			node = node.child(component, func() bool {
				return h.countUnlessMasked(len(maskedPath()) != len(path) || maskedPath()[i] != component)
			})
		}
	}
	method := r.Parsed.Input().Method
	e := node.endpoint(method)
	if method != "GET" && method != "HEAD" && method != "OPTIONS" && h.rates.exceeds(visit{client, e}, time.Now()) {
		e.overRate++
	}
	e.count(client, r.Parsed, func(name string) bool { return h.countUnlessMasked(masker().String(name) != name) })
}

// countUnlessMasked counts a new name unless it is masked, and returns masked.
func (h *host) countUnlessMasked(masked bool) bool {
	if !masked {
		h.names++
	}
	return masked
}

// child returns the child of p for a path segment, or the wildcard child if the segment is not a name.
func (p *pathNode) child(component string, masked func() bool) *pathNode {
	if c := p.children[component]; c != nil {
		return c
	}
	if p.children == nil {
		p.children = map[string]*pathNode{}
	}
	if p.overflowed || !isName(component) || masked() {
		component = wildcard
	} else if len(p.children) >= maxChildren {
		p.fold()
		component = wildcard
	}
	if p.children[component] == nil {
		p.children[strings.Clone(component)] = &pathNode{} // a substring of the URI would retain the whole request
	}
	return p.children[component]
}

// fold makes room in p by merging children into the wildcard. It starts with the leaves that received only GET and HEAD
// requests, which are probably pages. If that is not enough, it merges all children.
func (p *pathNode) fold() {
	p.overflowed = true
	for _, all := range []bool{false, true} {
		if len(p.children) <= maxChildren/2 {
			return
		}
		for name, c := range p.children {
			if name == wildcard || !all && !c.isPage() {
				continue
			}
			delete(p.children, name)
			if p.children[wildcard] == nil {
				p.children[wildcard] = &pathNode{}
			}
			p.children[wildcard].merge(c)
		}
	}
}

func (p *pathNode) isPage() bool {
	for method := range p.endpoints {
		if method != "GET" && method != "HEAD" {
			return false
		}
	}
	return len(p.children) == 0
}

func (p *pathNode) merge(o *pathNode) {
	for method, e := range o.endpoints {
		p.endpoint(method).merge(e)
	}
	for name, c := range o.children {
		if p.children == nil {
			p.children = map[string]*pathNode{}
		}
		if p.children[name] == nil {
			p.children[name] = c
			continue
		}
		p.children[name].merge(c)
	}
}

func (p *pathNode) endpoint(method string) *endpoint {
	if p.endpoints == nil {
		p.endpoints = map[string]*endpoint{}
	}
	if e := p.endpoints[method]; e != nil {
		return e
	}
	if !knownMethods[method] {
		method = wildcard
	}
	if p.endpoints[method] == nil {
		p.endpoints[method] = &endpoint{parameters: map[string]*parameter{}}
	}
	return p.endpoints[method]
}

var knownMethods = map[string]bool{
	"GET": true, "HEAD": true, "POST": true, "PUT": true, "PATCH": true, "DELETE": true, "OPTIONS": true,
}

// walk visits p and its descendants.
func (p *pathNode) walk(path string, visit func(string, *pathNode)) {
	if path == "" {
		visit("/", p)
	} else {
		visit(path, p)
	}
	for name, c := range p.children {
		c.walk(path+"/"+name, visit)
	}
}

// endpoint counts the requests for one method and path.
type endpoint struct {
	requests   uint64
	overRate   uint64
	clients    clientSet
	parameters map[string]*parameter
}

// parameter counts the values of one endpoint parameter.
type parameter struct {
	use     fleet.ParameterUsage
	clients clientSet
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
			continue // a list of values or a duplicate
		}
		seen[key] = true
		p := e.parameters[key]
		if p == nil {
			if !hasPlausibleNames(point) || masked(key) || !e.makeRoom() {
				continue
			}
			p = &parameter{use: fleet.ParameterUsage{Point: clonePoint(point)}}
			e.parameters[key] = p
		}
		p.clients.add(client)
		switch kindOf(v.Value) {
		case kindNumber:
			p.use.Numbers++
		case kindWord:
			p.use.Words++
		case kindText:
			p.use.Texts++
		case kindEmpty:
		}
	}
}

// clonePoint deep-copies p, so the result does not retain the request.
func clonePoint(p fleet.Point) fleet.Point {
	out := make(fleet.Point, len(p))
	for i, step := range p {
		for _, s := range step {
			out[i] = append(out[i], strings.Clone(s))
		}
	}
	return out
}

// makeRoom reports whether another parameter fits, after evicting those that too few clients have sent if necessary.
func (e *endpoint) makeRoom() bool {
	if len(e.parameters) < maxCandidates {
		return true
	}
	for key, p := range e.parameters {
		if !p.clients.isFull() {
			delete(e.parameters, key)
		}
	}
	return len(e.parameters) < maxCandidates
}

func (e *endpoint) merge(o *endpoint) {
	e.requests += o.requests
	e.overRate += o.overRate
	for _, client := range o.clients {
		if client != 0 {
			e.clients.add(client)
		}
	}
	for key, from := range o.parameters {
		p := e.parameters[key]
		if p == nil {
			if e.makeRoom() {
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
