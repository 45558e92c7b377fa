package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base64"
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

// caller is the identity of a request. At most one of token, node and member is set.
type caller struct {
	token     fleet.Token
	node      fleet.NodeID
	member    fleet.MemberID
	source    string
	requestID string
	// traceID is the request's W3C Trace Context ID.
	traceID string
	// reason is the caller's reason for the audit log.
	reason string
	// forwarded reports that another member forwarded the request.
	forwarded bool
	// unknown reports that this member does not recognize the token or node. The leader may have newer state.
	unknown bool
	// attempted is the ID of the token that this member rejected.
	attempted fleet.TokenID
	rejected  bool
	// approval and approvedBy are set when the request executes an approval.
	approval   fleet.ApprovalID
	approvedBy fleet.UserID
	// request has a buffered body, which is stored if the request needs approval.
	request *http.Request
}

type callerKey struct{}

func callerOf(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// name returns the caller's actor name for the audit log.
func (c caller) name() string {
	if c.token.ID != "" {
		return "token/" + string(c.token.ID)
	}
	if id := c.identity(); id != "" {
		return id
	}
	return "anonymous"
}

// identity returns the identity from the client certificate, or "".
func (c caller) identity() string {
	switch {
	case c.node != "":
		return "node/" + string(c.node)
	case c.member != "":
		return "member/" + string(c.member)
	}
	return ""
}

func (c caller) anonymous() bool { return c.name() == "anonymous" && !c.unknown }

// identify authenticates r and fills in c. Invalid credentials are an error, but missing credentials are not.
func (a *API) identify(c *caller, r *http.Request) error {
	c.source, _, _ = net.SplitHostPort(r.RemoteAddr)
	c.reason = sanitizeReason(r.Header.Get(headerReason))
	if r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		if err := a.fromCertificate(c, r); err != nil {
			return err
		}
	}
	auth := r.Header.Get("Authorization")
	if auth == "" {
		return nil
	}
	return a.authenticate(c, auth)
}

func (a *API) fromCertificate(c *caller, r *http.Request) error {
	id, err := mtls.PeerIdentity(*r.TLS)
	if err != nil {
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "the client certificate was not issued by this cluster")
	}
	v := a.view()
	cluster, _ := v.Cluster()
	leaf := r.TLS.VerifiedChains[0][0]
	switch {
	case id.Cluster != cluster.ID:
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "the client certificate belongs to another cluster")
	case a.o.Now().After(leaf.NotAfter): // a connection can outlive its certificate
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "the client certificate has expired: reconnect with a new one")
	case id.Node != "" && !signedBy(r.TLS.VerifiedChains, cluster.NodeCA), id.Member != "" && !signedBy(r.TLS.VerifiedChains, cluster.MemberCA):
		return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "the client certificate was issued by the wrong CA for its identity")
	}
	c.node, c.member = id.Node, id.Member
	forwarded := c.member != "" && r.Header.Get(headerForwarded) != ""
	if _, removed := v.RemovedMember(id.Member, id.Join); removed {
		if forwarded { // the original caller is not at fault
			return fleet.NewError(fleet.ErrUnavailable, "member", "the forwarding member %s was removed from the cluster: try another member", id.Member)
		}
		return fleet.NewError(fleet.ErrDenied, "certificate", "member %s was removed from the cluster: rejoin it with a new token and an empty data directory", id.Member)
	}
	if forwarded {
		if _, known := v.Member(c.member); !known {
			return fleet.NewError(fleet.ErrUnavailable, "member", "the forwarding member %s is not a known member: try another member", c.member)
		}
		c.trustForwarded(r.Header)
	}
	return a.checkNode(c)
}

// trustForwarded adopts the source address, request ID and verified identity from a forwarding member's headers.
func (c *caller) trustForwarded(h http.Header) {
	c.forwarded, c.source, c.member = true, h.Get(headerSource), ""
	if v := h.Get(headerRequestID); len(v) == requestIDLength {
		c.requestID = v
	}
	switch kind, id, _ := strings.Cut(h.Get(headerIdentity), "/"); kind {
	case "node":
		c.node = fleet.NodeID(id)
	case "member":
		c.member = fleet.MemberID(id)
	}
}

func (a *API) checkNode(c *caller) error {
	if c.node == "" {
		return nil
	}
	n, ok := a.view().Node(c.node)
	if ok {
		return n.CheckAccess()
	}
	c.unknown = true
	return fleet.NewError(fleet.ErrDenied, "node", "node %s is not part of this fleet: enroll it again with a new join token", c.node)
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

// authenticate verifies the bearer token in header. All failures have the same message and timing. A follower forwards
// them to the leader, which may know a newer token.
func (a *API) authenticate(c *caller, header string) error {
	now := a.o.Now()
	if err := a.authLimiter.check(c.source, now); err != nil {
		return err
	}
	value, _ := strings.CutPrefix(header, "Bearer ")
	id, secret, err := fleet.ParseToken(value)
	v := a.view()
	rec, ok := v.Token(id)
	if secretMatches(rec.Hash, secret) && ok && err == nil && isTokenActive(v, rec.Token, now) {
		c.token = rec.Token
		a.tokenUsage.record(id, now)
		return nil
	}
	c.rejected, c.unknown, c.attempted = true, err == nil, id
	return fleet.NewError(fleet.ErrUnauthenticated, "token", "the API token is invalid, expired or revoked: check FLEETCTL_TOKEN, or request a new token")
}

// recordAuthFailure counts a rejected token. It returns err, or a rate limit error after too many failures.
func (a *API) recordAuthFailure(c *caller, err error) error {
	if !c.rejected {
		return err
	}
	return cmp.Or(a.authLimiter.recordFailure(c.source, c.attempted, a.o.Now()), err)
}

// secretMatches compares a secret with a stored hash in constant time, even if the hash is missing.
func secretMatches(hash []byte, secret string) bool {
	if len(hash) == 0 {
		hash = make([]byte, fleet.HashBytes)
	}
	sum := sha256.Sum256([]byte(secret))
	return subtle.ConstantTimeCompare(hash, sum[:]) == 1
}

// newSecret returns a 256-bit random token secret and its hash.
func newSecret() (secret string, hash []byte) {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	secret = base64.RawURLEncoding.EncodeToString(b)
	sum := sha256.Sum256([]byte(secret))
	return secret, sum[:]
}

// newID returns a random ID with the given prefix.
func newID(prefix string) string {
	b := make([]byte, 8)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return prefix + "-" + hex.EncodeToString(b)
}

const requestIDLength = 32

func newRequestID() string {
	b := make([]byte, requestIDLength/2)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return hex.EncodeToString(b)
}

// permissions returns the token's current permissions within its scope.
func (a *API) permissions(t fleet.Token) fleet.PermissionSet { return a.view().TokenPermissions(t) }

// require rejects a token that lacks p. An empty permission is always denied.
func (a *API) require(t fleet.Token, p fleet.Permission) error {
	if p == "" || !a.permissions(t).Has(p) {
		return fleet.NewError(fleet.ErrDenied, "permission", "the token lacks the permission %q: ask an administrator for a role that grants it", string(p))
	}
	return nil
}

// requireAll prevents privilege escalation: it rejects a caller that lacks any of the needed permissions.
func (a *API) requireAll(ctx context.Context, action string, needed fleet.PermissionSet) error {
	missing := a.permissions(callerOf(ctx).token).Missing(needed)
	if len(missing) == 0 {
		return nil
	}
	names := make([]string, len(missing))
	for i, p := range missing {
		names[i] = string(p)
	}
	return fleet.NewError(fleet.ErrDenied, "permission", "%s requires permissions that this token does not have: %s", action, strings.Join(names, ", "))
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
func (a *API) checkTokenActive(ctx context.Context) error {
	if id := callerOf(ctx).token.ID; id != "" {
		if _, ok := a.activeToken(id); !ok {
			return errTokenRevoked
		}
	}
	return nil
}

// activeToken returns the current version of a token and whether it is still active.
func (a *API) activeToken(id fleet.TokenID) (fleet.Token, bool) {
	v := a.view()
	rec, ok := v.Token(id)
	return rec.Token, ok && isTokenActive(v, rec.Token, a.o.Now())
}
