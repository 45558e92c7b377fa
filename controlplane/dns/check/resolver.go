// Package check inspects public DNS as customers and CAs see it. It verifies the records of hosts and the delegation of
// the edge zone through recursive resolvers. It does not cache or schedule retries; the leader's host loop does. If no
// resolver responds, the verdict is DNS_SERVFAIL.
package check

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// timeout limits one exchange with one server.
	timeout = 2 * time.Second
	// maxHops limits the length of a CNAME chain.
	maxHops = 8
	// ednsSize is the UDP size that avoids fragmentation (DNS flag day 2020).
	ednsSize = 1232
)

// Resolver queries recursive resolvers in order until one answers.
type Resolver struct {
	// Servers are host:port addresses of recursive resolvers.
	Servers []string
	// AuthorityPort is the port of authoritative servers. The default is 53.
	AuthorityPort uint16
	// HTTPPort is the port on which nodes serve HTTP-01. 0 disables the probe.
	HTTPPort uint16
	// HTTPSPort is the port on which nodes serve TLS-ALPN-01. 0 disables the probe.
	HTTPSPort uint16
	// Private are the non-public networks in which customers' name servers are allowed.
	Private []netip.Prefix
}

// bogusError reports a lookup that failed only because of DNSSEC validation.
type bogusError struct{ name string }

// Error implements error.
func (e bogusError) Error() string {
	return e.name + " does not validate: resolvers answer only with checking disabled"
}

// System returns a Resolver for the name servers in a resolv.conf file.
func System(path string) (*Resolver, error) {
	c, err := dns.ClientConfigFromFile(path)
	if err != nil {
		return nil, fmt.Errorf("read resolvers: %w", err)
	}
	r := &Resolver{}
	for _, s := range c.Servers {
		r.Servers = append(r.Servers, net.JoinHostPort(s, c.Port))
	}
	return r, nil
}

// exchange sends a query to each resolver until one returns NOERROR or NXDOMAIN. Otherwise it returns the error of each
// resolver.
func (r *Resolver) exchange(ctx context.Context, name string, qtype uint16) (*dns.Msg, error) {
	if len(r.Servers) == 0 {
		return nil, fleet.NewError(fleet.ErrUnavailable, "resolvers", "no resolvers are configured: set resolvers")
	}
	var errs []error
	for _, server := range r.Servers {
		m, err := r.queryResolver(ctx, server, name, qtype)
		if err == nil {
			return m, nil
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if _, bogus := errors.AsType[bogusError](err); bogus {
			return nil, err
		}
		errs = append(errs, fmt.Errorf("resolver %s: %w", server, err))
	}
	return nil, errors.Join(errs...)
}

// queryResolver queries one resolver. After SERVFAIL it retries with checking disabled to detect a DNSSEC failure.
func (r *Resolver) queryResolver(ctx context.Context, server, name string, qtype uint16) (*dns.Msg, error) {
	m, err := query(ctx, server, question(name, qtype))
	if failed, ok := errors.AsType[rcodeError](err); !ok || failed.rcode != dns.RcodeServerFailure {
		return m, err
	}
	retry := question(name, qtype)
	retry.CheckingDisabled = true
	if _, retryErr := query(ctx, server, retry); retryErr == nil {
		return nil, bogusError{normalize(name)}
	}
	return nil, err
}

func question(name string, qtype uint16) *dns.Msg {
	req := new(dns.Msg)
	req.SetQuestion(dns.Fqdn(name), qtype)
	req.SetEdns0(ednsSize, false)
	return req
}

// rcodeError is a response with an error code.
type rcodeError struct {
	rcode    int
	question dns.Question
}

// Error implements error.
func (e rcodeError) Error() string {
	return fmt.Sprintf("%s for %s %s", dns.RcodeToString[e.rcode], strings.TrimSuffix(e.question.Name, "."),
		dns.TypeToString[e.question.Qtype])
}

// query sends req to one server, falling back to TCP if the response is truncated.
func query(ctx context.Context, server string, req *dns.Msg) (*dns.Msg, error) {
	m, err := roundTrip(ctx, "udp", server, req)
	if err == nil && m.Truncated {
		m, err = roundTrip(ctx, "tcp", server, req)
	}
	if err != nil {
		return nil, err
	}
	if m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return nil, rcodeError{m.Rcode, req.Question[0]}
	}
	return m, nil
}

func roundTrip(ctx context.Context, network, server string, req *dns.Msg) (*dns.Msg, error) {
	c := dns.Client{Net: network, Timeout: timeout}
	m, _, err := c.ExchangeContext(ctx, req, server)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		// Omit the local port. The text is stored and must be identical for equal failures.
		return nil, fmt.Errorf("%s: %w", op.Op, op.Err)
	}
	if err != nil {
		return nil, err
	}
	if len(m.Question) != 1 || m.Question[0].Qtype != req.Question[0].Qtype ||
		!strings.EqualFold(m.Question[0].Name, req.Question[0].Name) {
		return nil, errors.New("response does not match the question")
	}
	return m, nil
}

// chain follows CNAMEs from name, one query per hop, and returns the targets. It stops at until, which need not
// resolve. On error it returns the targets found so far.
func (r *Resolver) chain(ctx context.Context, name, until string) ([]string, error) {
	var targets []string
	for range maxHops {
		m, err := r.exchange(ctx, name, dns.TypeCNAME)
		if err != nil {
			return targets, err
		}
		next := ""
		for _, rr := range m.Answer {
			if c, ok := rr.(*dns.CNAME); ok && sameName(c.Hdr.Name, name) {
				next = normalize(c.Target)
			}
		}
		if next == "" {
			return targets, nil
		}
		targets = append(targets, next)
		if sameName(next, until) {
			return targets, nil
		}
		name = next
	}
	return targets, fmt.Errorf("more than %d CNAMEs in a row", maxHops)
}

// normalize returns name in lowercase without the trailing dot.
func normalize(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

func sameName(a, b string) bool { return normalize(a) == normalize(b) }
