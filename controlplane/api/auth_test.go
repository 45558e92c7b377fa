package api_test

import (
	"crypto"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

var noManifests = []fleet.ManifestReport{}

func report(id fleet.NodeID) fleet.Report {
	return fleet.Report{Node: id, Boot: "b1", Sent: time.Now().UTC(), Software: "test", Serving: true, Manifests: noManifests}
}

// enrollment returns an enrollment request for a new node with the given token.
func enrollment(t *testing.T, token string) fleet.EnrollRequest {
	t.Helper()
	key, err := mtls.NewKey()
	must(t, err)
	csr, err := mtls.CSR(key)
	must(t, err)
	return enrollmentWithCSR(t, token, string(csr))
}

func enrollmentWithCSR(t *testing.T, token, csr string) fleet.EnrollRequest {
	t.Helper()
	_, hpke, err := keyring.NewHPKEKey()
	must(t, err)
	return fleet.EnrollRequest{
		Token: token, CSR: csr, HPKE: hpke, Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Sent: time.Now().UTC(),
	}
}

// node enrolls a node directly in the state.
func (f *fixture) node(id fleet.NodeID, last byte) {
	f.t.Helper()
	_, hpke, err := keyring.NewHPKEKey()
	must(f.t, err)
	tok := fleet.JoinToken{
		ID: fleet.TokenID("join-" + id), Kind: fleet.JoinNode, Group: fleet.DefaultGroup, Region: fleet.DefaultRegion,
		ExpiresAt: time.Now().Add(time.Minute),
	}
	f.propose(command.JoinTokenPut{Token: fleet.JoinTokenRecord{JoinToken: tok, Hash: make([]byte, fleet.HashBytes)}})
	f.propose(command.NodeEnroll{
		Token: tok.ID, ID: id, Spec: fleet.NodeSpec{Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, last})}},
		Identity: fleet.NodeIdentity{SPKI: "x", HPKE: hpke, NotAfter: time.Now().Add(time.Hour)},
	})
}

func TestEnroll_Retry(t *testing.T) {
	f := open(t, 2)
	var token apiv1.JoinTokenCreated
	f.at(0, f.operator).call("POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode}).want(201).into(&token)
	first := enrollment(t, token.Secret)
	other := enrollment(t, token.Secret)
	stolen := first
	stolen.HPKE = other.HPKE
	renamed := first
	renamed.Node = "another"
	var responses [2]fleet.EnrollResponse
	for i := range responses {
		f.at(0, "").call("POST", "/v1/edge/enroll", first).want(201).into(&responses[i])
	}
	if responses[0].Node != responses[1].Node || responses[1].Certificate == "" {
		t.Errorf("got node %s, then %s", responses[0].Node, responses[1].Node)
	}
	for name, r := range map[string]fleet.EnrollRequest{
		"another machine": other, "another HPKE key": stolen, "another name": renamed,
	} {
		if got := f.at(0, "").call("POST", "/v1/edge/enroll", r); got.status != 403 ||
			!strings.Contains(string(got.body), "was already used") {
			t.Errorf("%s: %d %s", name, got.status, got.body)
		}
	}
	f.at(0, f.operator).call("DELETE", "/v1/nodes/"+string(responses[0].Node), nil)
	if got := f.at(0, "").call("POST", "/v1/edge/enroll", first); got.status != 403 {
		t.Errorf("a revoked node: %d %s", got.status, got.body)
	}
}

func TestForward_KeepsSourceAndID(t *testing.T) {
	f := open(t, 2)
	a := f.at(1, f.operator).with("X-Request-Id", strings.Repeat("a", 32)).call("POST", "/v1/tenants",
		apiv1.TenantCreate{ID: "red"}).want(201)
	entries := f.audit()
	e := entries[len(entries)-1]
	id := a.header.Get("X-Request-Id")
	if e.Source != "127.0.0.1" || e.RequestID != id || id == strings.Repeat("a", 32) ||
		!strings.HasPrefix(e.Name, "token/") || e.Party != fleet.Vendor {
		t.Errorf("entry %+v, request id %s", e, id)
	}
	for i, m := range f.members {
		if !strings.Contains(m.logs.String(), id) {
			t.Errorf("the log of member %d does not have the request id", i+1)
		}
	}
	if a.header.Get("Cache-Control") != "no-store" || len(a.header.Values("Cache-Control")) != 1 {
		t.Errorf("headers %v", a.header)
	}
}

// spoofs returns forwarding headers that must be trusted only from members.
func spoofs() []http.Header {
	var hs []http.Header
	for _, identity := range []string{"node/n1", "member/m1", "member/m2", "node/", "token/x"} {
		hs = append(hs, http.Header{
			"Edgefleet-Forwarded-By": {"m2"}, "Edgefleet-Identity": {identity}, "Edgefleet-Source": {"198.51.100.7"},
			"X-Request-Id": {strings.Repeat("f", 32)},
		})
	}
	return append(hs,
		http.Header{"Edgefleet-Identity": {"node/n1"}},
		http.Header{"edgefleet-identity": {"node/n1"}, "Edgefleet-Forwarded-By": {"m1"}},
		http.Header{"Edgefleet-Identity": {"", "node/n1"}, "Edgefleet-Forwarded-By": {"", "m1"}},
		http.Header{
			"Connection": {"Edgefleet-Identity"}, "Edgefleet-Identity": {"node/n1"}, "Edgefleet-Forwarded-By": {"m1"},
		},
	)
}

func TestForward_IgnoresSpoofedHeaders(t *testing.T) {
	f := open(t, 2)
	f.node("n1", 1)
	f.node("n2", 2)
	red := f.tenant("red", "")
	n1, n2 := f.nodeCert("n1"), f.nodeCert("n2")
	announce := f.members[0].record()
	for i := range f.members {
		for _, h := range spoofs() {
			name := fmt.Sprintf("at m%d %v", i+1, h)
			spoof := func(token string, cert ...tls.Certificate) testClient {
				a := f.at(i, token, cert...)
				a.header = h.Clone()
				if h.Get("Connection") != "" {
					return a.http1() // HTTP/2 has no such header
				}
				return a
			}
			for who, a := range map[string]testClient{
				"anonymous": spoof(""), "a tenant": spoof(red), "an operator": spoof(f.operator),
			} {
				want := 403
				if who == "anonymous" {
					want = 401
				}
				for _, call := range []struct {
					method, path string
					body         any
				}{
					{"POST", "/v1/edge/poll", report("n1")},
					{"GET", "/v1/edge/blobs/sha256:" + strings.Repeat("0", 64), nil},
					{"POST", "/v1/cluster/announce", announce},
				} {
					if got := a.call(call.method, call.path, call.body); got.status != want {
						t.Errorf("%s, %s: %s %s: got %d %s, want %d", name, who, call.method, call.path,
							got.status, got.body, want)
					}
				}
			}
			// Callers keep their identity, and their requests are not treated as forwarded.
			if got := spoof("", n2).call("POST", "/v1/edge/poll", report("n1")); got.status != 403 {
				t.Errorf("%s: n2 reporting for n1: got %d %s", name, got.status, got.body)
			}
			if got := spoof("", n2).call("POST", "/v1/cluster/announce", announce); got.status != 403 {
				t.Errorf("%s: n2 announces m1: %d %s", name, got.status, got.body)
			}
			if got := spoof("", n1).call("POST", "/v1/edge/poll", report("n1")); got.status != 200 {
				t.Errorf("%s: n1 reporting for itself: got %d %s", name, got.status, got.body)
			}
			if got := spoof(red).call("GET", "/v1/tenants/red", nil); got.status != 200 {
				t.Errorf("%s: red reading its own tenant: got %d %s", name, got.status, got.body)
			}
			if got := spoof(red).call("GET", "/v1/tenants", nil); got.status != 403 {
				t.Errorf("%s: red listing all tenants: got %d %s", name, got.status, got.body)
			}
			drain(f.reports)
		}
	}
	before := len(f.audit())
	a := f.at(1, red)
	a.header = spoofs()[0]
	a.call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{}).want(201)
	for _, e := range f.audit()[before:] {
		if e.Source != "127.0.0.1" || !strings.HasPrefix(e.Name, "token/") || e.Party != fleet.Client ||
			strings.HasPrefix(e.RequestID, "fff") {
			t.Errorf("the audit log trusted a spoofed header: %+v", e)
		}
	}
}

func drain(ch chan fleet.Report) {
	for {
		select {
		case <-ch:
		default:
			return
		}
	}
}

func TestForward_TrustsMembers(t *testing.T) {
	f := open(t, 2)
	f.node("n1", 1)
	m2 := f.at(0, "", f.memberCert("m2")).with("Edgefleet-Forwarded-By", "m2").with("Edgefleet-Source",
		"198.51.100.7").with("Edgefleet-Identity", "node/n1")
	m2.call("POST", "/v1/edge/poll", report("n1")).want(200)
	m2.call("POST", "/v1/edge/poll", report("n2")).want(403)
	// A forwarded request does not get the forwarding member's privileges.
	none := f.at(0, "", f.memberCert("m2")).with("Edgefleet-Forwarded-By", "m2")
	none.call("POST", "/v1/cluster/announce", f.members[1].record()).want(401)
	none.call("GET", "/v1/tenants", nil).want(401)

	t.Run("removed member", func(*testing.T) {
		f.propose(command.MemberRetire{ID: "m2"})
		m2.call("POST", "/v1/edge/poll", report("n1")).want(503)
		// The original caller gets a retryable error, not a denial.
		if got := f.at(0, f.operator, f.memberCert("m2")).with("Edgefleet-Forwarded-By", "m2").call("GET",
			"/v1/tenants", nil).want(503); !strings.Contains(got.Detail, "try another member") {
			t.Errorf("got %s", got.Detail)
		}
		f.at(0, "", f.memberCert("m2")).call("POST", "/v1/cluster/announce", f.members[1].record()).want(403)
	})
}

func TestForward_SingleHop(t *testing.T) {
	f := open(t, 2)
	// Each member considers the other the leader.
	f.lead("m1")
	a := f.at(1, f.operator, f.memberCert("m1")).with("Edgefleet-Forwarded-By", "m1").call("POST", "/v1/tenants",
		apiv1.TenantCreate{ID: "x"}).want(503)
	if !strings.Contains(a.Detail, "is not the leader") {
		t.Errorf("got %s", a.Detail)
	}
}

func TestIdentify_Certificates(t *testing.T) {
	f := open(t, 2)
	f.node("n1", 1)
	f.propose(command.NodeRevoke{ID: "n1"})
	f.node("n2", 2)
	sign := func(s func(k crypto.PublicKey) ([]byte, error)) tls.Certificate {
		return f.certificate(func(k any) ([]byte, error) { return s(k) })
	}
	now := time.Now()
	for i := range f.members {
		for name, test := range map[string]struct {
			cert   tls.Certificate
			node   fleet.NodeID
			status int
		}{
			"node":         {f.nodeCert("n2"), "n2", 200},
			"revoked node": {f.nodeCert("n1"), "n1", 403},
			"unknown node": {f.nodeCert("n3"), "n3", 403},
			"node of another cluster": {
				sign(func(k crypto.PublicKey) ([]byte, error) {
					return f.keys.NodeCA.SignNode("c-other", "n2", k, now)
				}), "n2", 401,
			},
			"node signed by member CA": {
				sign(func(k crypto.PublicKey) ([]byte, error) {
					return f.keys.MemberCA.SignNode("c-test", "n2", k, now)
				}), "n2", 401,
			},
			"member": {f.memberCert("m1"), "n2", 403},
			"member signed by node CA": {
				sign(func(k crypto.PublicKey) ([]byte, error) {
					return f.keys.NodeCA.SignMember("c-test", "m1", k, now)
				}), "n2", 401,
			},
			"no identity": {
				sign(func(k crypto.PublicKey) ([]byte, error) {
					return f.keys.NodeCA.SignServer([]string{"x"}, k, now)
				}), "n2", 0,
			},
			"node reporting for another": {f.nodeCert("n2"), "n1", 403},
		} {
			t.Run(fmt.Sprintf("%s at m%d", name, i+1), func(t *testing.T) {
				a := f.at(i, "", test.cert)
				a.f = &fixture{t: t}
				if test.status == 0 {
					req, err := http.NewRequestWithContext(t.Context(), http.MethodGet,
						"https://"+a.addr+"/v1/openapi.json", nil)
					must(t, err)
					if res, err := a.http.Do(req); err == nil {
						_ = res.Body.Close()
						t.Errorf("got %s, want no connection", res.Status)
					}
					return
				}
				a.call("POST", "/v1/edge/poll", report(test.node)).want(test.status)
			})
			drain(f.reports)
		}
	}
}

func TestIdentify_ExpiredCertificate(t *testing.T) {
	f := open(t, 1)
	f.node("n1", 1)
	// Certificates are valid for 24 hours, so this certificate expires in a second.
	cert := f.certificate(func(k any) ([]byte, error) {
		return f.keys.NodeCA.SignNode("c-test", "n1", k, time.Now().Add(time.Second-24*time.Hour))
	})
	a := f.at(0, "", cert)
	a.call("POST", "/v1/edge/poll", report("n1")).want(200)
	eventually(t, "certificate to expire", func() bool { return time.Now().After(cert.Leaf.NotAfter) })
	if got := a.call("POST", "/v1/edge/poll", report("n1")).want(401); got.Field != "certificate" {
		t.Errorf("got %s", got.body)
	}
}

func TestNode_Lifecycle(t *testing.T) {
	f := open(t, 2)
	f.tenant("red", "")
	var tok apiv1.JoinTokenCreated
	f.op().call("POST", "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode}).want(201).into(&tok)
	key, err := mtls.NewKey()
	must(t, err)
	csr, err := mtls.CSR(key)
	must(t, err)
	req := enrollment(t, tok.Secret)
	req.Node, req.CSR = "n1", string(csr)
	late := req
	late.Sent = late.Sent.Add(-2 * time.Minute)
	f.at(1, "").call("POST", "/v1/edge/enroll", late).want(422)
	var got fleet.EnrollResponse
	f.at(1, "").call("POST", "/v1/edge/enroll", req).want(201).into(&got)
	f.at(0, "").call("POST", "/v1/edge/enroll", enrollment(t, tok.Secret)).want(403) // single use
	keyPEM, err := mtls.EncodeKey(key)
	must(t, err)
	cert, err := tls.X509KeyPair([]byte(got.Certificate), keyPEM)
	must(t, err)

	for i := range f.members { // through the leader and through a follower
		node := f.at(i, "", cert)
		r, key := renewal(t, cert, "n1")
		cert = renewed(t, node.call("POST", "/v1/edge/renew", r), key)
		node = f.at(i, "", cert)
		var set fleet.ManifestSet
		node.call("POST", "/v1/edge/poll", report("n1")).want(200).into(&set)
		if set.Envelope == nil || len(set.Members) != 2 {
			t.Errorf("manifest set %+v", set)
		}
		if r := <-f.reports; r.Node != "n1" {
			t.Errorf("report of %s", r.Node)
		}
		big := report("n1")
		big.Software = strings.Repeat("x", 1000)
		node.call("POST", "/v1/edge/poll", big).want(413)
		f.at(i, f.operator).call("POST", "/v1/edge/poll", report("n1")).want(403)
	}
	checkBlobDownload(t, f, cert)

	f.op().call("DELETE", "/v1/nodes/n1", nil).want(200)
	for i := range f.members {
		for _, call := range []struct{ method, path string }{
			{"POST", "/v1/edge/poll"}, {"GET", "/v1/edge/blobs/sha256:" + strings.Repeat("0", 64)},
		} {
			f.at(i, "", cert).call(call.method, call.path, json.RawMessage(`{}`)).want(403)
		}
	}
}

func checkBlobDownload(t *testing.T, f *fixture, cert tls.Certificate) {
	t.Helper()
	must(t, f.members[1].library.Refresh(f.members[1].state.Read()))
	root := f.members[1].library.Root(fleet.DefaultGroup, fleet.ManifestConfig)
	node := f.at(1, "", cert)
	path := "/v1/edge/blobs/" + string(root)
	whole := node.call("GET", path, nil).want(200)
	if whole.header.Get("Content-Type") != "application/octet-stream" || len(whole.body) < 10 {
		t.Fatalf("blob: %v %q", whole.header, whole.body)
	}
	tail := node.with("Range", "bytes=7-").call("GET", path, nil).want(206)
	if string(tail.body) != string(whole.body[7:]) || tail.header.Get("Content-Range") != fmt.Sprintf("bytes 7-%d/%d",
		len(whole.body)-1, len(whole.body)) {
		t.Errorf("tail: %v %q", tail.header, tail.body)
	}
	for _, r := range []string{fmt.Sprintf("bytes=%d-", len(whole.body)), "bytes=2147483647-"} {
		if a := node.with("Range", r).call("GET", path, nil).want(416); a.header.Get("Content-Range") != fmt.Sprintf(
			"bytes */%d", len(whole.body)) {
			t.Errorf("%s: %v", r, a.header)
		}
	}
	for _, r := range []string{"bytes=-5", "bytes=1-2", "bytes=--", "bytes=99999999999999999999-", "lines=1-"} {
		if a := node.with("Range", r).call("GET", path, nil).want(200); len(a.body) != len(whole.body) {
			t.Errorf("%s: %d bytes", r, len(a.body))
		}
	}
	node.call("GET", "/v1/edge/blobs/sha256:"+strings.Repeat("0", 64), nil).want(404)
	node.call("GET", "/v1/edge/blobs/sha256:nothex", nil).want(422)
	f.at(1, "").call("GET", path, nil).want(401)
	f.at(1, f.operator).call("GET", path, nil).want(403)
}

func TestPoll_FallsBackWithoutLeader(t *testing.T) {
	f := open(t, 2)
	f.node("n1", 1)
	node := f.at(1, "", f.nodeCert("n1"))
	node.call("POST", "/v1/edge/poll", report("n1")).want(200)
	for name, gone := range map[string]func(){
		"without a leader":           func() { f.lead("") },
		"with an unknown leader":     func() { f.lead("m9") },
		"with an unreachable leader": func() { f.lead("m1"); _ = f.members[0].server.Close() },
	} {
		gone()
		before := f.members[1].logs.String()
		node.call("POST", "/v1/edge/poll", report("n1")).want(200)
		if strings.Count(f.members[1].logs.String(), "panicked") != strings.Count(before, "panicked") {
			t.Error(name)
		}
	}
}

// A lagging follower must not reject credentials that the leader just created.
func TestForward_UnknownCaller(t *testing.T) {
	f := open(t, 2)
	f.lag(1, true)
	red := f.tenant("red", "")
	f.node("n1", 1)
	f.at(1, red).call("GET", "/v1/tenants/red", nil).want(200)
	f.at(1, "", f.nodeCert("n1")).call("POST", "/v1/edge/poll", report("n1")).want(200)
	f.at(1, red).call("GET", "/v1/tenants/red?consistency=stale", nil).want(401)
	f.at(1, red+"x").call("GET", "/v1/tenants/red", nil).want(401)
	f.lag(1, false)
	f.at(1, red).call("GET", "/v1/tenants/red?consistency=stale", nil).want(200)
}
