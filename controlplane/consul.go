package controlplane

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/observability"
)

// joinByConsul is the retry_join entry that expands to the members registered in Consul.
const joinByConsul = "consul"

func (c Consul) withDefaults() Consul {
	setDefault(&c.MemberService, "edgefleet-controlplane")
	setDefault(&c.NodeService, "edgefleet-edge")
	setDefault(&c.TTL, 30*time.Second)
	setDefault(&c.DeregisterAfter, time.Hour)
	return c
}

func (c Config) validateConsul() error {
	for _, entry := range c.RetryJoin {
		if entry == joinByConsul && c.Consul.Address == "" {
			return fleet.Invalid("retry_join", "%q requires consul.address", entry)
		}
		if host, port, err := net.SplitHostPort(entry); entry != joinByConsul && (err != nil || host == "" || port == "" || port == "0") {
			return fleet.Invalid("retry_join", "%q is not a member API address: use host:port, such as 203.0.113.1:8440, or the keyword %s", entry, joinByConsul)
		}
	}
	if c.Consul.Address == "" {
		given := c.Consul
		given.Tags = nil
		if want := (Consul{}).withDefaults(); fmt.Sprint(given) != fmt.Sprint(want) || len(c.Consul.Tags) > 0 {
			return fleet.Invalid("consul.address", "required by the other consul settings: set it to the agent's address, such as 127.0.0.1:8500")
		}
		return nil
	}
	return c.Consul.validate()
}

func (c Consul) validate() error {
	u, err := c.url()
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Port() == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" || u.Path != "" && u.Path != "/" {
		return fleet.Invalid("consul.address", "%q is not a valid Consul agent address: use host:port or https://host:port", c.Address)
	}
	a, err := netip.ParseAddr(u.Hostname())
	local := u.Hostname() == "localhost" || err == nil && a.IsLoopback()
	if c.TokenFile != "" && u.Scheme == "http" && !local {
		return fleet.Invalid("consul.address", "%s would send the token in cleartext: use https or a local agent", c.Address)
	}
	if (c.CertFile == "") != (c.KeyFile == "") {
		return fleet.Invalid("consul.cert_file", "cert_file and key_file must be set together")
	}
	if c.MemberService == c.NodeService {
		return fleet.Invalid("consul.node_service", "members and nodes need different service names: choose a name other than %q", c.MemberService)
	}
	for field, name := range map[string]string{"member_service": c.MemberService, "node_service": c.NodeService} {
		if fleet.ValidateID("service", fleet.NodeID(name)) != nil {
			return fleet.Invalid("consul."+field, "%q is not a valid DNS label: use 1 to 63 characters from a-z, 0-9 and '-'", name)
		}
	}
	if len(c.Tags) > 16 || slices.ContainsFunc(c.Tags, func(t string) bool { return t == "" || len(t) > 128 }) {
		return fleet.Invalid("consul.tags", "use at most 16 tags of 1 to 128 bytes each")
	}
	if c.TTL < 5*time.Second || c.TTL > 10*time.Minute {
		return fleet.Invalid("consul.ttl", "%s is not between 5s and 10m", c.TTL)
	}
	if c.DeregisterAfter < time.Minute {
		return fleet.Invalid("consul.deregister_after", "%s is below Consul's minimum of 1m", c.DeregisterAfter)
	}
	return nil
}

func (c Consul) url() (*url.URL, error) {
	if !strings.Contains(c.Address, "://") {
		return url.Parse("http://" + c.Address)
	}
	return url.Parse(c.Address)
}

func (c Consul) open(tel *observability.Telemetry) (*discovery.Consul, error) {
	return discovery.Open(discovery.Options{
		Address: c.Address, TokenFile: c.TokenFile, CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile, Datacenter: c.Datacenter, Telemetry: tel,
	})
}

// consulIntegration is a member's Consul state. The zero value means that Consul is not configured.
type consulIntegration struct {
	*discovery.Consul
	registrar *discovery.Registrar

	mu sync.Mutex
	// members are the API addresses registered in Consul.
	members []string
}

// openConsul sets up the Consul integration without waiting for the agent. Its stop hook runs after consensus has
// closed, when another member is the leader.
func (m *member) openConsul(ctx context.Context) (err error) {
	m.consul = &consulIntegration{}
	if m.config.Consul.Address != "" {
		if m.consul.Consul, err = m.config.Consul.open(m.tel); err != nil {
			return err
		}
		m.consul.registrar = discovery.NewRegistrar(m.consul.Consul, discovery.RegistrarOptions{
			Cluster: m.trust.Cluster, Member: m.config.Member, TTL: m.config.Consul.TTL, DeregisterAfter: m.config.Consul.DeregisterAfter,
			Inventory: m.inventory, Now: time.Now,
			Changed: func(ctx context.Context) {
				ws := m.state.Watch(state.Nodes, state.Members)
				_ = ws.WatchCtx(ctx)
			},
		})
		m.components.OnStop("registrations", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, stopTimeout/3)
			defer cancel()
			return m.consul.registrar.Stop(ctx, len(m.state.Read().Members()) > 1)
		})
	}
	if slices.Contains(m.config.RetryJoin, joinByConsul) {
		m.components.Start(ctx, "consul members", m.watchConsulMembers)
	}
	discovery.RegisterMetrics(m.tel, m.consul.Consul, m.consul.registrar)
	m.tel.Gauge("edgefleet_origin_services", m.originStates)
	return nil
}

// startRegistration keeps this member registered in Consul. The leader also registers the nodes.
func (m *member) startRegistration(ctx context.Context) {
	if m.consul.registrar != nil {
		m.components.Start(ctx, "registration", m.consul.registrar.Run)
	}
}

// watchConsulMembers tracks the addresses of the members registered in Consul.
func (m *member) watchConsulMembers(ctx context.Context) error {
	m.consul.WatchMembers(ctx, m.config.Consul.MemberService, func(addrs []string) {
		m.consul.mu.Lock()
		defer m.consul.mu.Unlock()
		m.consul.members = addrs
	})
	return nil
}

// joinAddresses returns the current expansion of retry_join.
func (m *member) joinAddresses() []string {
	var out []string
	for _, entry := range m.config.RetryJoin {
		if entry != joinByConsul {
			out = append(out, entry)
			continue
		}
		m.consul.mu.Lock()
		out = append(out, m.consul.members...)
		m.consul.mu.Unlock()
	}
	return out
}

// inventory returns the desired Consul registrations according to the local state.
func (m *member) inventory() discovery.Inventory {
	v := m.state.Read()
	leader, isLeader := m.raft.Leader()
	in := discovery.Inventory{IsLeader: isLeader, HasOtherLeader: leader != "" && !isLeader, Objects: map[string][]string{m.config.Consul.MemberService: {}, m.config.Consul.NodeService: {}}}
	for _, other := range v.Members() {
		in.Objects[m.config.Consul.MemberService] = append(in.Objects[m.config.Consul.MemberService], string(other.ID))
		if other.ID == m.config.Member {
			in.Services = append(in.Services, m.memberService(other, isLeader))
		}
	}
	for _, n := range v.Nodes() {
		if !n.Identity.RevokedAt.IsZero() {
			continue
		}
		in.Objects[m.config.Consul.NodeService] = append(in.Objects[m.config.Consul.NodeService], string(n.ID))
		in.Services = append(in.Services, m.nodeService(n))
	}
	return in
}

// memberService returns this member's registration. Its health mirrors /readyz.
func (m *member) memberService(self fleet.Member, isLeader bool) discovery.Service {
	host, port := splitPort(self.API)
	s := discovery.Service{
		Name: m.config.Consul.MemberService, Object: string(self.ID), Address: host, Port: port, Tags: slices.Clone(m.config.Consul.Tags),
		Meta:   map[string]string{"version": buildinfo.Version, "zone": string(m.trust.Zone), "dns": self.DNS},
		Status: discovery.Passing, Output: "ready",
	}
	if isLeader {
		s.Tags = append(s.Tags, "leader")
	}
	failing := m.tel.Health.Ready()
	var reasons []string
	for _, name := range slices.Sorted(maps.Keys(failing)) {
		reasons = append(reasons, name+": "+failing[name])
	}
	if len(reasons) > 0 {
		s.Status, s.Output = discovery.Critical, strings.Join(reasons, "; ")
	}
	return s
}

// nodeService returns a node's registration. Its health is derived from heartbeats.
func (m *member) nodeService(n fleet.Node) discovery.Service {
	s := discovery.Service{
		Name: m.config.Consul.NodeService, Object: string(n.ID), Port: int(m.config.EdgeHTTPSPort), Shared: true, Tagged: map[string]string{},
		Tags: append(slices.Clone(m.config.Consul.Tags), "region-"+string(n.Spec.Region), "group-"+string(n.Spec.Group)),
		Meta: map[string]string{"region": string(n.Spec.Region), "group": string(n.Spec.Group), "version": n.Observed.Software},
	}
	for _, a := range n.Spec.Addresses {
		if s.Address == "" {
			s.Address = a.String()
		}
		tag := "lan_ipv6"
		if a.Is4() {
			tag = "lan_ipv4"
		}
		if s.Tagged[tag] == "" {
			s.Tagged[tag] = a.String()
		}
	}
	switch o := n.Observed; {
	case o.State != fleet.NodeUp:
		s.Status, s.Output = discovery.Critical, fmt.Sprintf("node has been %s since %s", o.State, o.Since.UTC().Format(time.RFC3339))
	case !o.Serving:
		s.Status, s.Output = discovery.Critical, "node is up, but the worker is not serving"
	case n.Spec.Cordoned:
		s.Status, s.Output, s.Maintenance = discovery.Warning, "cordoned", "cordoned: run 'fleetctl node uncordon "+string(n.ID)+"' to undo"
	case o.ClockSkew != "":
		s.Status, s.Output = discovery.Warning, "node clock is off by "+o.ClockSkew
	default:
		s.Status, s.Output = discovery.Passing, "node is up and serving"
	}
	return s
}

func splitPort(addr string) (host string, port int) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return addr, 0
	}
	port, _ = strconv.Atoi(text) // validated when the member announced itself
	return host, port
}

// originLoop returns the leader loop that resolves Consul service origins.
func (m *member) originLoop() *hosts.OriginLoop {
	o := hosts.OriginOptions{State: m.state, Proposer: m.raft, Now: utcNow, Degraded: func(err error) { m.tel.Health.Degrade("origins", err) }}
	if m.consul.Consul != nil {
		o.Watcher = m.consul.Consul
	}
	return hosts.NewOriginLoop(o)
}

// originStates counts service origins by condition state.
func (m *member) originStates() []observability.Sample {
	counts := map[fleet.ConditionState]float64{fleet.ConditionTrue: 0, fleet.ConditionFalse: 0, fleet.ConditionWaiting: 0}
	for _, o := range m.state.Read().AllOrigins() {
		for _, s := range o.Services {
			counts[s.Condition.State]++
		}
	}
	var out []observability.Sample
	for _, st := range slices.Sorted(maps.Keys(counts)) {
		out = append(out, observability.Sample{Value: counts[st], Attrs: []attribute.KeyValue{attribute.String("state", string(st))}})
	}
	return out
}

// checkConsul returns the cluster check for Consul, or nothing if Consul is not in use.
func (m *member) checkConsul() []fleet.Check {
	degraded := m.tel.Health.Degraded()
	c := fleet.Check{Name: "consul", State: fleet.CheckOK, Detail: "reachable at " + m.config.Consul.Address}
	switch {
	case degraded["consul"] != "":
		c.State, c.Detail = fleet.CheckWarn, degraded["consul"]
	case degraded["origins"] != "":
		c.State, c.Detail = fleet.CheckWarn, degraded["origins"]
	case m.consul.Consul == nil:
		return nil
	}
	return []fleet.Check{c}
}
