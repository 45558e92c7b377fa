package localfleet

import (
	"fmt"

	"github.com/goccy/go-yaml"

	"github.com/edgefleet/edgefleet/fleet"
)

// MemberConfig is the subset of the controlplane configuration file that local fleets set. Empty optional fields select
// the member's defaults.
type MemberConfig struct {
	DataDir     string         `yaml:"data_dir"`
	Member      string         `yaml:"member"`
	ClusterZone fleet.HostName `yaml:"cluster_zone"`
	Advertise   string         `yaml:"advertise"`
	API         string         `yaml:"api_listen"`
	Raft        string         `yaml:"raft_listen"`
	NATS        string         `yaml:"nats_listen"`
	NATSRoute   string         `yaml:"nats_route_listen"`
	DNS         string         `yaml:"dns_listen"`
	Admin       string         `yaml:"admin_listen"`
	KEKFile     string         `yaml:"kek_file"`
	Resolvers   []string       `yaml:"resolvers,flow"`

	LogLevel       string   `yaml:"log_level,omitempty"`
	OTLP           string   `yaml:"otlp_endpoint,omitempty"`
	Edgenode       string   `yaml:"edgenode,omitempty"`
	EdgeRoots      string   `yaml:"trusted_edge_roots_file,omitempty"`
	EdgePort       int      `yaml:"edge_https_port,omitempty"`
	ReapAfter      string   `yaml:"reap_after,omitempty"`
	APIRate        int      `yaml:"api_rate,omitempty"`
	APIConcurrency int      `yaml:"api_concurrency,omitempty"`
	RaftTimeout    string   `yaml:"raft_timeout,omitempty"`
	SnapshotBytes  int      `yaml:"snapshot_bytes,omitempty"`
	AuditRetain    int      `yaml:"audit_retain,omitempty"`
	RetryJoin      []string `yaml:"retry_join,omitempty,flow"`

	ACME   *ACMEConfig   `yaml:"acme,omitempty"`
	Backup *BackupConfig `yaml:"backup,omitempty"`
	Consul *ConsulConfig `yaml:"consul,omitempty"`
	Zone   *ZoneConfig   `yaml:"dns,omitempty"`
}

// ACMEConfig is the acme section of a MemberConfig.
type ACMEConfig struct {
	Directory string `yaml:"directory"`
	CAFile    string `yaml:"ca_file"`
	Email     string `yaml:"email,omitempty"`
	Profile   string `yaml:"profile,omitempty"`
}

// BackupConfig is the backup section of a MemberConfig.
type BackupConfig struct {
	Destination string `yaml:"destination"`
	Interval    string `yaml:"interval"`
}

// ConsulConfig is the consul section of a MemberConfig.
type ConsulConfig struct {
	Address string `yaml:"address"`
}

// ZoneConfig is the dns section of a MemberConfig.
type ZoneConfig struct {
	Bake            string   `yaml:"bake"`
	RateLimitExempt []string `yaml:"rate_limit_exempt"`
}

// NewMemberConfig returns the configuration of a member that listens on the standard ports of ip and uses its own DNS
// server as the resolver.
func NewMemberConfig(id, ip string, zone fleet.HostName, dataDir, kekFile string) MemberConfig {
	return MemberConfig{
		DataDir:     dataDir,
		Member:      id,
		ClusterZone: zone,
		Advertise:   ip,
		API:         HostPort(ip, PortAPI),
		Raft:        HostPort(ip, PortRaft),
		NATS:        HostPort(ip, PortNATS),
		NATSRoute:   HostPort(ip, PortNATSRoute),
		DNS:         HostPort(ip, PortDNS),
		Admin:       HostPort(ip, PortAdmin),
		KEKFile:     kekFile,
		Resolvers:   []string{HostPort(ip, PortDNS)},
	}
}

// UsePebble makes the member order certificates from the CA, and trust the roots in rootsFile when it probes the nodes.
func (c *MemberConfig) UsePebble(ca PebbleConfig, rootsFile string) {
	c.ACME = &ACMEConfig{Directory: ca.Directory(), CAFile: ca.CAFile()}
	c.EdgeRoots, c.EdgePort = rootsFile, PortHTTPS
}

// NodeConfig is the subset of the edgesupervisor configuration file that local fleets set. Empty optional fields select
// the node's defaults.
type NodeConfig struct {
	DataDir       string   `yaml:"data_dir"`
	Node          string   `yaml:"node"`
	Addresses     []string `yaml:"addresses,flow"`
	HTTPS         string   `yaml:"https_listen"`
	HTTP          string   `yaml:"http_listen"`
	Admin         string   `yaml:"admin_listen"`
	ControlPlane  []string `yaml:"control_plane,flow"`
	DNSDrainDelay string   `yaml:"dns_drain_delay"`

	JoinTokenFile     string `yaml:"join_token_file,omitempty"`
	UpdatesRootFile   string `yaml:"updates_root_file,omitempty"`
	PollInterval      string `yaml:"poll_interval,omitempty"`
	HeartbeatInterval string `yaml:"heartbeat_interval,omitempty"`
	DrainTimeout      string `yaml:"drain_timeout,omitempty"`
	Resolver          string `yaml:"resolver,omitempty"`
	LogLevel          string `yaml:"log_level,omitempty"`
	OTLP              string `yaml:"otlp_endpoint,omitempty"`
}

// NewNodeConfig returns the configuration of a node that listens on the standard ports of ip, and does not wait for DNS
// caches when it stops. members are the API addresses of the control plane.
func NewNodeConfig(id, ip, dataDir string, members []string) NodeConfig {
	return NodeConfig{
		DataDir:       dataDir,
		Node:          id,
		Addresses:     []string{ip},
		HTTPS:         HostPort(ip, PortHTTPS),
		HTTP:          HostPort(ip, PortHTTP),
		Admin:         HostPort(ip, PortAdmin),
		ControlPlane:  members,
		DNSDrainDelay: "0s",
	}
}

// WriteConfig writes a configuration file.
func WriteConfig[C MemberConfig | NodeConfig](path string, config C) error {
	b, err := yaml.Marshal(config)
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	return WriteFile(path, b)
}
