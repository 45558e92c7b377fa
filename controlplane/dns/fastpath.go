package dns

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	headerSize = 12
	// maxLabel is the maximum length of a label.
	maxLabel = 63
	// Header flags. keptFlags (RD and CD) are copied from the query to the response.
	flagResponse, flagAuthoritative, flagTruncated = 1 << 15, 1 << 10, 1 << 9
	keptFlags                                      = 1<<8 | 1<<4
	// authenticData may be set in a query (RFC 6840) and is not copied.
	authenticData = 1 << 5
	// optSize is the size of an OPT record without options. namePointer is a compression pointer to the question name.
	optSize     = 11
	namePointer = 0xc000 | headerSize
)

// fastPath answers A and AAAA queries for host labels, which are nearly all queries, directly on the wire format. It
// writes the same response as answer to out, with almost no allocation, and does not retain query. ok is false for any
// other query or if out is too small.
func fastPath(src Source, ttl time.Duration, query, out []byte) (answer []byte, ok bool) {
	q, ok := parseAddrQuery(query)
	if !ok {
		return nil, false
	}
	var lower [maxLabel]byte
	zone := src.Zone()
	if !equalsZone(q.rest, zone) {
		return nil, false
	}
	label := lower[:len(q.label)]
	for i, b := range q.label {
		label[i] = lowerCase(b)
	}
	edges, exists := src.Label(string(label))
	if !exists {
		return nil, false
	}
	var addrs [maxAddrs]netip.Addr
	n, ok := pick(&addrs, edges, q.qtype)
	if !ok || n == 0 {
		return nil, false
	}
	for i := n - 1; i > 0; i-- { // rand.Shuffle without allocation
		j := rand.IntN(i + 1)
		addrs[i], addrs[j] = addrs[j], addrs[i]
	}
	return q.pack(query, out, addrs[:n], ttl)
}

// addrQuery is a query that fastPath can answer.
type addrQuery struct {
	// label is the first label. rest contains the remaining labels in wire format, without the root.
	label, rest []byte
	qtype       uint16
	flags       uint16
	// end is the offset after the question. edns reports whether an OPT record follows.
	end  int
	edns bool
}

// parseAddrQuery parses a query with a single A or AAAA question.
func parseAddrQuery(query []byte) (q addrQuery, ok bool) {
	if len(query) < headerSize+1 {
		return q, false
	}
	q.flags = binary.BigEndian.Uint16(query[2:])
	counts := binary.BigEndian.Uint64(query[4:])
	extra := counts & 0xffff
	if q.flags&^(keptFlags|authenticData) != 0 || counts>>16 != 1<<32 || extra > 1 {
		return q, false
	}
	offset := headerSize
	first := true
	for {
		size := int(query[offset])
		if size == 0 {
			break
		}
		if size > maxLabel || offset+1+size >= len(query) || offset+1+size-headerSize > 254 {
			return q, false
		}
		if first {
			q.label, first = query[offset+1:offset+1+size], false
			q.rest = query[offset+1+size:]
		}
		offset += 1 + size
	}
	if first || offset+5 > len(query) {
		return q, false
	}
	q.rest = q.rest[:offset-headerSize-1-len(q.label)]
	q.qtype, q.end = binary.BigEndian.Uint16(query[offset+1:]), offset+5
	class := binary.BigEndian.Uint16(query[offset+3:])
	if class != dns.ClassINET || q.qtype != dns.TypeA && q.qtype != dns.TypeAAAA {
		return q, false
	}
	q.edns = extra == 1
	return q, validTrailer(query[q.end:], q.edns)
}

// validTrailer reports whether the data after the question is empty or, with EDNS, a version 0 OPT record without
// options.
func validTrailer(b []byte, edns bool) bool {
	if !edns {
		return len(b) == 0
	}
	return len(b) == optSize && b[0] == 0 && binary.BigEndian.Uint16(b[1:]) == dns.TypeOPT && b[6] == 0 && b[9]|b[10] == 0
}

// equalsZone reports whether the wire-format labels equal zone, ignoring case.
func equalsZone(wire []byte, zone fleet.HostName) bool {
	if zone == "" || len(wire) != len(zone)+1 {
		return false
	}
	for len(wire) > 0 {
		size := int(wire[0])
		if len(zone) < size || 1+size > len(wire) {
			return false
		}
		for i, b := range wire[1 : 1+size] {
			if lowerCase(b) != zone[i] || b == '.' { // a dot inside a label is not a separator
				return false
			}
		}
		wire, zone = wire[1+size:], zone[size:]
		if len(zone) == 0 {
			return len(wire) == 0
		}
		if zone[0] != '.' {
			return false
		}
		zone = zone[1:]
	}
	return false
}

func lowerCase(b byte) byte {
	if 'A' <= b && b <= 'Z' {
		return b + ('a' - 'A')
	}
	return b
}

// pick samples the addresses of one family by weight, like sampleByWeight. ok is false if more than maxAddrs are
// selected.
func pick(addrs *[maxAddrs]netip.Addr, edges []Edge, qtype uint16) (n int, ok bool) {
	maxWeight := 0
	for _, e := range edges {
		maxWeight = max(maxWeight, e.Weight)
	}
	for _, e := range edges {
		if e.Weight < maxWeight && rand.IntN(maxWeight) >= e.Weight {
			continue
		}
		for _, a := range e.Addrs {
			a = a.Unmap()
			if a.Is4() != (qtype == dns.TypeA) || !a.IsValid() {
				continue
			}
			if n == maxAddrs {
				return 0, false
			}
			addrs[n] = a
			n++
		}
	}
	return n, true
}

// pack writes the response to out.
func (q addrQuery) pack(query, out []byte, addrs []netip.Addr, ttl time.Duration) ([]byte, bool) {
	size := 4
	if q.qtype == dns.TypeAAAA {
		size = 16
	}
	length := q.end + len(addrs)*(12+size)
	extra := byte(0)
	if q.edns {
		length, extra = length+optSize, 1
	}
	if length > cap(out) {
		return nil, false
	}
	out = append(out[:0], query[:q.end]...)
	binary.BigEndian.PutUint16(out[2:], flagResponse|flagAuthoritative|q.flags&keptFlags)
	out[6], out[7], out[11] = 0, byte(len(addrs)), extra
	for _, a := range addrs {
		out = binary.BigEndian.AppendUint16(out, namePointer)
		out = binary.BigEndian.AppendUint16(out, q.qtype)
		out = binary.BigEndian.AppendUint16(out, dns.ClassINET)
		out = binary.BigEndian.AppendUint32(out, seconds(ttl))
		out = binary.BigEndian.AppendUint16(out, uint16(size))
		if a.Is4() {
			b := a.As4()
			out = append(out, b[:]...)
		} else {
			b := a.As16()
			out = append(out, b[:]...)
		}
	}
	if q.edns {
		out = append(out, 0, 0, byte(dns.TypeOPT), byte(ednsSize>>8), byte(ednsSize&0xff), 0, 0, 0, 0, 0, 0)
	}
	return out, true
}

// truncated strips the records from a response and sets TC so that the client retries over TCP.
func truncated(answer []byte) []byte {
	end := headerSize
	for answer[end] != 0 {
		end += 1 + int(answer[end])
	}
	end += 5
	flags := binary.BigEndian.Uint16(answer[2:])&keptFlags | flagResponse | flagTruncated
	binary.BigEndian.PutUint16(answer[2:], flags)
	clear(answer[6:headerSize])
	return answer[:end]
}
