package request

import (
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Path returns the decoded path of the request target, without dot segments.
func (r *Request) Path() string { return r.location.Readings[0] }

// Location returns the possible interpretations of the path.
func (r *Request) Location() Location { return r.location }

// Literal returns the request's path points as seen by an origin that treats dot segments as ordinary names. It returns
// nil unless the origin receives dot segments (Input.PreservePath).
func (r *Request) Literal() *Request { return r.literal }

// Query returns the raw query of the request target.
func (r *Request) Query() string { return r.query }

// At returns the values at p. Repeated parameters match with or without their array index. Elements that end in _all
// match any name, and elements that end in _name select the names themselves. Parsers named in p run on demand, even if
// detection did not select them.
func (r *Request) At(p fleet.Point) []Value {
	p = Canonical(p)
	if len(p) == 0 {
		return nil
	}
	found := r.find(p)
	if more := r.parseOnDemand(p); more != nil {
		found = append(found, more.find(p)...)
	}
	return found
}

// Under returns the values at p and below it.
func (r *Request) Under(p fleet.Point) []Value {
	p = Canonical(p)
	if len(p) == 0 {
		return nil
	}
	found := r.under(p)
	if more := r.parseOnDemand(p); more != nil {
		found = append(found, more.under(p)...)
	}
	return found
}

func (r *Request) under(p fleet.Point) []Value {
	var found []Value
	for i, v := range r.values {
		if p[0][0] == "any" && matchesAnyName(p, v.Name) || Covers(p, v.Point) || Covers(p, r.plain[i]) {
			found = append(found, v)
		}
	}
	return found
}

// matchesAnyName reports whether name matches the "any" point p. It ignores case, because the name may be a header.
func matchesAnyName(p fleet.Point, name string) bool {
	return name != "" && strings.EqualFold(strings.TrimPrefix(name, "@"), p[0][1])
}

// parseOnDemand applies the parsers named in p to the values that were not yet parsed in those formats. It returns nil
// if there are none.
func (r *Request) parseOnDemand(p fleet.Point) *Request {
	var b *builder
	for k := 1; k < len(p); k++ {
		f := slices.Index(formatNames[:], p[k][0])
		if f < 0 {
			continue
		}
		for i, v := range r.values {
			if r.parsed[i]&(1<<f) != 0 || !matches(p[:k], v.Point) && !matches(p[:k], r.plain[i]) {
				continue
			}
			if b == nil {
				b = &builder{
					r: &Request{in: r.in, lim: r.lim}, lim: r.lim,
					reparseBudget: reparseFloor + reparseFactor*requestSize(r.in), inflateBudget: r.lim.Inflated, want: p,
				}
			}
			n := node{Value: v, plain: r.plain[i]}
			if len(v.Value) > r.lim.ValueBytes && !n.isWhole() {
				continue
			}
			if format(f) == formatMultipart {
				n.media = mediaOf(r.in.Header)
			}
			_, parse := format(f).parser()
			_ = parse(b, n) // a value in a different format yields no values
		}
	}
	if b == nil {
		return nil
	}
	return b.r
}

func (r *Request) find(p fleet.Point) []Value {
	if name, wildcard := elementName(p[len(p)-1][0]); wildcard == "_name" {
		return r.names(p, name)
	}
	var found []Value
	for i, v := range r.values {
		if p[0][0] == "any" && matchesAnyName(p, v.Name) || matches(p, v.Point) || matches(p, r.plain[i]) {
			found = append(found, v)
		}
	}
	return found
}

// names returns the names that occur at the last element of p.
func (r *Request) names(p fleet.Point, element string) []Value {
	seen := map[string]bool{}
	var found []Value
	n := len(p) - 1
	for _, q := range r.plain {
		if len(q) <= n || !matches(p[:n], q[:n]) || q[n][0] != element || len(q[n]) < 2 {
			continue
		}
		name := q[n][1]
		if key := PointString(q[:n+1]); !seen[key] {
			seen[key] = true
			found = append(found, Value{Point: q[:n+1], Name: name, Raw: name, Value: name})
		}
	}
	return found
}

// Matches reports whether p matches pattern. The pattern must be canonical, and may contain _all elements or be an
// "any" point.
func Matches(pattern, p fleet.Point) bool {
	if len(pattern) == 1 && pattern[0][0] == "any" {
		name := ""
		for _, e := range p {
			if len(e) == 2 && e[0] != "array" && e[0] != "path" && e[0] != "jwt" {
				name = e[1]
			}
		}
		return name != "" && matchesAnyName(pattern, name)
	}
	return matches(pattern, p)
}

func matches(pattern, p fleet.Point) bool {
	if len(pattern) != len(p) {
		return false
	}
	for i, e := range pattern {
		if e[0] == p[i][0] {
			if len(e) != len(p[i]) || len(e) == 2 && e[1] != p[i][1] {
				return false
			}
			continue
		}
		if name, all := strings.CutSuffix(e[0], "_all"); !all || name != p[i][0] || len(p[i]) < 2 {
			return false
		}
	}
	return true
}

// Attribute returns the first value of Attributes.
func (r *Request) Attribute(point string) (value string, present bool, err error) {
	values, err := r.Attributes(point)
	if err != nil || len(values) == 0 {
		return "", false, err
	}
	return values[0], true, nil
}

// Attributes returns the values that a rule condition compares. point is one of host, method, scheme, proto, uri,
// path[n], action_name, action_ext, query[name], header[NAME] or instance. An empty result means that the attribute is
// absent.
//
// The host is in lower case and has no port. uri yields the decoded path both with and without the raw query. Path
// attributes yield a value for each of Location.Readings.
func (r *Request) Attributes(point string) ([]string, error) {
	name, arg, err := splitAttribute(point)
	if err != nil {
		return nil, err
	}
	switch name {
	case "host":
		return nonEmpty(hostOnly(r.in.Host)), nil
	case "method":
		return nonEmpty(r.in.Method), nil
	case "scheme":
		return nonEmpty(r.in.Scheme), nil
	case "proto":
		return nonEmpty(r.in.Proto), nil
	case "instance":
		return nonEmpty(r.in.Instance), nil
	case "uri":
		var values []string
		for _, path := range r.location.Readings {
			if r.query != "" {
				values = append(values, path+"?"+r.query)
			}
			values = append(values, path)
		}
		return values, nil
	}
	p := fleet.Point{{name}}
	if arg != "" {
		p = fleet.Point{{name, arg}}
	}
	var values []string
	for _, v := range r.At(p) {
		values = append(values, v.Value)
	}
	return values, nil
}

// IsPathAttribute reports whether the value of a condition's point depends on the path.
func IsPathAttribute(point string) bool {
	name, _, _ := strings.Cut(point, "[")
	return name == "uri" || name == "path" || name == "action_name" || name == "action_ext"
}

// ValidateAttribute checks the point of a rule's condition.
func ValidateAttribute(point string) error {
	_, _, err := splitAttribute(point)
	return err
}

func splitAttribute(point string) (name, arg string, err error) {
	name, arg, bracket := strings.Cut(point, "[")
	if bracket {
		var closed bool
		if arg, closed = strings.CutSuffix(arg, "]"); !closed || arg == "" {
			return "", "", unknownAttribute(point)
		}
	}
	switch name {
	case "host", "method", "scheme", "proto", "uri", "action_name", "action_ext", "instance":
		if bracket {
			return "", "", unknownAttribute(point)
		}
		return name, "", nil
	case "path":
		if n, err := strconv.Atoi(arg); err != nil || n < 0 || strconv.Itoa(n) != arg {
			return "", "", unknownAttribute(point)
		}
		return name, arg, nil
	case "query", "get", "header":
		if !bracket {
			return "", "", unknownAttribute(point)
		}
		if name == "query" {
			name = "get"
		}
		return name, arg, nil
	}
	return "", "", unknownAttribute(point)
}

func unknownAttribute(point string) error {
	return fleet.Invalid("conditions",
		"unknown condition point %q: use host, method, scheme, proto, uri, path[n], action_name, action_ext, "+
			"query[name], header[NAME] or instance", point)
}

func hostOnly(s string) string {
	if h, _, err := net.SplitHostPort(s); err == nil {
		s = h
	}
	return strings.ToLower(strings.TrimSuffix(s, "."))
}

func nonEmpty(s string) []string {
	if s == "" {
		return nil
	}
	return []string{s}
}
