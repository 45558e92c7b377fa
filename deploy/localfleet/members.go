package localfleet

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// Zone is the edge zone of every cluster that an Env starts.
const Zone fleet.HostName = "edge.loadtest.example"

// ClusterOptions holds a cluster's optional external services and settings.
type ClusterOptions struct {
	// DNS resolves customer names and the edge zone.
	DNS *DNSServer
	// CA issues the hosts' certificates.
	CA *Pebble
	// Heartbeat overrides the nodes' heartbeat interval.
	Heartbeat time.Duration
}

// startTimeout limits the start of a member, which may have to restore a large state.
const startTimeout = 3 * time.Minute

// Member is a member process of a cluster under test.
type Member struct {
	ID fleet.MemberID
	IP string
	*Process

	config, data string
	cluster      *Members
}

// API returns the address of the member's API.
func (m *Member) API() string { return HostPort(m.IP, PortAPI) }

// URL returns the base URL of the member's API.
func (m *Member) URL() string { return "https://" + m.API() }

// Raft returns the member's Raft address.
func (m *Member) Raft() string { return HostPort(m.IP, PortRaft) }

// DNS returns the address of the member's DNS server.
func (m *Member) DNS() string { return HostPort(m.IP, PortDNS) }

// Data returns the member's data directory.
func (m *Member) Data() string { return m.data }

// Admin returns the base URL of the member's admin endpoints.
func (m *Member) Admin() string { return "http://" + HostPort(m.IP, PortAdmin) }

// Members is a cluster of controlplane processes.
type Members struct {
	All []*Member
	// Token is the initial operator token, and CA the path of the API CA certificate.
	Token, CA string
	Options   ClusterOptions

	env    *Env
	binary string
	name   string
	// releases is nil if nodes do not accept releases.
	releases *Releases
}

// NewMembers initializes a single-member cluster without starting it. name is its subdirectory and the prefix of its
// log files.
func (e *Env) NewMembers(ctx context.Context, name string) (*Members, error) {
	return e.NewMembersWith(ctx, name, ClusterOptions{})
}

// NewMembersWith is like NewMembers with options.
func (e *Env) NewMembersWith(ctx context.Context, name string, w ClusterOptions) (*Members, error) {
	binary, err := e.Binary("controlplane")
	if err != nil {
		return nil, err
	}
	c := &Members{env: e, Options: w, binary: binary, name: name}
	m, err := c.add(name)
	if err != nil {
		return nil, err
	}
	if _, err := e.RunTool(ctx, name+"-init", binary, "init", "--config", m.config); err != nil {
		return nil, err
	}
	token, err := os.ReadFile(filepath.Join(m.data, "operator.token"))
	if err != nil {
		return nil, fmt.Errorf("read initial operator token: %w", err)
	}
	c.Token, c.CA = strings.TrimSpace(string(token)), filepath.Join(m.data, "api-ca.crt")
	return c, nil
}

func (c *Members) add(name string) (*Member, error) {
	host, err := c.env.AllocateIP()
	if err != nil {
		return nil, err
	}
	id := fmt.Sprintf("m%d", len(c.All)+1)
	m := &Member{ID: fleet.MemberID(id), IP: host, data: filepath.Join(c.env.Dir, name, id), cluster: c}
	m.config = filepath.Join(c.env.Dir, name, id+".yaml")
	config := NewMemberConfig(id, host, Zone, m.data, c.KEK())
	config.APIRate, config.APIConcurrency = -1, -1 // unlimited
	config.Zone = &ZoneConfig{Bake: "1s", RateLimitExempt: []string{"127.0.0.0/8"}}
	if dns := c.Options.DNS; dns != nil {
		config.Resolvers = []string{dns.Address()}
		dns.AddMember(m.DNS())
	}
	if c.Options.Heartbeat > 0 {
		config.ReapAfter = (3 * c.Options.Heartbeat).String()
	}
	if ca := c.Options.CA; ca != nil {
		config.UsePebble(ca.PebbleConfig, ca.RootsFile)
	}
	if err := WriteConfig(m.config, config); err != nil {
		return nil, err
	}
	c.All = append(c.All, m)
	return m, nil
}

// Start starts a stopped member and waits until it is ready.
func (m *Member) Start(ctx context.Context) error {
	if err := m.Launch(); err != nil {
		return err
	}
	return m.WaitReady(ctx)
}

// Launch starts a stopped member without waiting.
func (m *Member) Launch() (err error) {
	m.Process, err = m.cluster.env.Start(Command{
		Name: filepath.Base(filepath.Dir(m.data)) + "-" + string(m.ID), Path: m.cluster.binary,
		Args: []string{"run", "--config", m.config},
	})
	return err
}

// WaitReady waits until the member's readiness check passes.
func (m *Member) WaitReady(ctx context.Context) error {
	return Until(ctx, startTimeout, 20*time.Millisecond, func(ctx context.Context) error {
		if err := m.Alive(); err != nil {
			return err
		}
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, m.Admin()+"/readyz", http.NoBody)
		if err != nil {
			return err
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer func() { _ = res.Body.Close() }()
		if res.StatusCode != http.StatusOK {
			return fleet.NewError(fleet.ErrUnavailable, "member", "member %s returned %s for /readyz", m.ID, res.Status)
		}
		return nil
	})
}

// Client returns an API client that tries the given members in order, or all members if none are given.
func (c *Members) Client(members ...*Member) (*client.Client, error) {
	ca, err := os.ReadFile(c.CA)
	if err != nil {
		return nil, fmt.Errorf("read API CA certificate: %w", err)
	}
	if len(members) == 0 {
		members = c.All
	}
	var addrs []string
	for _, m := range members {
		addrs = append(addrs, m.API())
	}
	return client.New(client.Options{Addrs: addrs, Token: c.Token, CACert: ca, Reason: "load test"})
}

// Join adds a member to the running cluster and starts it. It does not wait for the member to catch up.
func (c *Members) Join(ctx context.Context, name string) (*Member, error) {
	m, err := c.add(name)
	if err != nil {
		return nil, err
	}
	cl, err := c.Client()
	if err != nil {
		return nil, err
	}
	token, err := cl.CreateJoinToken(ctx, apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
	if err != nil {
		return nil, fmt.Errorf("create join token: %w", err)
	}
	if _, err := c.env.RunTool(ctx, name+"-join-"+string(m.ID), c.binary, "join", "--config", m.config, "--token",
		token.Secret, "--address", c.All[0].API()); err != nil {
		return nil, err
	}
	return m, m.Launch()
}

// StartMembers starts a cluster of n members and waits until all are voters.
func (e *Env) StartMembers(ctx context.Context, name string, n int) (*Members, error) {
	c, err := e.NewMembers(ctx, name)
	if err != nil {
		return nil, err
	}
	return c, c.Grow(ctx, n)
}

// Grow starts the first member, joins members until there are n, and waits until all are voters.
func (c *Members) Grow(ctx context.Context, n int) error {
	if err := c.All[0].Start(ctx); err != nil {
		return err
	}
	for len(c.All) < n {
		m, err := c.Join(ctx, c.name)
		if err != nil {
			return err
		}
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
	}
	return c.WaitVoters(ctx, n)
}

// KEK returns the path of the cluster's key-encryption key.
func (c *Members) KEK() string { return filepath.Join(c.env.Dir, c.name, "kek") }

// WaitVoters waits until the cluster has a leader and n voters.
func (c *Members) WaitVoters(ctx context.Context, n int) error {
	return Until(ctx, startTimeout, 20*time.Millisecond, func(ctx context.Context) error {
		st, err := c.Status(ctx)
		if err != nil {
			return err
		}
		voters := 0
		for _, m := range st.Members {
			if m.Suffrage == "voter" {
				voters++
			}
		}
		if voters != n || st.Leader == "" {
			return fleet.NewError(fleet.ErrUnavailable, "cluster", "%d of %d members are voters, leader is %q",
				voters, n, st.Leader)
		}
		return nil
	})
}

// Status returns the cluster status from the first reachable member.
func (c *Members) Status(ctx context.Context) (apiv1.ClusterStatus, error) {
	cl, err := c.Client()
	if err != nil {
		return apiv1.ClusterStatus{}, err
	}
	return cl.GetCluster(ctx, client.ClusterOptions{})
}

// WaitCaughtUp waits until all members are voters and have applied the leader's current index.
func (c *Members) WaitCaughtUp(ctx context.Context) error {
	if err := c.WaitVoters(ctx, len(c.All)); err != nil {
		return err
	}
	leader, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	want, err := leader.status(ctx)
	if err != nil {
		return err
	}
	for _, m := range c.All {
		if err := Until(ctx, startTimeout, 20*time.Millisecond, func(ctx context.Context) error {
			st, err := m.status(ctx)
			if err == nil && st.Applied < want.Applied {
				err = fleet.NewError(fleet.ErrUnavailable, "member", "member %s has applied %d of %d", m.ID,
					st.Applied, want.Applied)
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// status returns the cluster status as seen by m.
func (m *Member) status(ctx context.Context) (apiv1.ClusterStatus, error) {
	ca, err := os.ReadFile(m.cluster.CA)
	if err != nil {
		return apiv1.ClusterStatus{}, fmt.Errorf("read API CA certificate: %w", err)
	}
	cl, err := client.New(client.Options{Addrs: []string{m.API()}, Token: m.cluster.Token, CACert: ca})
	if err != nil {
		return apiv1.ClusterStatus{}, err
	}
	return cl.GetCluster(ctx, client.ClusterOptions{})
}

// Leader waits for a leader and returns it.
func (c *Members) Leader(ctx context.Context) (leader *Member, err error) {
	err = Until(ctx, startTimeout, 5*time.Millisecond, func(ctx context.Context) error {
		st, err := c.Status(ctx)
		if err != nil {
			return err
		}
		for _, m := range c.All {
			if m.ID == st.Leader {
				leader = m
				return nil
			}
		}
		return fleet.NewError(fleet.ErrUnavailable, "leader", "the cluster has no leader")
	})
	return leader, err
}

// Others returns all members except the given member.
func (c *Members) Others(except *Member) []*Member {
	var out []*Member
	for _, m := range c.All {
		if m != except {
			out = append(out, m)
		}
	}
	return out
}

// Stop stops all members, the leader last to avoid needless elections.
func (c *Members) Stop(ctx context.Context) error {
	var first error
	leaderCtx, cancel := context.WithTimeout(ctx, stopGrace) // there may be no leader anymore
	defer cancel()
	last, err := c.Leader(leaderCtx)
	if err != nil {
		last = nil
	}
	for _, m := range append(c.Others(last), last) {
		if m == nil || m.Process == nil {
			continue
		}
		if err := m.Stop(); err != nil && first == nil {
			first = err
		}
	}
	return first
}

// HTTPClient returns an HTTP/1.1 client with one connection per member. It neither follows redirects nor retries.
func (c *Members) HTTPClient() (*http.Client, error) {
	ca, err := os.ReadFile(c.CA)
	if err != nil {
		return nil, fmt.Errorf("read API CA certificate: %w", err)
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	return &http.Client{
		Timeout: 30 * time.Second,
		Transport: &http.Transport{
			TLSClientConfig:     &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS13},
			TLSHandshakeTimeout: 5 * time.Second, DialContext: (&net.Dialer{Timeout: time.Second}).DialContext,
			MaxIdleConnsPerHost: 1, DisableCompression: true,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}, nil
}
