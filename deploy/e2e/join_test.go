package e2e_test

import (
	"errors"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// pin returns the CA fingerprint at the end of a join token.
func pin(token string) string { return token[strings.LastIndexByte(token, '.')+1:] }

// repinned returns the join token with a different fingerprint.
func repinned(token, fingerprint string) string {
	return strings.TrimSuffix(token, pin(token)) + fingerprint
}

func TestJoinToken_Rejected(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	other := newMember(t, "o1")
	other.initialize()
	other.start()
	node, member := c.must("node", "join-token"), c.must("cluster", "join-token")
	expired := c.must("node", "join-token", "--ttl", "1s")
	expiredMember := c.must("cluster", "join-token", "--ttl", "1s")
	expiry := time.Now().Add(1100 * time.Millisecond)
	eventually(t, "the tokens expire", func() bool { return time.Now().After(expiry) })
	foreign, foreignMember := other.must("node", "join-token"), other.must("cluster", "join-token")
	const fresh = "fleetctl node join-token"

	for _, tt := range []struct {
		name, token string
		code        int
		words       []string
	}{
		{"none", "", fleet.ExitFailure, []string{"has no join token", fresh, "EDGEFLEET_JOIN_TOKEN"}},
		{"garbage", "garbage", fleet.ExitFailure, []string{"not of the form efn1.", fresh}},
		{"truncated", node[:len(node)-10], fleet.ExitFailure, []string{"is truncated", fresh}},
		{"member token", member, fleet.ExitFailure, []string{"control-plane member's join token", fresh}},
		{
			"member token with node prefix", strings.Replace(member, "efm1.", "efn1.", 1), fleet.ExitDenied,
			[]string{"not a node join token of this cluster", fresh},
		},
		{"expired", expired, fleet.ExitDenied, []string{"expired", fresh}},
		{"other cluster", foreign, fleet.ExitDenied, []string{c.at(8440), "CA pinned in the join token", fresh}},
		{
			"other cluster with local pin", repinned(foreign, pin(node)), fleet.ExitDenied,
			[]string{"not a node join token of this cluster", fresh},
		},
	} {
		t.Run("node: "+tt.name, func(t *testing.T) {
			c := c.forTest(t)
			e := newEdge(t, "n1", c.member)
			c.checkUnchanged(func() {
				r := e.run(tt.token)
				r.expectError(t, tt.code, append(tt.words, "edgesupervisor: ")...)
				checkSecretHidden(t, r, tt.token)
			})
			checkAbsent(t, filepath.Join(e.dir, "data", "identity", "trust.json"))
		})
	}
	for _, tt := range []struct {
		name, token string
		code        int
		words       []string
	}{
		{"none", "", fleet.ExitFailure, []string{"not a member join token", "fleetctl cluster join-token"}},
		{"garbage", "garbage", fleet.ExitFailure, []string{"not a member join token", "fleetctl cluster join-token"}},
		{"node token", node, fleet.ExitFailure, []string{"not a member join token", "fleetctl cluster join-token"}},
		{
			"node token with member prefix", strings.Replace(node, "efn1.", "efm1.", 1), fleet.ExitDenied,
			[]string{"not a member join token of this cluster", "ask an operator"},
		},
		{"expired", expiredMember, fleet.ExitDenied, []string{"expired", "ask an operator"}},
		{"other cluster", foreignMember, fleet.ExitDenied, []string{c.at(8440), "CA pinned in the join token", "new token"}},
		{
			"other cluster with local pin", repinned(foreignMember, pin(node)), fleet.ExitDenied,
			[]string{"not a member join token of this cluster", "ask an operator"},
		},
	} {
		t.Run("member: "+tt.name, func(t *testing.T) {
			c := c.forTest(t)
			m := newMember(t, "m2")
			c.checkUnchanged(func() {
				r := m.controlplane("join", "--address", c.at(8440), "--token", tt.token)
				r.expectError(t, tt.code, append(tt.words, "controlplane: ")...)
				checkSecretHidden(t, r, tt.token)
			})
			checkAbsent(t, m.data())
		})
	}
	t.Run("invalid address", func(t *testing.T) {
		m := newMember(t, "m2")
		m.controlplane("join", "--token", member).expectError(t, fleet.ExitFailure, "--address host:port")
		m.controlplane("join", "--token", member, "--address", m.at(8440)).expectError(t, fleet.ExitFailure, m.at(8440),
			"cannot be reached", "--address")
		checkAbsent(t, m.data())
	})
	t.Run("used member token", func(t *testing.T) {
		c := c.forTest(t)
		first, second := newMember(t, "m2"), newMember(t, "m3")
		if r := first.controlplane("join", "--address", c.at(8440), "--token", member); r.code != fleet.ExitOK {
			t.Fatal(r.stderr)
		}
		c.checkUnchanged(func() {
			second.controlplane("join", "--address", c.at(8440), "--token", member).expectError(t, fleet.ExitDenied,
				"was already used", "ask an operator for a new one")
		})
		checkAbsent(t, second.data())
	})
}

// checkSecretHidden verifies that the output does not contain the secret part of a join token.
func checkSecretHidden(t *testing.T, r result, token string) {
	t.Helper()
	if parts := strings.Split(token, "."); len(parts) > 2 {
		r.expectAbsent(t, parts[2])
	}
}

func TestJoinToken_ReplayRejected(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	token := c.must("node", "join-token")
	first := newEdge(t, "n1", c.member)
	first.start(token)
	eventually(t, "n1 is up", func() bool {
		n, err := c.client().GetNode(t.Context(), "n1")
		return err == nil && n.Observed.State == fleet.NodeUp
	})
	before := c.specState()

	second := newEdge(t, "n2", c.member)
	second.run(token).expectError(t, fleet.ExitDenied, "was already used", "fleetctl node join-token",
		"restart edgesupervisor")
	checkAbsent(t, filepath.Join(second.dir, "data", "identity", "trust.json"))

	// A second supervisor on the same directory must fail without trying to enroll.
	first.run(token).expectError(t, fleet.ExitConflict, "another edgesupervisor", "stop it", "data_dir")

	// The ID of a live node is taken. The failed attempt must not consume the token.
	fresh := c.must("node", "join-token")
	duplicate := newEdge(t, "n1", c.member)
	duplicate.run(fresh).expectError(t, fleet.ExitConflict, "node ID n1 is in use", "choose another")
	if after := c.specState(); after != before {
		t.Errorf("the state changed:\n%s\nto:\n%s", before, after)
	}
	if _, err := c.enroll(fresh, "n3", time.Now()); err != nil {
		t.Errorf("reuse token after rejected enrollment: %v", err)
	}
}

// node is an enrolled identity without a process.
type node struct {
	fleet.EnrollResponse
	client *client.Client
	source *mtls.Source
}

// enroll exchanges a join token for a node identity. sent is the time on the node's clock.
func (c cluster) enroll(token string, id fleet.NodeID, sent time.Time) (*node, error) {
	c.t.Helper()
	key, err := mtls.NewKey()
	c.noError(err)
	keyPEM, err := mtls.EncodeKey(key)
	c.noError(err)
	csr, err := mtls.CSR(key)
	c.noError(err)
	_, hpke, err := keyring.NewHPKEKey()
	c.noError(err)
	first, err := client.New(client.Options{Addrs: []string{c.at(8440)}, TLS: mtls.PinnedTLS(pin(token))})
	c.noError(err)
	n := &node{}
	n.EnrollResponse, err = first.Internal().EnrollNode(c.t.Context(), fleet.EnrollRequest{
		Token: token, Node: id, CSR: string(csr), HPKE: hpke,
		Addresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, id[len(id)-1]})}, Sent: sent,
	})
	if err != nil {
		return nil, err
	}
	dir := c.t.TempDir()
	cert, keyFile := filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")
	c.noError(mtls.WriteIdentity(cert, keyFile, []byte(n.Certificate), keyPEM))
	source, err := mtls.OpenSource(cert, keyFile)
	c.noError(err)
	n.source = source
	roots, err := mtls.PoolFromPEM([]byte(n.APICA))
	c.noError(err)
	n.client, err = client.New(client.Options{Addrs: []string{c.at(8440)}, TLS: mtls.ClientTLS(source, roots, "", nil)})
	c.noError(err)
	return n, nil
}

func (c cluster) noError(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func TestClockSkew(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	nodeToken, memberToken := c.must("node", "join-token"), c.must("cluster", "join-token")
	for name, sent := range map[string]func() time.Time{
		"ahead":  func() time.Time { return time.Now().Add(5 * time.Minute) },
		"behind": func() time.Time { return time.Now().Add(-5 * time.Minute) },
		"unset":  func() time.Time { return time.Time{} },
	} {
		t.Run("enroll and join rejected: "+name, func(t *testing.T) {
			c := c.forTest(t)
			c.checkUnchanged(func() {
				_, err := c.enroll(nodeToken, "n1", sent())
				c.checkClockError(err, name)
				c.checkClockError(c.join(memberToken, sent()), name)
			})
		})
	}
	t.Run("tokens are still valid", func(t *testing.T) {
		c := c.forTest(t)
		_, err := c.enroll(nodeToken, "n1", time.Now())
		c.noError(err)
		c.noError(c.join(memberToken, time.Now()))
	})
	t.Run("cluster check warns about node clock", func(t *testing.T) {
		c := c.forTest(t)
		n, err := c.enroll(c.must("node", "join-token"), "n2", time.Now())
		c.noError(err)
		report := fleet.Report{Node: "n2", Boot: "b1", Software: "test", Serving: true, Manifests: []fleet.ManifestReport{}}
		check := func(sent time.Time) string {
			report.Sent = sent
			_, err := n.client.Internal().Poll(t.Context(), report)
			c.noError(err)
			return c.fleetctl("cluster", "check").stdout
		}
		eventually(t, "the check reports a warning", func() bool {
			out := check(time.Now().Add(-5 * time.Minute))
			return strings.Contains(out, "the clock of n2 is off by 5m") && strings.Contains(out, "NTP")
		})
		eventually(t, "the warning clears", func() bool { return !strings.Contains(check(time.Now()), "the clock of n2") })
	})
	t.Run("node cannot report for another node", func(t *testing.T) {
		c := c.forTest(t)
		n, err := c.enroll(c.must("node", "join-token"), "n4", time.Now())
		c.noError(err)
		err = n.client.Do(t.Context(), http.MethodPost, "/v1/edge/poll", nil,
			fleet.Report{Node: "n1", Sent: time.Now(), Manifests: []fleet.ManifestReport{}}, nil)
		if !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), "can only report for itself") {
			t.Errorf("got %v", err)
		}
	})
}

func (c cluster) checkClockError(err error, name string) {
	c.t.Helper()
	words := []string{"clock is off by", "limit 1m0s", "NTP"}
	if name != "unset" {
		words = append(words, "5m0s")
	}
	if !errors.Is(err, fleet.ErrInvalid) {
		c.t.Fatalf("got %v, want ErrInvalid", err)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			c.t.Errorf("missing %q in error: %v", w, err)
		}
	}
}

// join requests a member identity. sent is the time on the member's clock.
func (c cluster) join(token string, sent time.Time) error {
	c.t.Helper()
	var csrs []string
	for range 2 {
		key, err := mtls.NewKey()
		c.noError(err)
		csr, err := mtls.CSR(key)
		c.noError(err)
		csrs = append(csrs, string(csr))
	}
	first, err := client.New(client.Options{Addrs: []string{c.at(8440)}, TLS: mtls.PinnedTLS(pin(token))})
	c.noError(err)
	ip := testenv.LoopbackIP()
	return first.Do(c.t.Context(), http.MethodPost, "/v1/cluster/join", nil, apiv1.MemberJoin{
		Token: token, CSR: csrs[0], APICSR: csrs[1], Sent: sent,
		Member: fleet.Member{
			ID: "m9", Raft: ip + ":8441", API: ip + ":8440", NATS: ip + ":8442", NATSRoute: ip + ":8443",
			DNS: ip + ":8053", Format: command.Format,
		},
	}, nil)
}
