package controlplane

import (
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/configfile"
)

// Config is the configuration file of a member.
type Config struct {
	// DataDir is the absolute path of the directory for the member's identity, Raft log, NATS data and event store.
	// Required.
	DataDir string `yaml:"data_dir"`
	// Member is the unique ID of this member. Required.
	Member fleet.MemberID `yaml:"member"`
	// ClusterZone is the edge zone, the DNS zone that is delegated to the members. It cannot be changed after init.
	// Required for init.
	ClusterZone fleet.HostName `yaml:"cluster_zone"`
	// Advertise is the IP address or DNS name at which other members and nodes reach this member. Required.
	Advertise string `yaml:"advertise"`
	// Region is the location of this member, such as eu-west. It is shown by 'fleetctl cluster members' and used by
	// region failure drills. Optional.
	Region fleet.RegionName `yaml:"region"`
	// APIListen is the listen address of the API; default ":8440".
	APIListen string `yaml:"api_listen"`
	// APIRate is the sustained rate limit per caller on this member, in requests per second; default 1000. A caller is
	// an API token, a node or an IP address. A negative value disables the limit.
	APIRate int `yaml:"api_rate"`
	// APIBurst is the number of requests that a caller may send in a burst; default 2000.
	APIBurst int `yaml:"api_burst"`
	// APIConcurrency is the maximum number of concurrent requests per caller on this member; default 256. A negative
	// value disables the limit.
	APIConcurrency int `yaml:"api_concurrency"`
	// APINodeConcurrency is the maximum number of concurrent requests from all nodes (enrollments, renewals, polls and
	// blobs) on this member; default 256. Excess requests are rejected and retried, which preserves capacity for
	// operators. A negative value disables the limit.
	APINodeConcurrency int `yaml:"api_node_concurrency"`
	// RaftListen is the listen address for Raft traffic from other members; default ":8441".
	RaftListen string `yaml:"raft_listen"`
	// NATSListen is the listen address for NATS connections from nodes; default ":8442".
	NATSListen string `yaml:"nats_listen"`
	// NATSRouteListen is the listen address for NATS routes from other members; default ":8443".
	NATSRouteListen string `yaml:"nats_route_listen"`
	// DNSListen is the UDP and TCP listen address of the authoritative DNS server; default ":53".
	DNSListen string `yaml:"dns_listen"`
	// DNS configures the edge zone and its external name servers. Use the same settings on all members.
	DNS DNS `yaml:"dns"`
	// AdminListen is the listen address for /metrics, /healthz, /readyz and /debug/pprof; default "127.0.0.1:8444".
	AdminListen string `yaml:"admin_listen"`
	// KEKFile is the path of the key-encryption key, which init creates if missing. Without the key, a member votes and
	// serves reads but cannot sign or encrypt.
	KEKFile string `yaml:"kek_file"`
	// ACME configures the CA that issues host certificates. Without a directory, hosts can only use uploaded
	// certificates.
	ACME ACME `yaml:"acme"`
	// ACMEFallback configures a fallback CA with a separate account and limits. It is used while the primary CA is
	// unavailable (after three consecutive failures) and for names whose CAA records forbid the primary. It is never
	// used where CAA forbids it.
	ACMEFallback ACME `yaml:"acme_fallback"`
	// Resolvers are the DNS resolvers (IP:port) used to check the records of hosts. If empty, the system resolvers are
	// used.
	Resolvers []string `yaml:"resolvers"`
	// TrustedEdgeRootsFile is the path of the PEM roots that a host's certificate must chain to before the host becomes
	// active. If empty, the system roots are used.
	TrustedEdgeRootsFile string `yaml:"trusted_edge_roots_file"`
	// EdgeHTTPSPort is the port on the nodes at which deployed certificates are verified; default 443.
	EdgeHTTPSPort uint16 `yaml:"edge_https_port"`
	// RaftTimeout is how long a member waits for the leader before starting an election, from 100ms to 10s; default
	// 250ms. Increase it if members span regions or run on overloaded machines.
	RaftTimeout time.Duration `yaml:"raft_timeout"`
	// SnapshotBytes is the Raft log growth in bytes that triggers a snapshot and compaction, from 1048576 (1 MiB) to
	// 1099511627776 (1 TiB); default 67108864. A snapshot is also taken every 8192 entries.
	SnapshotBytes int `yaml:"snapshot_bytes"`
	// Nonvoter makes this member a standby that replicates the state and serves reads but never votes.
	Nonvoter bool `yaml:"nonvoter"`
	// Autopilot configures automatic promotion and removal of members. Use the same settings on all members.
	Autopilot Autopilot `yaml:"autopilot"`
	// ReapAfter is the time without a heartbeat after which a node is marked down and removed from DNS; default 15s.
	ReapAfter time.Duration `yaml:"reap_after"`
	// EventRetention is how long attack events are retained; default 720h.
	EventRetention time.Duration `yaml:"event_retention"`
	// Events configures event storage. By default, each member stores events in data_dir.
	Events Events `yaml:"events"`
	// AuditRetain is the number of audit entries retained in the replicated state, from 100 to 1000000; default 10000.
	// Older entries are archived to files on each member.
	AuditRetain int `yaml:"audit_retain"`
	// ReservedDomains are domains, such as vendor.example, in which only operators may add hosts. Use the same value on
	// all members. Optional.
	ReservedDomains []fleet.HostName `yaml:"reserved_domains"`
	// IncidentTenant is the vendor's tenant whose integrations are notified of every incident. Affected tenants are
	// always notified. Use the same value on all members. Optional.
	IncidentTenant fleet.TenantID `yaml:"incident_tenant"`
	// Edgenode is the absolute path of the edgenode binary. If set, a managed rules release must load in this binary,
	// and in each binary release that nodes run, before it is published. The binary also evaluates managed rules for
	// 'fleetctl rule explain'. If empty, releases are first loaded by the canary and that evaluation is unavailable.
	Edgenode string `yaml:"edgenode"`
	// Backup configures scheduled backups. They are disabled unless backup.destination is set.
	Backup Backup `yaml:"backup"`
	// Drills allows operators to kill this member in a failure drill. The service manager must restart it. Disabled by
	// default.
	Drills bool `yaml:"drills"`
	// OTLPEndpoint is the OTLP endpoint for traces and metrics, such as http://127.0.0.1:4318. If empty, export is
	// disabled.
	OTLPEndpoint string `yaml:"otlp_endpoint"`
	// Consul configures member discovery, service registration of members and nodes, and Consul services as origins. It
	// is optional, and a Consul outage does not affect traffic or writes.
	Consul Consul `yaml:"consul"`
	// RetryJoin is a list of member API addresses (host:port), used by join without --address and by a member whose
	// peer addresses are outdated. The keyword consul expands to the members registered in Consul.
	RetryJoin []string `yaml:"retry_join"`
	// LogLevel is the minimum log level: debug, info, warn or error; default info.
	LogLevel string `yaml:"log_level"`
	// LogFormat is the log format: text or json; default text.
	LogFormat string `yaml:"log_format"`
}

// ACME configures an ACME CA (RFC 8555).
type ACME struct {
	// Directory is the URL of the CA's ACME directory.
	Directory string `yaml:"directory"`
	// CAFile is the path of the PEM roots used to verify the directory's TLS certificate. If empty, the system roots
	// are used.
	CAFile string `yaml:"ca_file"`
	// Email is the contact address of the ACME account.
	Email string `yaml:"email"`
	// Profile is the certificate profile to request. If empty, tlsserver is used if the CA offers it, and the CA's
	// default otherwise.
	Profile string `yaml:"profile"`
	// ExternalAccountID is the key ID for external account binding, if the CA requires it.
	ExternalAccountID string `yaml:"external_account_id"`
	// ExternalAccountKeyFile is the path of the base64url-encoded MAC key for external_account_id.
	ExternalAccountKeyFile string `yaml:"external_account_key_file"`
	// CAA are the names that identify this CA in CAA records, such as letsencrypt.org. Set them if the directory does
	// not publish them.
	CAA []string `yaml:"caa"`
	// Limits are the CA's rate limits. Orders that would exceed a limit are delayed. Let's Encrypt directories default
	// to the published limits, and other CAs to no limits.
	Limits ACMELimits `yaml:"limits"`
}

// ACMELimits are the rate limits of a CA. 0 selects the CA's default and -1 disables a limit.
type ACMELimits struct {
	// Orders is the maximum number of orders per account in 3 hours, of which 10% are reserved for renewals. Use 0 for
	// the CA's default or -1 for no limit.
	Orders int `yaml:"orders"`
	// Failures is the maximum number of failed validations per name per hour. Use 0 for the CA's default or -1 for no
	// limit.
	Failures int `yaml:"failures"`
	// Certificates is the maximum number of certificates per registered domain per week, excluding renewals. Use 0 for
	// the CA's default or -1 for no limit.
	Certificates int `yaml:"certificates"`
}

// Consul configures the connection to a Consul agent, preferably a local agent.
type Consul struct {
	// Address is the host:port or URL of the agent's HTTP API, such as 127.0.0.1:8500. If empty, Consul is not used.
	Address string `yaml:"address"`
	// TokenFile is the path of the ACL token, which is reread for every request. See deploy/consul/policy.hcl for the
	// necessary permissions.
	TokenFile string `yaml:"token_file"`
	// CAFile is the path of the PEM roots used to verify an https address. If empty, the system roots are used.
	CAFile string `yaml:"ca_file"`
	// CertFile is the path of the PEM client certificate, if the agent requires mutual TLS.
	CertFile string `yaml:"cert_file"`
	// KeyFile is the path of the PEM private key for cert_file.
	KeyFile string `yaml:"key_file"`
	// Datacenter is the datacenter in which services are looked up. If empty, the agent's datacenter is used.
	Datacenter string `yaml:"datacenter"`
	// MemberService is the service name under which members are registered; default "edgefleet-controlplane".
	MemberService string `yaml:"member_service"`
	// NodeService is the service name under which edge nodes are registered; default "edgefleet-edge".
	NodeService string `yaml:"node_service"`
	// Tags are the tags added to every registration.
	Tags []string `yaml:"tags"`
	// TTL is how long a health check retains its status without an update from the member; default 30s.
	TTL time.Duration `yaml:"ttl"`
	// DeregisterAfter is how long a registration may be critical before Consul deletes it, at least 1m; default 1h.
	DeregisterAfter time.Duration `yaml:"deregister_after"`
}

// Events configures event storage.
type Events struct {
	// Postgres configures a PostgreSQL database shared by all members instead of a local store. Use the same settings
	// on all members.
	Postgres EventsPostgres `yaml:"postgres"`
}

// EventsPostgres locates the PostgreSQL connection string, which contains a password and is therefore stored
// separately.
type EventsPostgres struct {
	// DSNFile is the path of a file with the connection string, such as
	// postgres://edgefleet:PASSWORD@db.example.net/edgefleet?sslmode=verify-full. It is read at startup.
	DSNFile string `yaml:"dsn_file"`
	// DSNEnv is the name of an environment variable with the connection string, as an alternative to dsn_file.
	DSNEnv string `yaml:"dsn_env"`
}

// Backup configures the leader's scheduled backups. Restoring a backup requires the cluster's KEK.
type Backup struct {
	// Destination is the backup location: file:///directory, s3://bucket/prefix, or the https URL of an S3-compatible
	// service with bucket and prefix. The current leader writes the backups, so a directory should be a mount shared by
	// all members.
	Destination string `yaml:"destination"`
	// Interval is the time between backups, from 1m to 168h; default 1h.
	Interval time.Duration `yaml:"interval"`
	// Retain is the number of backups to retain, from 1 to 10000; default 48.
	Retain int `yaml:"retain"`
	// Region is the region of the bucket.
	Region string `yaml:"region"`
	// CredentialsFile is the path of a file with the access key ID on the first line and the secret key on the second.
	// It is reread for every request.
	CredentialsFile string `yaml:"credentials_file"`
	// CAFile is the path of the PEM roots used to verify the storage service. If empty, the system roots are used.
	CAFile string `yaml:"ca_file"`
}

// Autopilot configures member health, promotion of new members and removal of dead members.
type Autopilot struct {
	// Stabilization is how long a new member must be healthy before it becomes a voter; default 1s.
	Stabilization time.Duration `yaml:"stabilization"`
	// LastContact is the maximum time since a healthy member's last contact with the leader; default 1s.
	LastContact time.Duration `yaml:"last_contact"`
	// MaxTrailing is the maximum number of log entries by which a healthy member may trail the leader; default 500.
	MaxTrailing int `yaml:"max_trailing"`
	// RemoveDead enables the removal of members that are unreachable for dead_after, one at a time and never below
	// min_quorum voters. A removed member must join again.
	RemoveDead bool `yaml:"remove_dead"`
	// DeadAfter is how long a member must be unreachable before it is removed, at least 1m; default 24h.
	DeadAfter time.Duration `yaml:"dead_after"`
	// MinQuorum is the minimum number of voters that automatic removal leaves; default 3.
	MinQuorum int `yaml:"min_quorum"`
}

// DNS configures the edge zone.
type DNS struct {
	// Bake is how long a node that was removed from DNS must be healthy before it is added again, from 1s to 1h;
	// default 15s.
	Bake time.Duration `yaml:"bake"`
	// CAA are the CAA issue values for names that point to the edge, such as "letsencrypt.org;
	// accounturi=https://acme-v02.api.letsencrypt.org/acme/acct/1". If empty, the zone has no CAA records.
	CAA []string `yaml:"caa"`
	// RateLimitExempt are the networks that are exempt from DNS rate limiting, such as 192.0.2.53/32 for your resolvers
	// or monitoring. Queries with a spoofed address in these networks are also exempt.
	RateLimitExempt []netip.Prefix `yaml:"rate_limit_exempt"`
	// Secondaries are the name servers that may transfer the zone and are notified of changes.
	Secondaries []Secondary `yaml:"secondaries"`
	// Push configures an external primary name server to which the leader sends the hosts' records.
	Push Push `yaml:"push"`
}

// Push configures an external primary name server that accepts dynamic updates (RFC 2136).
type Push struct {
	// Server is the IP:port of the external primary, which must allow transfers and updates with the key. If empty,
	// push is disabled.
	Server string `yaml:"server"`
	// TSIGKeyFile is the path of the TSIG key (RFC 8945), in tsig-keygen format.
	TSIGKeyFile string `yaml:"tsig_key_file"`
	// Interval is the time between full reconciliations, which revert external changes, from 1s to 24h; default 5m.
	Interval time.Duration `yaml:"interval"`
}

// Secondary configures a secondary name server.
type Secondary struct {
	// Address is the IP:port of the secondary. Notifications are sent to it, and transfers are allowed from its IP
	// address.
	Address string `yaml:"address"`
	// TSIGKeyFile is the path of the TSIG key (RFC 8945) for notifications and transfers, in tsig-keygen format.
	TSIGKeyFile string `yaml:"tsig_key_file"`
	// Name is the name published in the zone's NS records, such as ns.example.net. If empty, the secondary is not
	// published.
	Name fleet.HostName `yaml:"name"`
}

// LoadConfig reads and validates the configuration file at path.
func LoadConfig(path string) (Config, error) {
	var c Config
	err := configfile.Load(path, &c, func() error {
		c = c.withDefaults()
		return c.validate()
	})
	return c, err
}

func (c Config) withDefaults() Config {
	setDefault(&c.APIListen, ":8440")
	setDefault(&c.APIRate, 1000)
	setDefault(&c.APIBurst, 2000)
	setDefault(&c.APIConcurrency, 256)
	setDefault(&c.APINodeConcurrency, 256)
	setDefault(&c.RaftListen, ":8441")
	setDefault(&c.NATSListen, ":8442")
	setDefault(&c.NATSRouteListen, ":8443")
	setDefault(&c.DNSListen, ":53")
	setDefault(&c.AdminListen, "127.0.0.1:8444")
	setDefault(&c.EdgeHTTPSPort, 443)
	setDefault(&c.RaftTimeout, 250*time.Millisecond)
	setDefault(&c.SnapshotBytes, 67108864)
	setDefault(&c.Autopilot.Stabilization, time.Second)
	setDefault(&c.Autopilot.LastContact, time.Second)
	setDefault(&c.Autopilot.MaxTrailing, 500)
	setDefault(&c.Autopilot.DeadAfter, 24*time.Hour)
	setDefault(&c.Autopilot.MinQuorum, 3)
	setDefault(&c.ReapAfter, 15*time.Second)
	setDefault(&c.EventRetention, 30*24*time.Hour)
	setDefault(&c.AuditRetain, 10_000)
	c.Consul = c.Consul.withDefaults()
	setDefault(&c.DNS.Bake, 15*time.Second)
	setDefault(&c.DNS.Push.Interval, 5*time.Minute)
	setDefault(&c.Backup.Interval, time.Hour)
	setDefault(&c.Backup.Retain, 48)
	setDefault(&c.LogLevel, "info")
	setDefault(&c.LogFormat, "text")
	return c
}

func setDefault[T comparable](field *T, value T) {
	if *field == *new(T) {
		*field = value
	}
}
