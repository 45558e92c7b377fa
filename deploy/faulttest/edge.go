package faulttest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// EdgeNode is an enrolled node identity that can send a tenant's events.
type EdgeNode struct {
	fleet.EnrollResponse
	Source *mtls.Source
	Tenant fleet.TenantID
	// Buses are the URLs of the members' NATS servers. They are not affected by partitions between members.
	Buses []string
}

// Enroll enrolls a node and creates a tenant for it.
func (p *Processes) Enroll(ctx context.Context, id fleet.NodeID) (EdgeNode, error) {
	n := EdgeNode{Tenant: fleet.TenantID("tenant-of-" + id)}
	for _, m := range p.members {
		n.Buses = append(n.Buses, "tls://"+localfleet.HostPort(m.listenIP, localfleet.PortNATS))
	}
	var created apiv1.JoinTokenCreated
	key, err := mtls.NewKey()
	if err != nil {
		return n, err
	}
	csr, err := mtls.CSR(key)
	if err != nil {
		return n, err
	}
	_, hpke, err := keyring.NewHPKEKey()
	if err != nil {
		return n, err
	}
	if err := errors.Join(
		p.create(ctx, "/v1/tenants", apiv1.TenantCreate{ID: n.Tenant, Name: string(n.Tenant)}, nil),
		p.create(ctx, "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode}, &created),
	); err != nil {
		return n, err
	}
	if err := p.create(ctx, "/v1/edge/enroll", fleet.EnrollRequest{
		Token: created.Secret, Node: id, CSR: string(csr), HPKE: hpke,
		Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Sent: time.Now(),
	}, &n.EnrollResponse); err != nil {
		return n, err
	}
	encoded, err := mtls.EncodeKey(key)
	if err != nil {
		return n, err
	}
	crt, file := filepath.Join(p.env.Dir, string(id)+".crt"), filepath.Join(p.env.Dir, string(id)+".key")
	if err := mtls.WriteIdentity(crt, file, []byte(n.Certificate), encoded); err != nil {
		return n, err
	}
	n.Source, err = mtls.OpenSource(crt, file)
	return n, err
}

// create sends a POST that must return 201 and decodes the response into out, unless out is nil.
func (p *Processes) create(ctx context.Context, path string, body, out any) error {
	a, by, err := p.callAny(ctx, "", request{method: http.MethodPost, path: path}, body)
	if err == nil && a.status != http.StatusCreated {
		err = fmt.Errorf("%w: %s: POST %s returned %d %.300s", fleet.ErrUnavailable, by.id, path, a.status, a.body)
	}
	if err == nil && out != nil {
		err = json.Unmarshal(a.body, out)
	}
	return err
}

// Events returns, for each member, how many times it stores each of the tenant's events.
func (p *Processes) Events(ctx context.Context, tenant fleet.TenantID) (map[fleet.MemberID]map[fleet.EventID]int, error) {
	out := map[fleet.MemberID]map[fleet.EventID]int{}
	for _, id := range p.ids {
		counts := map[fleet.EventID]int{}
		err := p.await(ctx, "the events of "+string(id)+" to be listed", func(ctx context.Context) error {
			clear(counts)
			return p.countEvents(ctx, id, tenant, counts)
		})
		if err != nil {
			return nil, err
		}
		out[id] = counts
	}
	return out, nil
}

func (p *Processes) countEvents(
	ctx context.Context, id fleet.MemberID, tenant fleet.TenantID, counts map[fleet.EventID]int,
) error {
	for cursor := ""; ; {
		query := url.Values{"limit": {"100"}}
		if cursor != "" {
			query.Set("cursor", cursor)
		}
		a, err := p.call(ctx, nil, id, p.operator,
			request{method: http.MethodGet, path: "/v1/tenants/" + string(tenant) + "/events?" + query.Encode()}, nil)
		if err == nil && a.status != http.StatusOK {
			err = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, id, a.status, a.body)
		}
		var page apiv1.Page[fleet.Event]
		if err == nil {
			err = json.Unmarshal(a.body, &page)
		}
		if err != nil {
			return err
		}
		for _, e := range page.Items {
			counts[e.ID]++
		}
		if cursor = page.Next; cursor == "" {
			return nil
		}
	}
}
