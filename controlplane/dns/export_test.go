package dns

import (
	"net/netip"
	"time"

	"github.com/miekg/dns"
)

// Respond returns the response to req, bypassing sockets and rate limits.
func Respond(src Source, req *dns.Msg, udp bool) *dns.Msg {
	return answer(src, 20*time.Second, req, maxSize(req, udp))
}

// FastPath exposes fastPath.
func FastPath(src Source, query []byte) (answer []byte, ok bool) {
	return fastPath(src, 20*time.Second, query, make([]byte, 0, dns.MinMsgSize))
}

// FastPathInto is FastPath with a caller-supplied buffer.
func FastPathInto(src Source, query, out []byte) { fastPath(src, 20*time.Second, query, out) }

// NewLimits returns a function that reports whether a query passes the rate limiter.
func NewLimits(perClient, total int) func(client netip.Addr, udp bool, now time.Time) bool {
	l := newLimiter(perClient, total, nil)
	return func(client netip.Addr, udp bool, now time.Time) bool { return l.admit(client, udp, now) == pass }
}
