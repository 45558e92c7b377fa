package devfleet

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// tailLines is the number of log lines printed when a step fails.
const tailLines = 15

// step is one step of the demo. The note that run returns is printed after the elapsed time.
type step struct {
	name    string
	timeout time.Duration
	run     func(context.Context) (note string, err error)
	// logs names the processes whose logs are printed if the step fails.
	logs []string
}

// demo runs the demo steps against a fleet and holds the state that they share.
type demo struct {
	*Fleet
	api          *api
	tenant       *api
	records      []fleet.Record
	roots        *x509.CertPool
	clients      []*edgeClient
	killed       fleet.MemberID
	outageAttack string
	// secrets are the values sent in the request to maskedPage.
	secrets    []string
	maskedPage string
	tokens     struct{ operator, tenant string }
}

func newDemo(f *Fleet) *demo { return &demo{Fleet: f} }

func (s *demo) steps() []step {
	var members, nodes []string
	for i := 1; i <= s.layout.members; i++ {
		members = append(members, memberName(i))
	}
	for i := 1; i <= s.layout.nodes; i++ {
		nodes = append(nodes, nodeName(i))
	}
	all := append(append([]string{}, members...), nodes...)
	ready := step{"ready", 5 * time.Second, func(context.Context) (string, error) { return "", s.writeReadyFile() }, nil}
	first := []step{
		{"customer DNS, origin and ACME CA started", 20 * time.Second, s.startExternalServices, []string{"origin", "pebble"}},
		{"leader elected", 30 * time.Second, s.bootstrapCluster, members[:1]},
		{
			fmt.Sprintf("%d of %d members joined", s.layout.members, s.layout.members), 60 * time.Second,
			s.joinMembers, members,
		},
		{fmt.Sprintf("%d of %d nodes enrolled", s.layout.nodes, s.layout.nodes), 60 * time.Second, s.enrollNodes, all},
		{"host added", 15 * time.Second, s.addHost, members},
		{"customer DNS records created", 5 * time.Second, s.setRecords, nil},
		{"certificate issued, host active", 90 * time.Second, s.waitForActiveHost, append(members, "pebble")},
		{"HTTPS verified through every node", 20 * time.Second, s.checkHTTPS, nodes},
	}
	if s.opts.Short {
		return append(first, ready)
	}
	return append(first, []step{
		{"GET, POST, WebSocket and 20 MB upload proxied", 90 * time.Second, s.checkBenignTraffic, nodes},
		{"SQL injection blocked in block mode", 20 * time.Second, s.checkBlockMode, nodes},
		{"SQL injection reported in monitoring mode", 60 * time.Second, s.checkMonitoringMode, all},
		{"secrets masked in events and absent from disk", 60 * time.Second, s.checkMasking, all},
		{"custom rule live on every node", 30 * time.Second, s.checkCustomRule, all},
		{"leader killed, no requests failed", 60 * time.Second, s.killLeader, all},
		{"killed member rejoined", 30 * time.Second, s.restartLeader, members},
		{"control plane down: restarted node still protects", 60 * time.Second, s.checkFailStatic, nodes},
		{"control plane restored: spooled events delivered", 90 * time.Second, s.restoreControlPlane, all},
		ready,
	}...)
}

// errSkip is returned by a step that does not apply to this fleet.
var errSkip = errors.New("skipped")

// run runs the steps in order and stops at the first failure.
func (s *demo) run(ctx context.Context, steps []step) error {
	demoStart := time.Now()
	for _, st := range steps {
		start := time.Now()
		stepCtx, cancel := context.WithTimeout(ctx, st.timeout)
		note, err := st.run(stepCtx)
		cancel()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if errors.Is(err, errSkip) {
			s.printf("- %-50s %6s  %s", st.name, "", note)
			continue
		}
		if err != nil {
			s.report(st.name, time.Since(start), "", err)
			s.showLogs(st)
			return fmt.Errorf("%w: %s: %w", ErrDemoFailed, st.name, err)
		}
		s.report(st.name, time.Since(start), note, nil)
	}
	s.printf("demo completed in %.1fs", time.Since(demoStart).Seconds())
	return nil
}

// showLogs prints the log tails of crashed processes or, if none crashed, of the processes that the step names.
func (s *demo) showLogs(st step) {
	logs := st.logs
	var crashed []string
	for _, p := range s.processes {
		if p.Status().State == localfleet.Crashed {
			crashed = append(crashed, p.Name)
		}
	}
	if len(crashed) > 0 {
		logs = crashed
	}
	for _, name := range logs {
		s.printf("  last lines of %s:", s.dir.log(name))
		for _, line := range tail(s.dir.log(name), tailLines) {
			s.printf("    %s", line)
		}
	}
}

// tail returns the last n lines of a file.
func tail(path string, n int) []string {
	b, err := os.ReadFile(path)
	if err != nil {
		return []string{err.Error()}
	}
	lines := strings.Split(string(bytes.TrimSpace(b)), "\n")
	return lines[max(0, len(lines)-n):]
}

// waitFor polls check until it returns nil. It fails immediately if a process crashes.
func (s *demo) waitFor(ctx context.Context, check func(context.Context) error) error {
	return localfleet.Poll(ctx, 50*time.Millisecond, func(ctx context.Context) error {
		if err := s.checkCrashes(); err != nil {
			return localfleet.Permanent(err)
		}
		return check(ctx)
	})
}

// marker returns a unique random word with the given prefix.
func marker(kind string) string { return kind + "-" + strings.ToLower(rand.Text()[:12]) }

// printNextSteps prints example commands for the running fleet.
func (s *demo) printNextSteps() {
	curl := fmt.Sprintf("curl --cacert %s --resolve %s:%d:%s https://%s:%d", s.acmeRootsFile(), demoHost,
		localfleet.PortHTTPS, s.layout.node(1), demoHost, localfleet.PortHTTPS)
	s.printf(`
The fleet is running. Press Ctrl-C to stop it. In another terminal, try:

  export FLEETCTL_ADDR=%s FLEETCTL_CACERT=%s
  export FLEETCTL_TOKEN=%s FLEETCTL_TENANT=%s
  %s cluster status
  %s/
  %s'/?id=%%27%%20OR%%201=1--'

  %s --dir %s status          # also: logs m1, dns list
  %s --dir %s kill m1         # then: start m1, pause n2, resume n2
  %s --dir %s release 1.0.1   # then: %s rollout start 1.0.1
`, strings.Join(s.layout.allMembers(localfleet.PortAPI), ","), s.apiCAFile(), s.tokens.operator, demoTenant,
		s.binary("fleetctl"), curl, curl,
		s.binary("devfleet"), s.dir.path, s.binary("devfleet"), s.dir.path, s.binary("devfleet"), s.dir.path,
		s.binary("fleetctl"))
}

// Ready is the content of the ready file. API (a URL) and DNS (host:port) refer to the first member. CACert and
// ACMERoots are file paths.
type Ready struct {
	API         string         `json:"api"`
	Token       string         `json:"token"`
	Tenant      fleet.TenantID `json:"tenant"`
	TenantToken string         `json:"tenant_token"`
	CACert      string         `json:"cacert"`
	ACMERoots   string         `json:"acme_roots"`
	DNS         string         `json:"dns"`
	CustomerDNS string         `json:"customer_dns"`
	Zone        fleet.HostName `json:"zone"`
	Host        fleet.HostName `json:"host"`
	Origin      string         `json:"origin"`
	Edges       []ReadyEdge    `json:"edges"`
	Members     []ReadyMember  `json:"members"`
}

// ReadyEdge describes an edge node in the ready file. PID is the pid of its supervisor.
type ReadyEdge struct {
	ID        string `json:"id"`
	Address   string `json:"address"`
	HTTPSPort int    `json:"https_port"`
	HTTPPort  int    `json:"http_port"`
	PID       int    `json:"pid"`
}

// ReadyMember describes a member in the ready file.
type ReadyMember struct {
	ID  string `json:"id"`
	API string `json:"api"`
	PID int    `json:"pid"`
}

func (s *demo) writeReadyFile() error {
	if s.opts.ReadyFile == "" {
		return nil
	}
	r := Ready{
		API: "https://" + localfleet.HostPort(s.layout.member(1), localfleet.PortAPI), Token: s.tokens.operator,
		Tenant: demoTenant, TenantToken: s.tokens.tenant,
		CACert: s.apiCAFile(), ACMERoots: s.acmeRootsFile(),
		DNS: localfleet.HostPort(s.layout.member(1), localfleet.PortDNS), CustomerDNS: s.layout.customerDNS(),
		Zone: Zone, Host: demoHost, Origin: "http://" + s.layout.origin(),
	}
	for i := 1; i <= s.layout.nodes; i++ {
		r.Edges = append(r.Edges, ReadyEdge{
			nodeName(i), s.layout.node(i), localfleet.PortHTTPS, localfleet.PortHTTP, s.pid(nodeName(i)),
		})
	}
	for i := 1; i <= s.layout.members; i++ {
		r.Members = append(r.Members, ReadyMember{
			memberName(i), localfleet.HostPort(s.layout.member(i), localfleet.PortAPI), s.pid(memberName(i)),
		})
	}
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return fmt.Errorf("encode ready file: %w", err)
	}
	return localfleet.WriteFile(s.opts.ReadyFile, append(b, '\n'))
}

func (f *Fleet) removeReadyFile() error {
	if f.opts.ReadyFile == "" {
		return nil
	}
	if err := os.Remove(f.opts.ReadyFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove ready file: %w", err)
	}
	return nil
}
