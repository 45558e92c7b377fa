package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"net"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Caller is the identity of a request. At most one of Token, Node and Member is set.
type Caller struct {
	Token     fleet.Token
	Node      fleet.NodeID
	Member    fleet.MemberID
	Source    string
	RequestID string
	// traceID is the request's W3C Trace Context ID.
	traceID string
	// Reason is the caller's reason for the audit log.
	Reason string
	// forwarded reports that another member forwarded the request.
	forwarded bool
	// unknown reports that this member does not recognize the token or node. The leader may have newer state.
	unknown bool
	// attempted is the ID of the token that this member rejected.
	attempted fleet.TokenID
	rejected  bool
	// Approval and ApprovedBy are set when the request executes an approval.
	Approval   fleet.ApprovalID
	ApprovedBy fleet.UserID
	// request has a buffered body, which is stored if the request needs approval.
	request *http.Request
}

type callerKey struct{}

// WithCaller returns a context whose proposals are attributed to c.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller of the request that ctx belongs to.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// Name returns the caller's actor name for the audit log.
func (c Caller) Name() string {
	if c.Token.ID != "" {
		return "token/" + string(c.Token.ID)
	}
	if id := c.Identity(); id != "" {
		return id
	}
	return "anonymous"
}

// Identity returns the identity from the client certificate, or "".
func (c Caller) Identity() string {
	switch {
	case c.Node != "":
		return "node/" + string(c.Node)
	case c.Member != "":
		return "member/" + string(c.Member)
	}
	return ""
}

func (c Caller) anonymous() bool { return c.Name() == "anonymous" && !c.unknown }

// identify authenticates r and fills in c. Invalid credentials are an error, but missing credentials are not.
func (s *Server) identify(c *Caller, r *http.Request) error {
	c.Source, _, _ = net.SplitHostPort(r.RemoteAddr)
	c.Reason = sanitizeReason(r.Header.Get(HeaderReason))
	if r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		if err := s.fromCertificate(c, r); err != nil {
			return err
		}
	}
	auth := r.Header.Get("Authorization")
	if auth == "" {
		return nil
	}
	return s.authenticate(c, auth)
}

func (s *Server) fromCertificate(c *Caller, r *http.Request) error {
	id, err := mtls.PeerIdentity(*r.TLS)
	if err != nil {
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate",
			"the client certificate was not issued by this cluster")
	}
	v := s.view()
	cluster, _ := v.Cluster()
	leaf := r.TLS.VerifiedChains[0][0]
	switch {
	case id.Cluster != cluster.ID:
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "the client certificate belongs to another cluster")
	case s.o.Now().After(leaf.NotAfter): // a connection can outlive its certificate
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate",
			"the client certificate has expired: reconnect with a new one")
	case id.Node != "" && !signedBy(r.TLS.VerifiedChains, cluster.NodeCA), id.Member != "" &&
		!signedBy(r.TLS.VerifiedChains, cluster.MemberCA):
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate",
			"the client certificate was issued by the wrong CA for its identity")
	}
	c.Node, c.Member = id.Node, id.Member
	forwarded := c.Member != "" && r.Header.Get(headerForwarded) != ""
	if _, removed := v.RemovedMember(id.Member, id.Join); removed {
		if forwarded { // the original caller is not at fault
			return fleet.NewError(fleet.ErrUnavailable, "member",
				"the forwarding member %s was removed from the cluster: try another member", id.Member)
		}
		return fleet.NewError(fleet.ErrDenied, "certificate",
			"member %s was removed from the cluster: join it again with a new token and an empty data directory", id.Member)
	}
	if forwarded {
		if _, known := v.Member(c.Member); !known {
			return fleet.NewError(fleet.ErrUnavailable, "member",
				"the forwarding member %s is not a known member: try another member", c.Member)
		}
		c.trustForwarded(r.Header)
	}
	return s.checkNode(c)
}

// trustForwarded adopts the source address, request ID and verified identity from a forwarding member's headers.
func (c *Caller) trustForwarded(h http.Header) {
	c.forwarded, c.Source, c.Member = true, h.Get(headerSource), ""
	if v := h.Get(headerRequestID); len(v) == requestIDLength {
		c.RequestID = v
	}
	switch kind, id, _ := strings.Cut(h.Get(headerIdentity), "/"); kind {
	case "node":
		c.Node = fleet.NodeID(id)
	case "member":
		c.Member = fleet.MemberID(id)
	}
}

func (s *Server) checkNode(c *Caller) error {
	if c.Node == "" {
		return nil
	}
	n, ok := s.view().Node(c.Node)
	if ok {
		return n.CheckAccess()
	}
	c.unknown = true
	return fleet.NewError(fleet.ErrDenied, "node",
		"node %s is not part of this fleet: enroll it again with a new join token", c.Node)
}

// maxReason is the maximum length of a reason in bytes.
const maxReason = fleet.MaxCommentLength

// sanitizeReason replaces unprintable characters and truncates text for the audit log.
func sanitizeReason(text string) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, strings.ToValidUTF8(text, ""))
	return strings.ToValidUTF8(text[:min(len(text), maxReason)], "")
}

// signedBy reports whether a chain ends at ca. It keeps node and member certificates from being interchanged.
func signedBy(chains [][]*x509.Certificate, ca string) bool {
	block, _ := pem.Decode([]byte(ca))
	for _, chain := range chains {
		if block != nil && bytes.Equal(chain[len(chain)-1].Raw, block.Bytes) {
			return true
		}
	}
	return false
}

// authenticate verifies the bearer token in header. All invalid tokens get the same message and timing. A well-formed
// token that is rejected sets c.unknown, so that a follower forwards the request to the leader, which may have newer
// state.
func (s *Server) authenticate(c *Caller, header string) error {
	now := s.o.Now()
	if err := s.authLimiter.check(c.Source, now); err != nil {
		return err
	}
	value, _ := strings.CutPrefix(header, "Bearer ")
	id, secret, err := fleet.ParseToken(value)
	v := s.view()
	rec, ok := v.Token(id)
	if SecretMatches(rec.Hash, secret) && ok && err == nil && isTokenActive(v, rec.Token, now) {
		c.Token = rec.Token
		s.o.TokenUsed(id, now)
		return nil
	}
	c.rejected, c.unknown, c.attempted = true, err == nil, id
	return fleet.NewError(fleet.ErrUnauthenticated, "token",
		"the API token is invalid, expired or revoked: check FLEETCTL_TOKEN, or request a new token")
}

// recordAuthFailure counts a rejected token. It returns err, or a rate limit error after too many failures.
func (s *Server) recordAuthFailure(c *Caller, err error) error {
	if !c.rejected {
		return err
	}
	return cmp.Or(s.authLimiter.recordFailure(c.Source, c.attempted, s.o.Now()), err)
}

// CheckAuthLimit rejects a source address with too many authentication failures. A public operation calls it before it
// verifies the credentials in its body.
func (s *Server) CheckAuthLimit(source string) error { return s.authLimiter.check(source, s.o.Now()) }

// CountAuthFailure records that a public operation rejected the credentials from a source address.
func (s *Server) CountAuthFailure(source string) {
	_ = s.authLimiter.recordFailure(source, "", s.o.Now()) // never fails without a token ID
}

// SecretMatches compares a secret with a stored hash in constant time, even if the hash is missing.
func SecretMatches(hash []byte, secret string) bool {
	if len(hash) == 0 {
		hash = make([]byte, fleet.HashBytes)
	}
	sum := sha256.Sum256([]byte(secret))
	return subtle.ConstantTimeCompare(hash, sum[:]) == 1
}

const requestIDLength = 32

// randomHex returns n random bytes in hex.
func randomHex(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return hex.EncodeToString(b)
}

// isTokenActive reports whether t is unexpired and its owner, if any, is enabled.
func isTokenActive(v *state.View, t fleet.Token, now time.Time) bool {
	if t.Expired(now) {
		return false
	}
	if t.Owner == "" {
		return true
	}
	u, ok := v.User(t.Owner)
	return ok && !u.Spec.Disabled
}

// checkTokenActive fails if the caller's token has expired or been revoked since authentication.
func (s *Server) checkTokenActive(ctx context.Context) error {
	if id := CallerOf(ctx).Token.ID; id != "" {
		if _, ok := s.ActiveToken(id); !ok {
			return errTokenRevoked
		}
	}
	return nil
}

// ActiveToken returns the current version of a token and whether it is still active.
func (s *Server) ActiveToken(id fleet.TokenID) (fleet.Token, bool) {
	v := s.view()
	rec, ok := v.Token(id)
	return rec.Token, ok && isTokenActive(v, rec.Token, s.o.Now())
}
