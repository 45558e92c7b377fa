package e2e_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/goccy/go-yaml"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// member is a control plane member on a separate loopback address.
type member struct {
	t       *testing.T
	id      string
	dir, ip string
	kek     string
	// build overrides the name of the binary.
	build    string
	resolver string
	// environ holds extra environment variables for the running member.
	environ []string
	process *memberProcess
	log     *buffer
}

// memberProcess is one run of a member. Copies of the member share it.
type memberProcess struct {
	*localfleet.Process
	// waited is set once the test has accounted for the exit.
	waited bool
}

// buffer is a bytes.Buffer that is safe for concurrent use.
type buffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// newMember returns a member that is configured but not initialized.
func newMember(t *testing.T, id string) *member {
	t.Helper()
	m := &member{t: t, id: id, dir: t.TempDir(), ip: testenv.LoopbackIP()}
	m.kek, m.resolver = filepath.Join(m.dir, "kek"), m.at(8053)
	m.configure()
	return m
}

func (m *member) at(port int) string   { return localfleet.HostPort(m.ip, port) }
func (m *member) data() string         { return filepath.Join(m.dir, "data") }
func (m *member) file() string         { return filepath.Join(m.dir, "controlplane.yaml") }
func (m *member) path(p string) string { return filepath.Join(m.data(), p) }

// configure writes the configuration file. Each line replaces or adds a setting, and an empty value removes it.
func (m *member) configure(lines ...string) {
	m.t.Helper()
	c := localfleet.NewMemberConfig(m.id, m.ip, "edge.example", m.data(), m.kek)
	c.Resolvers, c.LogLevel, c.Edgenode = []string{m.resolver}, "warn", filepath.Join(binaries, "edgenode")
	if race { // loading the managed rules takes 30 s under the race detector
		lines = append([]string{`edgenode: ""`}, lines...)
	}
	writeConfig(m.t, m.file(), c, lines)
}

// writeConfig writes a configuration file and applies edit to it.
func writeConfig[C localfleet.MemberConfig | localfleet.NodeConfig](t *testing.T, path string, config C, lines []string) {
	t.Helper()
	text, err := yaml.Marshal(config)
	if err != nil {
		t.Fatal(err)
	}
	write(t, path, edit(string(text), lines))
}

// edit replaces or adds the settings in lines.
func edit(text string, lines []string) string {
	for _, line := range lines {
		key, value, _ := strings.Cut(line, ":")
		var out strings.Builder
		placed := value == ""
		for old := range strings.Lines(text) {
			switch {
			case !strings.HasPrefix(old, key+":"):
				out.WriteString(old)
			case !placed:
				out.WriteString(line + "\n")
				placed = true
			}
		}
		if !placed {
			out.WriteString(line + "\n")
		}
		text = out.String()
	}
	return text
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func (m *member) program() string {
	if m.build != "" {
		return m.build
	}
	return "controlplane"
}

// controlplane runs a controlplane command with the member's configuration.
func (m *member) controlplane(command string, args ...string) result {
	m.t.Helper()
	return run(m.t, m.program(), nil, append([]string{command, "--config", m.file()}, args...)...)
}

// initialize creates a single-member cluster.
func (m *member) initialize() {
	m.t.Helper()
	if r := m.controlplane("init"); r.code != fleet.ExitOK {
		m.t.Fatalf("init: %s", r.stderr)
	}
}

// start runs the member and waits until it is the leader. It is stopped when the test ends.
func (m *member) start() {
	m.t.Helper()
	m.launch()
	eventually(m.t, "member "+m.id+" leads", func() bool {
		if !m.running() {
			m.t.Fatalf("member %s exited: %s", m.id, m.log)
		}
		s, err := m.client().GetCluster(m.t.Context(), client.ClusterOptions{})
		return err == nil && string(s.Leader) == m.id
	})
}

func (m *member) runCommand() localfleet.Command {
	return program(m.program(), m.environ, m.log, "run", "--config", m.file())
}

func (m *member) launch() {
	m.t.Helper()
	m.log = &buffer{}
	m.process = &memberProcess{Process: spawn(m.t, m.runCommand())}
	m.t.Cleanup(m.stop)
}

// running reports whether the member's process has been started and has not exited.
func (m *member) running() bool { return m.process != nil && m.process.Running() }

// wait waits for an exit that the test expects, and returns its error.
func (m *member) wait() error {
	m.process.waited = true
	return m.process.Wait()
}

// launched reports whether the member is supposed to be running: it was launched, and not stopped or waited for since.
func (m *member) launched() bool { return m.process != nil && !m.process.waited }

// stop stops the member gracefully, or kills it after a timeout.
func (m *member) stop() {
	m.t.Helper()
	if !m.launched() {
		return
	}
	terminate(m.t, m.process.Process, 20*time.Second)
	if err := m.wait(); err != nil {
		m.t.Errorf("member %s exited with %v: %s", m.id, err, m.log)
	}
}

// token returns the operator token.
func (m *member) token() string {
	return strings.TrimSpace(string(read(m.t, m.path("operator.token"))))
}

// client returns an API client for the operator.
func (m *member) client() *client.Client {
	m.t.Helper()
	return m.clientWith(client.ReadOptions{})
}

func (m *member) clientWith(reads client.ReadOptions) *client.Client {
	m.t.Helper()
	c, err := client.New(client.Options{
		Addrs: []string{m.at(8440)}, CACert: read(m.t, m.path("api-ca.crt")), Token: m.token(),
		Timeout: 20 * time.Second, Reads: reads,
	})
	if err != nil {
		m.t.Fatal(err)
	}
	return c
}

// fleetctl runs a command as the operator.
func (m *member) fleetctl(args ...string) result {
	m.t.Helper()
	return run(m.t, "fleetctl", m.env(), args...)
}

// fleetctlAs runs a command with another token.
func (m *member) fleetctlAs(token string, args ...string) result {
	m.t.Helper()
	return run(m.t, "fleetctl", append(m.env(), "FLEETCTL_TOKEN="+token), args...)
}

func (m *member) env() []string {
	return []string{"FLEETCTL_ADDR=" + m.at(8440), "FLEETCTL_CACERT=" + m.path("api-ca.crt"), "FLEETCTL_TOKEN=" + m.token()}
}

// must runs a fleetctl command that must succeed and returns its last line of output.
func (m *member) must(args ...string) string {
	m.t.Helper()
	r := m.fleetctl(args...)
	if r.code != fleet.ExitOK {
		m.t.Fatalf("fleetctl %s: %s", strings.Join(args, " "), r.stderr)
	}
	lines := strings.Split(strings.TrimSpace(r.stdout), "\n")
	return lines[len(lines)-1]
}

// specState returns a dump of all operator-controlled state, as listed by the API.
func (m *member) specState() string {
	m.t.Helper()
	ctx, c := m.t.Context(), m.client()
	var out []string
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	for _, t := range must(c.ListTenants(ctx))(m.t) {
		add("tenant %s %+v", t.ID, t.Spec)
		for _, h := range must(c.ListHosts(ctx, t.ID))(m.t) {
			add("host %s %s %+v %+v", h.Name, h.Tenant, h.Spec, h.Desired)
		}
		for _, r := range must(c.ListRules(ctx, t.ID, client.RuleFilter{}))(m.t) {
			add("rule %s %+v", r.ID, r.Spec)
		}
	}
	for _, t := range must(c.ListTokens(m.t.Context(), client.OperatorScope, client.IdleFilter{}))(m.t) {
		add("token %s", t.ID)
	}
	for _, n := range must(c.ListNodes(ctx, client.NodeFilter{}))(m.t) {
		add("node %s %+v %+v", n.ID, n.Spec, n.Identity)
	}
	s, err := c.GetCluster(m.t.Context(), client.ClusterOptions{})
	if err != nil {
		m.t.Fatal(err)
	}
	for _, member := range s.Members {
		add("member %s %s %s", member.ID, member.Raft, member.Suffrage)
	}
	return strings.Join(out, "\n")
}

// must wraps the results of a call. The returned function yields the value, or fails the test on an error.
func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// checkUnchanged fails the test if run changes any operator-controlled state.
func (m *member) checkUnchanged(run func()) {
	m.t.Helper()
	before := m.specState()
	run()
	if diff := cmp.Diff(before, m.specState()); diff != "" {
		m.t.Errorf("the state changed:\n%s", diff)
	}
}

// ready returns the response of /readyz.
func (m *member) ready() (status int, body string) {
	res, err := http.Get("http://" + m.at(8444) + "/readyz")
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err.Error()
	}
	return res.StatusCode, string(b)
}

// cluster is a running member with the tenants red and blue and a token for each.
type cluster struct {
	*member
	red, blue string
}

func newCluster(t *testing.T) cluster {
	t.Helper()
	m := newMember(t, "m1")
	m.initialize()
	m.start()
	for _, tenant := range []string{"red", "blue"} {
		m.must("tenant", "add", tenant)
	}
	return cluster{m, m.must("token", "create", "--tenant", "red"), m.must("token", "create", "--tenant", "blue")}
}

// forTest returns a copy of the cluster bound to a subtest.
func (c cluster) forTest(t *testing.T) cluster {
	m := *c.member
	m.t = t
	return cluster{&m, c.red, c.blue}
}
