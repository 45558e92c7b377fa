package controlplane_test

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// testNode is the identity of an enrolled node.
type testNode struct {
	fleet.EnrollResponse
	source *mtls.Source
	csr    string
}

// enroll enrolls a node through the given member.
func (c *cluster) enroll(id fleet.NodeID, address string, member int) testNode {
	c.t.Helper()
	t := c.t
	tok, err := c.client().CreateJoinToken(t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinNode})
	check(t, err)
	key, err := mtls.NewKey()
	check(t, err)
	csr, err := mtls.CSR(key)
	check(t, err)
	_, hpke, err := keyring.NewHPKEKey()
	check(t, err)
	pin := tok.Secret[strings.LastIndex(tok.Secret, ".")+1:]
	cl := c.must(client.New(client.Options{Addrs: []string{c.members[member].config.APIListen}, TLS: mtls.PinnedTLS(pin)}))
	m := testNode{csr: string(csr)}
	m.EnrollResponse, err = cl.Internal().EnrollNode(t.Context(), fleet.EnrollRequest{
		Token: tok.Secret, Node: id, CSR: string(csr), HPKE: hpke,
		Addresses: []netip.Addr{netip.MustParseAddr(address)}, Sent: time.Now().UTC(),
	})
	check(t, err)
	keyPEM, err := mtls.EncodeKey(key)
	check(t, err)
	dir := t.TempDir()
	crt, keyFile := filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")
	check(t, mtls.WriteIdentity(crt, keyFile, []byte(m.Certificate), keyPEM))
	m.source, err = mtls.OpenSource(crt, keyFile)
	check(t, err)
	return m
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// node returns a client for one member that authenticates with the node's certificate.
func (c *cluster) node(m testNode, member int) *client.Client {
	c.t.Helper()
	pool, err := mtls.PoolFromPEM([]byte(m.APICA))
	check(c.t, err)
	return c.must(client.New(client.Options{
		Addrs: []string{c.members[member].config.APIListen}, TLS: mtls.ClientTLS(m.source, pool, "", nil),
		Timeout: 10 * time.Second,
	}))
}

func reportOf(id fleet.NodeID) fleet.Report {
	return fleet.Report{
		Node: id, Boot: "b1", Sent: time.Now().UTC(), Software: "test", Serving: true, Manifests: []fleet.ManifestReport{},
	}
}

func TestAPI_NodeUsesAnyMember(t *testing.T) {
	t.Parallel()
	c := start(t, 2)
	lead := c.leader()
	follower := 1 - lead
	tenant(t, c.client(), "red")
	m := c.enroll("n1", "192.0.2.1", follower)
	for _, member := range []int{follower, lead} {
		cl := c.node(m, member)
		renewal, err := mtls.SignRenewal(m.source.Certificate(), m.Cluster, "n1", []byte(m.csr), time.Now())
		check(t, err)
		if _, err := cl.Internal().RenewNode(t.Context(), renewal); err != nil {
			t.Error(err)
		}
		c.await("the poll returns a manifest of every kind", func() bool {
			set, err := cl.Internal().Poll(t.Context(), reportOf("n1"))
			return err == nil && len(set.Manifests) == len(fleet.TenantKinds) && set.Envelope != nil
		})
	}
	// A follower forwards HTTPS reports to the leader.
	c.await("the leader marks the node up", func() bool {
		_, err := c.node(m, follower).Internal().Poll(t.Context(), reportOf("n1"))
		n, showErr := c.client().GetNode(t.Context(), "n1")
		return err == nil && showErr == nil && n.Observed.State == fleet.NodeUp
	})
	check(t, c.client().Do(t.Context(), http.MethodDelete, "/v1/nodes/n1", nil, nil, nil))
	for member := range c.members {
		c.await("the revocation is replicated", func() bool {
			_, err := c.node(m, member).Internal().Poll(t.Context(), reportOf("n1"))
			return errors.Is(err, fleet.ErrDenied)
		})
	}
}

func TestAPI_TailsEvents(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	op := c.client()
	tenant(t, op, "red")
	created, err := op.CreateToken(t.Context(), "red", apiv1.TokenCreate{})
	check(t, err)
	m := c.enroll("n1", "192.0.2.1", 0)
	events := make(chan fleet.Event, 16)
	done := make(chan error, 1)
	go func() {
		done <- c.client(created.Secret).StreamEvents(t.Context(), "red", func(e fleet.Event) error {
			events <- e
			return nil
		})
	}()
	pool, err := mtls.PoolFromPEM([]byte(m.MemberCA))
	check(t, err)
	nc, err := nats.Connect("tls://"+m.Members[0].NATS,
		nats.Secure(mtls.ClientTLS(m.source, pool, mtls.MemberServerName(m.Cluster), nil)),
		nats.CustomInboxPrefix(m.Node.InboxPrefix()), nats.RetryOnFailedConnect(true),
		nats.ReconnectWait(50*time.Millisecond), nats.MaxReconnects(-1))
	check(t, err)
	defer nc.Close()
	seq := uint64(0)
	c.await("an event arrives", func() bool { // publish a new event each time, because the stream may start late
		seq++
		e := fleet.Event{
			ID: fleet.NewEventID("n1", "b1", seq), NodeID: "n1", Boot: "b1", Seq: seq, Time: time.Now().UTC(),
			Tenant: "red", Host: "api.example.com",
			Type: fleet.AttackSQLi, Status: fleet.Blocked,
		}
		b, err := json.Marshal(fleet.EventMessage{Event: e})
		check(t, err)
		msg := nats.NewMsg(m.Node.EventSubject())
		msg.Data = b
		msg.Header.Set(nats.MsgIdHdr, string(e.ID))
		_ = nc.PublishMsg(msg) // retried by await
		return len(events) > 0
	})
	if e := <-events; e.Tenant != "red" || e.NodeID != "n1" {
		t.Errorf("event %+v", e)
	}
	got, err := c.client(created.Secret).ListEvents(t.Context(), "red", client.EventFilter{})
	if err != nil || len(got) == 0 {
		t.Errorf("%d events, %v", len(got), err)
	}
	// An open stream must not block shutdown.
	stopStart := time.Now()
	c.members[0].stop(t)
	if d := time.Since(stopStart); d > 4*time.Second {
		t.Errorf("the member took %s to stop", d)
	}
	select {
	case err := <-done:
		if !errors.Is(err, fleet.ErrUnavailable) {
			t.Errorf("the stream ended with %v", err)
		}
	case <-time.After(testTimeout):
		t.Error("the stream did not end")
	}
}

func TestAPI_DeleteUnresolvableHostRequiresForce(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	op := c.client()
	tenant(t, op, "red")
	created, err := op.CreateToken(t.Context(), "red", apiv1.TokenCreate{})
	check(t, err)
	red := c.client(created.Secret)
	_, err = red.CreateHost(t.Context(), "red",
		apiv1.HostCreate{Name: "a.example.com", Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}})
	check(t, err)
	force := url.Values{"force": {"true"}}
	const path = "/v1/tenants/red/hosts/a.example.com"
	// The only resolver is the edge's DNS server, which cannot resolve example.com.
	if err := red.Do(t.Context(), http.MethodDelete, path, nil, nil, nil, client.IfMatchAny()); !errors.Is(err,
		fleet.ErrConflict) {
		t.Errorf("delete = %v, want ErrConflict", err)
	}
	if err := red.Do(t.Context(), http.MethodDelete, path, force, nil, nil, client.IfMatchAny()); !errors.Is(err,
		fleet.ErrDenied) {
		t.Errorf("forced delete by the tenant = %v, want ErrDenied", err)
	}
	if err := op.Do(t.Context(), http.MethodDelete, path, force, nil, nil, client.IfMatchAny()); !errors.Is(err,
		fleet.ErrInvalid) {
		t.Errorf("forced delete without a reason = %v, want ErrInvalid", err)
	}
	withReason := c.must(client.New(client.Options{
		Addrs: []string{c.members[0].config.APIListen}, CACert: c.cacert, Token: c.token,
		Reason: "the customer is gone", Timeout: 10 * time.Second,
	}))
	check(t, withReason.Do(t.Context(), http.MethodDelete, path, force, nil, nil, client.IfMatchAny()))
}

func TestAPI_RequiresTLS13(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	conn, err := tls.Dial("tcp", c.members[0].config.APIListen,
		&tls.Config{MinVersion: tls.VersionTLS12, MaxVersion: tls.VersionTLS12, InsecureSkipVerify: true})
	if err == nil {
		_ = conn.Close()
		t.Error("the API accepted TLS 1.2")
	}
}
