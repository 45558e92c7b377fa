package e2e_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/discovery/consultest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func TestRunbook(t *testing.T) {
	if testing.Short() {
		t.Skip("runs the whole lifecycle of a cluster")
	}
	t.Parallel()
	l := &runbookEnv{runbook: openRunbook(t), t: t}
	for _, chapter := range []func(){
		l.startAndStop, l.members, l.upgrade, l.systemdInstall, l.edgeNodes, l.hostsAndRules,
		l.tokens, l.events, l.users, l.twoPersonApproval, l.audit,
		l.backupAndCorruption, l.restore, l.rotateKEK, l.lostQuorum, l.allMembersLost, l.consul,
	} {
		chapter()
	}
	l.skip(chapterDrills)  // see TestDrills_LoseNoWrites
	l.skip(chapterKEKGone) // see TestKEK_FileMissing
	l.checkAllExecuted()
	if log := l.edge.log.String(); strings.Contains(log, "rejected assignment") ||
		strings.Contains(log, "rejected stale assignment") {
		t.Error("the node rejected an assignment")
	}
}

// runbookEnv is a cluster of three members and a node on which the runbook's chapters are executed.
type runbookEnv struct {
	*runbook
	t          *testing.T
	m1, m2, m3 *member
	// single is a separate cluster, installed as described for deploy/systemd.
	single *member
	edge   *runningEdge
	// escrow is the content of the KEK file during the rotation, and oldKEK the name of the dropped key.
	escrow, oldKEK string
}

func (l *runbookEnv) member(id string) *member {
	m := newMember(l.t, id)
	m.configure("backup: {destination: file://" + filepath.Join(l.dir, "backups") + "}")
	if l.m1 != nil {
		write(l.t, m.kek, string(read(l.t, l.m1.kek)))
	}
	return m
}

// awaitVoters waits until the cluster has a leader and n voters.
func (l *runbookEnv) awaitVoters(n int) {
	l.t.Helper()
	eventually(l.t, "the members are voters", func() bool {
		s, err := l.m1.client().GetCluster(l.t.Context(), client.ClusterOptions{})
		voters := 0
		for _, m := range s.Members {
			if m.Suffrage == "voter" {
				voters++
			}
		}
		return err == nil && s.Leader != "" && voters == n
	})
}

func awaitLeader(t *testing.T, m *member) {
	t.Helper()
	eventually(t, m.id+" leads", func() bool {
		s, err := m.client().GetCluster(t.Context(), client.ClusterOptions{})
		return err == nil && string(s.Leader) == m.id
	})
}

func (l *runbookEnv) startAndStop() {
	l.m1 = l.member("m1")
	first := l.chapterOn("Install the control plane", l.m1, nil)
	first.mustRun("controlplane init --config /etc/edgefleet/controlplane.yaml")
	first.mustRun("controlplane run --config /etc/edgefleet/controlplane.yaml")
	awaitLeader(l.t, l.m1)
	first.env = l.m1.env()
	write(l.t, filepath.Join(l.dir, "recovery.key"), string(read(l.t, l.m1.path("recovery.key"))))

	l.m2, l.m3 = l.member("m2"), l.member("m3")
	second := l.chapterOn("Install the control plane", l.m2, nil)
	second.mustRun("controlplane join --config /etc/edgefleet/controlplane.yaml --address FIRST:8440 --token efm1.…",
		"FIRST:8440", l.m1.at(8440), "efm1.…", first.mustRun("fleetctl cluster join-token"))
	l.m2.launch()
	if r := l.m3.controlplane("join", "--address", l.m1.at(8440), "--token",
		l.m1.must("cluster", "join-token")); r.code != fleet.ExitOK {
		l.t.Fatal(r.stderr)
	}
	l.m3.launch()
	l.awaitVoters(3)
	first.expectContains(first.mustRun("fleetctl cluster status"), "m1", "m2", "m3", "voter", "leader")
	first.expectContains(first.tryRun("fleetctl cluster check").stdout, "delegation", "key-encryption key", "disk")
	skew := l.chapterOn("Clock skew", l.m1, l.m1.env())
	skew.expectContains(skew.tryRun("fleetctl cluster check").stdout, "clock")
}

// systemdInstall covers the installation with deploy/systemd.
func (l *runbookEnv) systemdInstall() {
	m := newMember(l.t, "m1")
	l.single = m
	m.kek = filepath.Join(m.dir, "new.kek")
	m.configure()
	r := l.chapterOn("Install the control plane", m, nil)
	r.mustRun("install -d -o edgefleet -g edgefleet -m 0700 /var/lib/edgefleet /var/lib/edgefleet/controlplane")
	r.mustRun("sudo -u edgefleet controlplane init --config /etc/edgefleet/controlplane.yaml")
	m.kek = filepath.Join(m.dir, "kek")
	r.mustRun("install -o root -g root -m 0600 /var/lib/edgefleet/kek /etc/edgefleet/kek && rm /var/lib/edgefleet/kek")
	m.configure()
	r.mustRun("systemctl enable --now edgefleet-controlplane")
	awaitLeader(l.t, m)
}

func (l *runbookEnv) edgeNodes() {
	l.edge = &runningEdge{edge: newEdge(l.t, "n1", l.m1), log: &buffer{}}
	l.edge.configure("heartbeat_interval: 1s", "log_level: warn")
	r := l.chapterOn("Manage nodes", l.m1, l.m1.env())
	r.edge, r.token = l.edge, r.mustRun("fleetctl node join-token --group default --region eu-1")
	r.mustRun("edgesupervisor run --config /etc/edgefleet/edge.yaml")
	l.t.Cleanup(l.edge.stop)
	eventually(l.t, "n1 is up", func() bool {
		n, err := l.m1.client().GetNode(l.t.Context(), "n1")
		return err == nil && n.Observed.State == fleet.NodeUp
	})
	c := cluster{member: l.m1}
	lost, err := c.enroll(l.m1.must("node", "join-token"), "n2", time.Now())
	c.noError(err)
	r.expectContains(r.mustRun("fleetctl node list"), "n1", "n2", "eu-1")
	r.mustRun("fleetctl node cordon NODE", "NODE", "n1")
	r.expectContains(l.m1.must("node", "show", "n1", "-o", "json"), "cordoned")
	r.mustRun("fleetctl node uncordon NODE", "NODE", "n1")
	r.expectContains(r.tryRun("fleetctl node unlock NODE --reason 'the clone in rack 7 is wiped'", "NODE", "n1").stderr,
		"not locked")
	r.mustRun("fleetctl node revoke NODE --yes", "NODE", "n2")
	if _, err := lost.client.Internal().Poll(l.t.Context(),
		fleet.Report{Node: "n2", Boot: "b1", Sent: time.Now(), Manifests: []fleet.ManifestReport{}}); err == nil {
		l.t.Error("a revoked node can still poll")
	}
	_, err = c.enroll(l.m1.must("node", "join-token"), "n3", time.Now())
	c.noError(err)
	r.mustRun(`fleetctl node revoke NODE --yes --reason "stolen from rack 3"`, "NODE", "n3")
	eventually(l.t, "the group has a new key epoch", func() bool {
		return strings.Contains(l.m1.fleetctl("group", "keys", "default").stdout, "evicted (node n3)")
	})
	r.mustRun("fleetctl group keys GROUP", "GROUP", "default")
	r.expectContains(r.mustRun(`fleetctl group rekey GROUP --yes --reason "node NODE was stolen"`, "GROUP", "default",
		"NODE", "n3"), "new private keys")
	r.expectContains(r.mustRun("fleetctl group rekey GROUP --epoch-only", "GROUP", "default"), "keep their private keys")
	r.mustRun("fleetctl group add NAME --form hybrid", "NAME", "bank-dc")
	r.mustRun("fleetctl tenant add ID --form hybrid --group NAME", "ID", "lender", "NAME", "bank-dc")
	r.expectContains(r.mustRun("fleetctl group show NAME", "NAME", "bank-dc"), "owner", "lender")
	r.mustRun("fleetctl tenant update ID --form FORM --group NAME", "ID", "lender", "FORM", "security_edge",
		"NAME", "default")
	l.m1.must("tenant", "delete", "lender", "--yes") // later chapters need a tenant that is alone in its group
	l.dnsWithdrawal()
	skew := l.chapterOn("Clock skew", l.m1, l.m1.env())
	skew.expectContains(skew.mustRun("fleetctl node show NODE", "NODE", "n1"), "n1", "up")
}

func (l *runbookEnv) dnsWithdrawal() {
	w := l.chapterOn("DNS withdrawal", l.m1, l.m1.env())
	w.expectContains(w.mustRun("fleetctl dns zone show"), "serial", "m1.ns.")
	w.expectContains(w.tryRun("fleetctl dns zone check").stdout, "member m1", "nodes in dns")
	w.expectContains(w.mustRun("fleetctl region list"), "eu-1")
	w.mustRun("fleetctl node cordon NODE --reason 'new kernel'", "NODE", "n1")
	w.mustRun("fleetctl node uncordon NODE", "NODE", "n1")
	w.expectContains(w.tryRun("fleetctl region withdraw REGION --reason 'no power'", "REGION", "eu-1").stderr,
		"no healthy node of group default is left")
	w.expectContains(w.tryRun("fleetctl region restore REGION", "REGION", "eu-1").stderr, "is not withdrawn")
	w.expectContains(w.mustRun("fleetctl node weight NODE 5 --reason 'half the size'", "NODE", "n1"),
		"weight of node n1 set to 5")
}

func (l *runbookEnv) hostsAndRules() {
	l.m1.must("tenant", "add", "acme", "--allow-origin", "127.0.0.0/8")
	l.m1.must("host", "add", "--tenant", "acme", "www.acme.example", "--origin", closedOrigin)
	r := l.chapterOn("A host has no certificate", l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl host show --tenant TENANT HOST", "TENANT", "acme", "HOST", "www.acme.example"),
		"www.acme.example", "DNS records")
	r.mustRun("fleetctl host check --tenant TENANT HOST", "TENANT", "acme", "HOST", "www.acme.example")
	r.mustRun("fleetctl cluster status")
	r.expectContains(r.tryRun("fleetctl cluster check").stdout, "delegation")
	r.mustRun("fleetctl node show NODE", "NODE", "n1")
	l.unreachableOrigin()
	l.caOutage()
	l.manualCertificates()
	r = l.chapterOn("A rule does not reach a node", l.m1, l.m1.env())
	eventually(l.t, "the rules are live", func() bool {
		return l.m1.fleetctl("ruleset", "status", "--tenant", "acme").code == fleet.ExitOK
	})
	r.expectContains(r.mustRun("fleetctl ruleset status --tenant TENANT", "TENANT", "acme"), "live on 1/1 nodes")
	r.expectContains(r.mustRun("fleetctl node show NODE", "NODE", "n1"), "serving")
	l.badRules()
	l.ipLists()
	l.overload()
	l.releases()
	if race {
		l.skip(chapterManaged) // validating a release takes thirty times as long under the race detector
	} else {
		l.managedRules()
	}
	l.webhook()
}

func (l *runbookEnv) badRules() {
	write(l.t, filepath.Join(l.dir, "request.txt"), "GET /?q=shoes HTTP/1.1\r\nHost: www.acme.example\r\n\r\n")
	blocked := l.chapterOn("False positives", l.m1, l.m1.env())
	blocked.expectContains(blocked.mustRun("fleetctl rule explain --tenant TENANT --request request.txt", "TENANT",
		"acme"), "www.acme.example")
	blocked.mustRun("fleetctl event list --tenant TENANT", "TENANT", "acme")
	for _, command := range []string{
		"fleetctl event mark-fp --tenant TENANT EVENT --dry-run",
		"fleetctl event mark-fp --tenant TENANT EVENT --comment 'ticket 7'",
	} {
		// this test sends no attacks
		blocked.expectContains(blocked.tryRun(command, "TENANT", "acme", "EVENT", "n1:0123456789abcdef:17").stderr,
			`event "n1:0123456789abcdef:17" does not exist`)
	}
	blocked.mustRun(
		`fleetctl rule add --tenant TENANT --kind disable_attack_type --attack-types sqli --point '[["get","q"]]' --expires 30d --comment 'ticket 7'`,
		"TENANT", "acme")
	blocked.mustRun("fleetctl rule suggest --tenant TENANT", "TENANT", "acme")
	blocked.mustRun("fleetctl mode set --tenant TENANT HOST monitoring", "TENANT", "acme", "HOST", "www.acme.example")
	bad := l.chapterOn("A bad rule was deployed", l.m1, l.m1.env())
	bad.mustRun("fleetctl tenant changes")
	bad.mustRun("fleetctl detector add . --tenant TENANT --experimental", "TENANT", "acme")
	lines := strings.Split(bad.mustRun("fleetctl ruleset history --tenant TENANT", "TENANT", "acme"), "\n")
	version, _, _ := strings.Cut(lines[len(lines)-1], " ")
	bad.mustRun("fleetctl ruleset restore --tenant TENANT VERSION --yes --reason 'the shop is blocked'", "TENANT",
		"acme", "VERSION", version)
	bad.expectContains(bad.mustRun("fleetctl ruleset status --tenant TENANT --wait", "TENANT", "acme"), "live on 1/1 nodes")
	bad.mustRun("fleetctl tenant quarantine TENANT --reason 'a script is writing bad rules'", "TENANT", "acme")
	bad.mustRun("fleetctl tenant unquarantine TENANT", "TENANT", "acme")
	bad.expectContains(bad.mustRun("fleetctl killswitch on managed_rule 942100 --for 24h --reason 'blocks the word select'"),
		"managed-rule-942100 is on")
	bad.expectContains(bad.mustRun("fleetctl killswitch list"), "blocks the word select")
	bad.mustRun("fleetctl killswitch off managed-rule-942100")
	bad.mustRun("fleetctl group canary default --bake 10s")
}

func (l *runbookEnv) ipLists() {
	l.m1.must("iplist", "add", "--tenant", "acme", "deny", "203.0.113.7", "--reason", "a mistake")
	r, vars := l.chapterOn("An address was blocked by mistake", l.m1, l.m1.env()), []string{"TENANT", "acme"}
	r.expectContains(r.mustRun("fleetctl iplist check --tenant TENANT 203.0.113.7", vars...),
		"matches the deny list", "a mistake")
	r.expectContains(r.mustRun("fleetctl iplist history --tenant TENANT 203.0.113.7", vars...), "a mistake")
	r.mustRun("fleetctl iplist delete --tenant TENANT 203.0.113.7", vars...)
	r.expectContains(r.mustRun(
		"fleetctl iplist add --tenant TENANT allow 203.0.113.7 --expires 7d --reason 'blocked by mistake'", vars...),
		"on the allow list")
	eventually(l.t, "the lists are live", func() bool {
		return l.m1.fleetctl("ruleset", "status", "--tenant", "acme", "--kind", "lists").code == fleet.ExitOK
	})
	r.expectContains(r.mustRun("fleetctl ruleset status --tenant TENANT --kind lists", vars...), "live on 1/1 nodes")
	r.mustRun("fleetctl trigger list --tenant TENANT", vars...)
	r.mustRun("fleetctl ratelimit status --tenant TENANT", vars...)
	r = l.chapterOn("An IP list is full", l.m1, l.m1.env())
	r.mustRun("fleetctl iplist list --tenant TENANT --list gray", vars...)
	r.mustRun("fleetctl iplist feeds --tenant TENANT", vars...)
}

// webhook covers a webhook whose receiver is unreachable until an operator allows its address range.
func (l *runbookEnv) webhook() {
	receiver := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer receiver.Close()
	write(l.t, filepath.Join(l.dir, "receiver.pem"),
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: receiver.Certificate().Raw})))
	r := l.chapterOn("An integration is stopped", l.m1, l.m1.env())
	vars := []string{"TENANT", "acme", "NAME", "siem", "CIDR", "127.0.0.0/8"}
	add := []string{
		"integration", "add", "--tenant", "acme", "siem", receiver.URL, "--ca", filepath.Join(l.dir, "receiver.pem"),
	}
	r.expectContains(l.m1.fleetctl(add...).stderr, "not public", "--allow-target")
	r.mustRun("fleetctl tenant update TENANT --allow-target CIDR", vars...)
	r.expectContains(l.m1.must(add...), "whsec_")
	r.expectContains(r.mustRun("fleetctl integration test --tenant TENANT NAME", vars...), "test event for siem delivered")
	l.m1.must("integration", "disable", "--tenant", "acme", "siem")
	r.expectContains(r.mustRun("fleetctl integration list --tenant TENANT", vars...), "siem", "disabled")
	r.mustRun("fleetctl integration enable --tenant TENANT NAME", vars...)
	r.expectContains(r.mustRun("fleetctl integration deliveries --tenant TENANT NAME", vars...), "DELIVERY")
	r.mustRun("fleetctl integration replay --tenant TENANT NAME --since 7d", vars...)
	eventually(l.t, "the replay has finished", func() bool {
		return strings.Contains(l.m1.fleetctl("integration", "show", "--tenant", "acme", "siem").stdout, "done, 0 events")
	})
}

func (l *runbookEnv) caOutage() {
	vars := []string{"TENANT", "acme", "HOST", "www.acme.example"}
	down := l.chapterOn("The CA is unavailable", l.m1, l.m1.env())
	down.expectContains(down.mustRun("fleetctl cert budget"), "CA ", "BUDGET", "0 orders are waiting")
	down.expectContains(down.tryRun("fleetctl cluster check").stdout, "certificate authorities")
	down.expectContains(down.mustRun("fleetctl cluster status"), "m1")
	failing := l.chapterOn("Renewals are failing", l.m1, l.m1.env())
	failing.expectContains(failing.mustRun("fleetctl cert budget"), "orders are waiting")
	failing.expectContains(failing.mustRun("fleetctl host list --tenant TENANT", vars...), "www.acme.example")
	failing.expectContains(failing.mustRun("fleetctl cert list"), "HOST")
	failing.expectContains(failing.mustRun("fleetctl cluster kek show"), "m1")
	failing.expectContains(failing.mustRun("fleetctl host show --tenant TENANT HOST", vars...), "www.acme.example")
	failing.expectContains(failing.mustRun("fleetctl node list"), "n1")
	failing.mustRun("fleetctl host check --tenant TENANT HOST", vars...)
}

func (l *runbookEnv) manualCertificates() {
	vars := []string{"TENANT", "acme", "HOST", "www.acme.example"}
	customerCA := newTestCA(l.t, "of the customer")
	l.writeCert("own", customerCA, customerCA.issue("www.acme.example", x509.ExtKeyUsageServerAuth))
	r := l.chapterOn("Upload certificates", l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl cert upload --tenant TENANT HOST --cert fullchain.pem --key privkey.pem",
		append(vars, "fullchain.pem", "own.pem", "privkey.pem", "own.key")...), "certificate of www.acme.example uploaded")
	r.expectContains(r.mustRun("fleetctl cert show --tenant TENANT HOST", vars...), "uploaded", "of the customer")
	r.expectContains(r.mustRun("fleetctl cert list --expiring 14d"), "HOST")
	r.expectContains(r.tryRun("fleetctl cert revoke --tenant TENANT HOST --yes --reason 'the key was in a public repository'",
		vars...).stderr,
		"was uploaded", "replace it with 'fleetctl cert upload")
	r.mustRun("fleetctl cert remove --tenant TENANT HOST --yes", vars...)
	l.chapterOn("Renewals are failing", l.m1, l.m1.env()).expectContains(l.m1.fleetctl("cert", "show", "--tenant",
		"acme", "www.acme.example").stdout, "because it was removed")
}

// writeCert writes a certificate chain and its key to the working directory.
func (l *runbookEnv) writeCert(name string, issuer *testCA, c tls.Certificate) {
	l.t.Helper()
	cert, key := issuer.encodePEM(c)
	write(l.t, filepath.Join(l.dir, name+".pem"), cert+issuer.pem())
	write(l.t, filepath.Join(l.dir, name+".key"), key)
}

// closedOrigin refuses connections immediately. It must be local, because the node health-checks it.
const closedOrigin = "http://127.0.0.1:9"

func (l *runbookEnv) unreachableOrigin() {
	r := l.chapterOn("An origin is unavailable", l.m1, l.m1.env())
	ca, err := mtls.NewCA("origin.example.com", time.Now(), time.Hour)
	if err == nil {
		err = os.WriteFile(filepath.Join(r.dir, "origin-ca.pem"), ca.CertPEM(), 0o600)
	}
	if err != nil {
		l.t.Fatal(err)
	}
	vars := []string{"TENANT", "acme", "HOST", "www.acme.example"}
	eventually(l.t, "the node has reported", func() bool {
		return strings.Contains(l.m1.fleetctl("origin", "health", "--tenant", "acme", "www.acme.example").stdout, " up ")
	})
	r.expectContains(r.mustRun("fleetctl origin health --tenant TENANT HOST", vars...), closedOrigin)
	r.mustRun("fleetctl host set --tenant TENANT HOST --health-path /healthz --health-interval 5s", vars...)
	r.mustRun("fleetctl host set --tenant TENANT HOST --response-timeout 120s --max-connections 0", vars...)
	r.mustRun("fleetctl host set --tenant TENANT HOST --max-body-size 5GiB", vars...)
	r.mustRun("fleetctl origin add --tenant TENANT HOST https://203.0.113.12 --server-name origin.example.com --ca origin-ca.pem",
		append(vars, "https://203.0.113.12", "https://127.0.0.1:10")...)
	r.expectContains(r.mustRun("fleetctl origin list --tenant TENANT HOST", vars...), closedOrigin,
		"https://127.0.0.1:10", "origin.example.com")
	edge := newTestCA(l.t, "of the edge")
	l.writeCert("edge", edge, edge.issue("edge", x509.ExtKeyUsageClientAuth))
	r.expectContains(r.mustRun("fleetctl origin set --tenant TENANT HOST URL --client-cert edge.pem --client-key edge.key",
		append(vars, "URL", "https://127.0.0.1:10")...), "CN=edge")
	r.mustRun("fleetctl tenant update TENANT --allow-origin CIDR", "TENANT", "acme", "CIDR", "10.20.0.0/16")
}

func (l *runbookEnv) overload() {
	r := l.chapterOn("Nodes are overloaded", l.m1, l.m1.env())
	vars := []string{"TENANT", "acme", "HOST", "www.acme.example"}
	r.mustRun("fleetctl ratelimit add --tenant TENANT 30/m --host HOST --path /orders", vars...)
	r.mustRun("fleetctl host set --tenant TENANT HOST --fail timeout=open", vars...)
	r.expectContains(r.mustRun("fleetctl host show --tenant TENANT HOST", vars...), "timeout=open")
	r.mustRun("fleetctl host set --tenant TENANT HOST --fail timeout=close", vars...)
}

func (l *runbookEnv) tokens() {
	m := l.single
	r := l.chapterOn(chapterRotate, m, m.env())
	owner := m.must("token", "create", "--operator", "--comment", "on call")
	r.env = append(m.env(), "FLEETCTL_TOKEN="+owner)
	r.mustRun("fleetctl token rotate > token")
	if fresh := r.savedToken(); fresh == owner || m.fleetctlAs(fresh, "tenant", "list").code != fleet.ExitOK ||
		m.fleetctlAs(owner, "tenant", "list").code != fleet.ExitDenied {
		l.t.Error("the old token was not replaced by the new one")
	}
	r.env = m.env()
	old := tokenID(m.must("token", "create", "--operator", "--comment", "backup job"), m)
	r.mustRun(`fleetctl token create --operator --comment "backup job" --scope audit:read > token && fleetctl token revoke OLD`,
		"OLD", old)
	job := r.savedToken()
	if m.fleetctlAs(job, "audit", "list").code != fleet.ExitOK ||
		m.fleetctlAs(job, "tenant", "list").code != fleet.ExitDenied {
		l.t.Error("the backup job's token has the wrong scope")
	}
	r.mustRun("fleetctl token list --idle 90d")
}

// savedToken returns the content of the file "token" in the working directory.
func (r *chapterRunner) savedToken() string {
	r.t.Helper()
	return strings.TrimSpace(string(read(r.t, filepath.Join(r.dir, "token"))))
}

// tokenID returns the ID of a token by matching it against the API's token list.
func tokenID(token string, m *member) string {
	m.t.Helper()
	for _, t := range must(m.client().ListTokens(m.t.Context(), client.OperatorScope, client.IdleFilter{}))(m.t) {
		if strings.Contains(token, strings.TrimPrefix(string(t.ID), "tok-")) {
			return string(t.ID)
		}
	}
	m.t.Fatal("the token is not listed")
	return ""
}

func (l *runbookEnv) users() {
	m := l.single
	r := l.chapterOn("Manage users", m, m.env())
	r.mustRun("fleetctl user add alice --role administrator --email alice@example.net")
	r.mustRun("fleetctl token create --user alice > token")
	first := r.savedToken()
	r.env = append(m.env(), "FLEETCTL_TOKEN="+first)
	alice := r.mustRun("fleetctl token rotate")
	r.env = m.env()
	r.expectContains(r.mustRun("fleetctl role create responder --permission events:read --permission rules:write"),
		"responder")
	r.mustRun("fleetctl user list --idle 90d")
	if m.fleetctlAs(alice, "tenant", "list").code != fleet.ExitOK {
		l.t.Error("alice was denied access")
	}
	r.mustRun(`fleetctl user disable alice --reason "left the company"`)
	if m.fleetctlAs(alice, "tenant", "list").code != fleet.ExitDenied {
		l.t.Error("alice still has access after being disabled")
	}
}

func (l *runbookEnv) twoPersonApproval() {
	m := l.single
	r := l.chapterOn("Require two-person approval", m, m.env())
	var tokens []string
	for _, name := range []string{"bob", "carol", "dave"} {
		m.must("user", "add", name, "--role", "administrator", "--email", name+"@example.net")
		r.env = append(m.env(), "FLEETCTL_TOKEN="+m.must("token", "create", "--user", name))
		res := r.shell("fleetctl token rotate")
		tokens = append(tokens, strings.TrimSpace(res.stdout))
	}
	r.env = append(m.env(), "FLEETCTL_TOKEN="+tokens[0])
	r.mustRun(`fleetctl access set --two-person-approval --reason "security policy"`)
	_ = r.shell("fleetctl user enable alice --reason back")
	r.env = append(m.env(), "FLEETCTL_TOKEN="+tokens[1])
	ap := regexp.MustCompile(`\bap-\w+`).FindString(r.mustRun("fleetctl approval list"))
	r.expectContains(r.mustRun("fleetctl approval show AP && fleetctl approval approve AP", "AP", ap), ap)
}

func (l *runbookEnv) events() {
	r := l.chapterOn("Events are delayed or missing", l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl event ledger"), "SPOOLED", "ACCOUNT")
	r.expectContains(r.tryRun("fleetctl cluster check").stdout, "disk")
}

func (l *runbookEnv) audit() {
	r := l.chapterOn("Export the audit log", l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl audit list --newest -n 20"), "integration/siem")
	r.mustRun("fleetctl audit key audit-key.pem")
	r.mustRun("fleetctl audit export audit.ndjson")
	r.mustRun("fleetctl audit verify audit.ndjson --key audit-key.pem")
	r.mustRun("fleetctl audit verify --key audit-key.pem")
}

func (l *runbookEnv) consul() {
	const chapter = "Use Consul"
	done := false
	defer func() {
		if !done {
			l.skip(chapter) // the subtest reports why
		}
	}()
	l.t.Run(chapter, func(t *testing.T) {
		defer func(outer *testing.T) { l.runbook.t = outer }(l.runbook.t)
		l.runbook.t = t
		s := consultest.Start(t)
		s.Register("web1", "web", "198.51.100.9", 8080, "blue")
		m1, m2 := newMember(t, "m1"), newMember(t, "m2")
		ip := strings.Split(s.Address, ":")[0]
		for _, m := range []*member{m1, m2} {
			m.configure("consul: {address: \""+s.Address+"\", ttl: 5s}", "retry_join: [consul]")
		}
		m1.initialize()
		m1.start()
		write(t, m2.kek, string(read(t, m1.kek)))
		r := l.chapterOn(chapter, m2, nil)
		eventually(t, "m1 is registered", func() bool { return s.Health("edgefleet-controlplane")["m1"] == "passing" })
		r.mustRun("controlplane join --config /etc/edgefleet/controlplane.yaml --token efm1.…", "efm1.…",
			m1.must("cluster", "join-token"))
		m1.must("tenant", "add", "acme")
		r.member, r.env = m1, append(m1.env(), "FLEETCTL_TENANT=acme")
		r.mustRun("fleetctl host add shop.example.com --origin 'consul://web?tag=blue&scheme=https'")
		eventually(t, "the instance is discovered", func() bool {
			return strings.Contains(m1.fleetctl("host", "show", "--tenant", "acme", "shop.example.com").stdout,
				"198.51.100.9")
		})
		r.expectContains(r.mustRun("fleetctl host show shop.example.com"), "198.51.100.9")
		c := cluster{member: m1}
		_, err := c.enroll(m1.must("node", "join-token", "--region", "eu-1"), "n1", time.Now())
		c.noError(err)
		eventually(t, "the node is registered", func() bool { _, ok := s.Health("edgefleet-edge")["n1"]; return ok })
		r.expectContains(r.mustRun("dig @127.0.0.1 -p 8600 leader.edgefleet-controlplane.service.consul",
			"127.0.0.1", ip), m1.ip)
		r.mustRun("dig @127.0.0.1 -p 8600 region-eu-1.edgefleet-edge.service.consul", "127.0.0.1", ip)
		r.expectContains(r.tryRun("fleetctl cluster check").stdout, "consul")
		done = true
	})
}
