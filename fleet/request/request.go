package request

import (
	"net/http"
	"net/netip"

	"github.com/edgefleet/edgefleet/fleet"
)

// Input is a request as the edge received it. Parse does not modify it.
type Input struct {
	Method, Scheme, Proto, Host string
	// URI is the raw request target.
	URI    string
	Header http.Header
	// Body is the inspected prefix of the body.
	Body []byte
	// Truncated reports that the body is longer than the inspected prefix.
	Truncated bool
	ClientIP  netip.Addr
	// Instance names the application instance that the host belongs to; it may be empty.
	Instance string
	// PreservePath reports that the origin receives the path with its dot segments.
	PreservePath bool
}

// Value is the content of a request at one point.
type Value struct {
	// Point is the parser chain that leads to the value, such as [["post"],["json_doc"],["hash","password"]].
	Point fleet.Point
	// Name is the parameter's or header's name, empty if the point has none.
	Name string
	// Raw is the value as it was sent, and Value its decoded form.
	Raw, Value string
}

// Problem is a part of a request that was not parsed.
type Problem struct {
	// Point is the parent whose content was omitted, in full or in part.
	Point  fleet.Point
	Reason Reason
}

// Reason identifies why part of a request was not parsed.
type Reason string

// Reasons for a Problem.
const (
	// ReasonTruncated means that the body is longer than the inspected prefix.
	ReasonTruncated Reason = "truncated"
	// ReasonUnparsable means that the content is not in its declared format.
	ReasonUnparsable Reason = "unparsable"
	// ReasonNoParser means that the body's content type or encoding is unsupported.
	ReasonNoParser Reason = "no_parser"
	// ReasonTooManyValues means that Limits.Values or the budget for nested values was exceeded.
	ReasonTooManyValues Reason = "too_many_values"
	// ReasonTooDeep means that Limits.Depth was exceeded.
	ReasonTooDeep Reason = "too_deep"
	// ReasonTooLong means that Limits.ValueBytes was exceeded.
	ReasonTooLong Reason = "too_long"
	// ReasonDecompressedTooLong means that decompressed data exceeded Limits.Inflated or 100 times the compressed size. Its prefix
	// is still parsed.
	ReasonDecompressedTooLong Reason = "decompressed_too_long"
	// ReasonEntities means that a document declares XML entities, which are never expanded.
	ReasonEntities Reason = "xml_entities"
	// ReasonAmbiguousPath means that origins may interpret the path differently (Location.Ambiguous).
	ReasonAmbiguousPath Reason = "ambiguous_path"
)

// Reasons lists all values of Reason.
var Reasons = []Reason{
	ReasonTruncated, ReasonUnparsable, ReasonNoParser, ReasonTooManyValues, ReasonTooDeep, ReasonTooLong,
	ReasonDecompressedTooLong, ReasonEntities,
	ReasonAmbiguousPath,
}

// Limits restricts parsing. Zero fields take their values from DefaultLimits.
type Limits struct {
	// Depth is the maximum length of a point.
	Depth int
	// Values is the maximum number of values per request.
	Values int
	// ValueBytes is the maximum size of a value that is parsed further. It does not apply to the raw body.
	ValueBytes int
	// Inflated is the maximum total size of decompressed data per request, in bytes.
	Inflated int
}

// Request is a parsed request. It is immutable and safe for concurrent use.
type Request struct {
	in       Input
	lim      Limits
	values   []Value
	problems []Problem
	// plain holds the point of each value without the array elements that number duplicates.
	plain []fleet.Point
	// parsed holds, for each value, a bit mask of the formats in which it was parsed.
	parsed   []uint16
	location Location
	// literal is the result of Literal.
	literal *Request
	query   string
}

// Input returns the input that was parsed.
func (r *Request) Input() Input { return r.in }

// All returns every value in request order: the request line, the headers, then the body. The caller must not modify
// the result.
func (r *Request) All() []Value { return r.values }

// Problems returns the parts that were not parsed, in request order.
func (r *Request) Problems() []Problem { return r.problems }
