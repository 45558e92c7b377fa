// Package peers sends a member's requests to the APIs of the other members: statistics, clock probes, and the audit
// segments and events that members copy from each other. It also owns the transports on which the API forwards requests
// to the leader. Addresses come from the local state, and requests authenticate with the member certificate.
package peers

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// peerTimeout limits a request to another member.
const peerTimeout = 10 * time.Second

// Options configures [Peers].
type Options struct {
	Member fleet.MemberID
	// State provides the members and their addresses.
	State *state.Store
	// TLS returns a new configuration that presents this member's certificate.
	TLS func() *tls.Config
	// LocalStats returns this member's statistics.
	LocalStats func() apiv1.RaftStats
}

// Peers sends requests to the other members.
type Peers struct {
	opts                Options
	transport, blocking *http.Transport
}

// New returns Peers. It does not connect to any member.
func New(o Options) *Peers {
	p := &Peers{opts: o, transport: &http.Transport{
		TLSClientConfig: o.TLS(), ForceAttemptHTTP2: true,
		TLSHandshakeTimeout: 3 * time.Second, ResponseHeaderTimeout: 15 * time.Second, MaxIdleConnsPerHost: 16,
		DialContext: (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
	}}
	p.blocking = p.transport.Clone()
	p.blocking.ResponseHeaderTimeout = 0
	// Do not reuse connections: a connection that is never idle is never closed, and would outlive its certificate.
	p.blocking.DisableKeepAlives = true
	p.blocking.HTTP2 = &http.HTTP2Config{SendPingTimeout: 5 * time.Second, PingTimeout: 5 * time.Second} // detect dead peers
	return p
}

// Transport returns the pooled transport for forwarded requests.
func (p *Peers) Transport() *http.Transport { return p.transport }

// BlockingTransport returns the transport for forwarded blocking reads, which has no response timeout.
func (p *Peers) BlockingTransport() *http.Transport { return p.blocking }

// Others returns the IDs of all other members.
func (p *Peers) Others() (ids []fleet.MemberID) {
	for _, other := range p.opts.State.Read().Members() {
		if other.ID != p.opts.Member {
			ids = append(ids, other.ID)
		}
	}
	return ids
}

// Client returns an API client for another member that authenticates with this member's certificate. The caller
// closes it.
func (p *Peers) Client(id fleet.MemberID) (*client.Client, error) {
	other, ok := p.opts.State.Read().Member(id)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "member", "member %s does not exist", id)
	}
	return client.New(client.Options{Addrs: []string{other.API}, TLS: p.opts.TLS(), Timeout: peerTimeout})
}

// maxStatsBytes limits the size of a stats response.
const maxStatsBytes = 4 << 10

// Stats returns the Raft statistics of a member, using its API unless it is this member. It makes a single attempt on a
// pooled connection instead of using package client, whose retries would hide that the member is down.
func (p *Peers) Stats(ctx context.Context, other fleet.Member) (apiv1.RaftStats, error) {
	if other.ID == p.opts.Member {
		return p.opts.LocalStats(), nil
	}
	var s apiv1.RaftStats
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+other.API+"/v1/cluster/stats", http.NoBody)
	if err != nil {
		return s, fleet.Invalid("api", "invalid address of member %s: %v", other.ID, err)
	}
	res, err := p.transport.RoundTrip(req)
	if err != nil {
		return s, fleet.NewError(fleet.ErrUnavailable, "api", "the API of member %s at %s is unreachable: %v",
			other.ID, other.API, err)
	}
	defer func() { _ = res.Body.Close() }() // read-only body
	if res.StatusCode != http.StatusOK {
		return s, fleet.NewError(fleet.ErrUnavailable, "api", "the API of member %s at %s returned %s", other.ID,
			other.API, res.Status)
	}
	if err := json.NewDecoder(io.LimitReader(res.Body, maxStatsBytes)).Decode(&s); err != nil {
		return s, fleet.NewError(fleet.ErrUnavailable, "api", "invalid response from member %s: %v", other.ID, err)
	}
	return s, nil
}

// Time returns a member's clock, with a resolution of one second.
func (p *Peers) Time(ctx context.Context, other fleet.Member) (time.Time, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+other.API+"/v1/openapi.json", http.NoBody)
	if err != nil {
		return time.Time{}, err
	}
	res, err := p.transport.RoundTrip(req)
	if err != nil {
		return time.Time{}, err
	}
	_ = res.Body.Close() // a HEAD response has no body
	return http.ParseTime(res.Header.Get("Date"))
}
