package controlplane

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/client"
	leaderaudit "github.com/edgefleet/edgefleet/controlplane/leader/audit"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// peerTimeout limits a request to another member.
const peerTimeout = 10 * time.Second

func (m *member) startAudit(ctx context.Context) error {
	var err error
	m.audit, err = audit.Open(audit.Options{Dir: m.config.path("audit"), State: m.state, Fetch: m.fetchSegment, Telemetry: m.tel})
	if err != nil {
		return err
	}
	m.components.Start(ctx, "audit segments", m.audit.Run)
	return nil
}

// auditLoop returns the leader loop that maintains the audit chain.
func (m *member) auditLoop() *leaderaudit.Loop {
	o := leaderaudit.Options{State: m.state, Proposer: m.raft, Voters: m.raft.voterIDs, Inventory: m.auditInventory, Retain: m.config.AuditRetain, Now: utcNow}
	if m.keys != nil {
		o.Sign = m.keys.SignAudit
	}
	return leaderaudit.New(o)
}

// peer returns an API client for another member that authenticates with this member's certificate.
func (m *member) peer(id fleet.MemberID) (*client.Client, error) {
	other, ok := m.state.Read().Member(id)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "member", "member %s does not exist", id)
	}
	return client.New(client.Options{Addrs: []string{other.API}, TLS: mtls.ClientTLS(m.trust.source, m.trust.apiCA, "", nil), Timeout: peerTimeout})
}

// fetchSegment downloads an audit segment from another member.
func (m *member) fetchSegment(ctx context.Context, s fleet.AuditSegment) ([]byte, error) {
	return m.fetchFromPeers(ctx, "/v1/cluster/audit/segments/"+string(s.Digest))
}

// fetchFromPeers tries each other member in turn and returns the first successful response.
func (m *member) fetchFromPeers(ctx context.Context, path string) ([]byte, error) {
	err := error(fleet.NewError(fleet.ErrNotFound, "digest", "there is no other member"))
	for _, other := range m.state.Read().Members() {
		if other.ID == m.config.Member {
			continue
		}
		c, peerErr := m.peer(other.ID)
		if peerErr == nil {
			var b []byte
			if b, peerErr = c.Raw(ctx, http.MethodGet, path, nil, nil); peerErr == nil {
				c.Close()
				return b, nil
			}
			c.Close()
		}
		err = peerErr
	}
	return nil, err
}

// auditInventory returns the audit segments that a member stores on disk, among those that still have entries in the
// state.
func (m *member) auditInventory(ctx context.Context, id fleet.MemberID) (map[fleet.Digest]bool, error) {
	stored := map[fleet.Digest]bool{}
	if id == m.config.Member {
		for _, d := range m.audit.Inventory() {
			stored[d] = true
		}
		return stored, nil
	}
	c, err := m.peer(id)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	resp, err := client.Get[apiv1.StoredAuditSegments](ctx, c, "/v1/cluster/audit/inventory", nil)
	for _, d := range resp.Digests {
		stored[d] = true
	}
	return stored, err
}

// voterIDs returns the sorted IDs of the voters. It returns nil if the configuration cannot be read, which prevents
// pruning.
func (p proposer) voterIDs() []fleet.MemberID {
	suffrage, err := p.Suffrage()
	var ids []fleet.MemberID
	for id, s := range suffrage {
		if s == "voter" {
			ids = append(ids, id)
		}
	}
	if err != nil {
		return nil
	}
	slices.Sort(ids)
	return ids
}
