package devfleet

import (
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/goccy/go-yaml"
)

// memberConfig is the subset of the controlplane configuration file that devfleet sets.
type memberConfig struct {
	DataDir     string     `yaml:"data_dir"`
	Member      string     `yaml:"member"`
	ClusterZone string     `yaml:"cluster_zone"`
	Advertise   string     `yaml:"advertise"`
	API         string     `yaml:"api_listen"`
	Raft        string     `yaml:"raft_listen"`
	NATS        string     `yaml:"nats_listen"`
	NATSRoute   string     `yaml:"nats_route_listen"`
	DNS         string     `yaml:"dns_listen"`
	Admin       string     `yaml:"admin_listen"`
	KEKFile     string     `yaml:"kek_file"`
	Edgenode    string     `yaml:"edgenode"`
	ACME        acmeConfig `yaml:"acme"`
	Resolvers   []string   `yaml:"resolvers"`
	EdgeRoots   string     `yaml:"trusted_edge_roots_file"`
	EdgePort    int        `yaml:"edge_https_port"`
	ReapAfter   string     `yaml:"reap_after"`
	LogLevel    string     `yaml:"log_level"`
	OTLP        string     `yaml:"otlp_endpoint,omitempty"`

	Backup backupConfig `yaml:"backup"`

	Consul    *consulConfig `yaml:"consul,omitempty"`
	RetryJoin []string      `yaml:"retry_join,omitempty"`
}

// consulConfig is set when the fleet uses a Consul agent.
type consulConfig struct {
	Address string `yaml:"address"`
}

// backupConfig points all members at one backup directory, like a shared mount.
type backupConfig struct {
	Destination string `yaml:"destination"`
	Interval    string `yaml:"interval"`
}

type acmeConfig struct {
	Directory string `yaml:"directory"`
	CAFile    string `yaml:"ca_file"`
	Email     string `yaml:"email"`
	Profile   string `yaml:"profile"`
}

// nodeConfig is the subset of the edgesupervisor configuration file that devfleet sets.
type nodeConfig struct {
	DataDir           string   `yaml:"data_dir"`
	Node              string   `yaml:"node"`
	Addresses         []string `yaml:"addresses"`
	HTTPS             string   `yaml:"https_listen"`
	HTTP              string   `yaml:"http_listen"`
	Admin             string   `yaml:"admin_listen"`
	ControlPlane      []string `yaml:"control_plane"`
	JoinTokenFile     string   `yaml:"join_token_file"`
	UpdatesRootFile   string   `yaml:"updates_root_file"`
	PollInterval      string   `yaml:"poll_interval"`
	HeartbeatInterval string   `yaml:"heartbeat_interval"`
	DrainTimeout      string   `yaml:"drain_timeout"`
	DNSDrainDelay     string   `yaml:"dns_drain_delay"`
	Resolver          string   `yaml:"resolver"`
	LogLevel          string   `yaml:"log_level"`
	OTLP              string   `yaml:"otlp_endpoint,omitempty"`
}

func (f *Fleet) memberConfig(i int) memberConfig {
	ip, name := f.layout.member(i), memberName(i)
	c := memberConfig{
		DataDir: f.dir.data(name), Member: name, ClusterZone: string(Zone), Advertise: ip,
		API: hostPort(ip, portAPI), Raft: hostPort(ip, portRaft), NATS: hostPort(ip, portNATS), NATSRoute: hostPort(ip, portNATSRoute), DNS: hostPort(ip, portDNS), Admin: hostPort(ip, portAdmin),
		KEKFile:   f.kekFile(i),
		Edgenode:  f.binary(binNode),
		ACME:      acmeConfig{f.layout.acmeDirectory(), f.dir.pebbleFiles().ca, "ops@" + string(Zone), acmeProfile},
		Resolvers: []string{f.layout.customerDNS()}, EdgeRoots: f.acmeRootsFile(), EdgePort: portHTTPS, ReapAfter: "5s", LogLevel: "info", OTLP: f.opts.OTLP,
		Backup: backupConfig{"file://" + f.dir.join("backups"), "1m"},
	}
	if f.opts.Consul != "" {
		c.Consul, c.RetryJoin = &consulConfig{f.opts.Consul}, []string{"consul"}
	}
	return c
}

func (f *Fleet) nodeConfig(i int) nodeConfig {
	ip, name := f.layout.node(i), nodeName(i)
	return nodeConfig{
		DataDir: f.dir.data(name), Node: name, Addresses: []string{ip},
		HTTPS: hostPort(ip, portHTTPS), HTTP: hostPort(ip, portHTTP), Admin: hostPort(ip, portAdmin),
		ControlPlane: f.layout.allMembers(portAPI), JoinTokenFile: f.dir.config(name + ".token"), UpdatesRootFile: f.releaser().Root(),
		PollInterval: "5s", HeartbeatInterval: "1s", DrainTimeout: "3s", DNSDrainDelay: "0s", Resolver: f.layout.customerDNS(), LogLevel: "info", OTLP: f.opts.OTLP,
	}
}

// kekFile returns the path of member i's copy of the key-encryption key.
func (f *Fleet) kekFile(i int) string { return f.dir.config(memberName(i) + ".kek") }

// acmeRootsFile returns the path of the root certificates that issued the hosts' certificates.
func (f *Fleet) acmeRootsFile() string { return f.dir.join("acme-roots.pem") }

// configFile returns the path of a member's or node's configuration file.
func (f *Fleet) configFile(name string) string { return f.dir.config(name + ".yaml") }

func (f *Fleet) writeConfig(name string, v any) error {
	b, err := yaml.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode configuration of %s: %w", name, err)
	}
	return writeFile(f.configFile(name), b)
}

// The demo customer.
const (
	demoTenant fleet.TenantID = "shop"
	demoHost   fleet.HostName = "api.shop.example"
)
