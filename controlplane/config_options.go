package controlplane

import (
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// dir returns the member's data directory.
func (c Config) dir() datadir.Dir {
	return datadir.Dir{Root: c.DataDir, Member: c.Member, Zone: c.ClusterZone, Advertise: c.Advertise}
}

// advertised returns this member's record with the addresses at which others reach it.
func (c Config) advertised() fleet.Member {
	at := func(listen string) string {
		_, port, _ := net.SplitHostPort(listen)
		return net.JoinHostPort(c.Advertise, port)
	}
	return fleet.Member{
		ID: c.Member, Raft: at(c.RaftListen), API: at(c.APIListen), NATS: at(c.NATSListen), NATSRoute: at(c.NATSRouteListen),
		DNS: at(c.DNSListen), Software: buildinfo.Version, Nonvoter: c.Nonvoter, Format: command.Format, Region: c.Region,
	}
}

// callerLimits returns the API rate and concurrency limits.
func (c Config) callerLimits() server.Limits {
	return server.Limits{
		Rate: max(0, c.APIRate), Burst: c.APIBurst, Concurrency: max(0, c.APIConcurrency),
		Nodes: max(0, c.APINodeConcurrency),
	}
}

// openConsensus opens the Raft node of this member. allow authorizes its peers.
func (c Config) openConsensus(
	t datadir.Identity, allow mtls.Allow, machine raft.FSM, tel *observability.Telemetry,
) (*consensus.Node, error) {
	return consensus.Open(consensus.Options{
		Dir: c.dir().RaftDir(), Member: c.Member, Bind: c.RaftListen, Advertise: c.advertised().Raft,
		ServerTLS: t.RaftServerTLS(allow),
		ClientTLS: t.RaftClientTLS(allow),
		FSM:       machine, Telemetry: tel, ElectionTimeout: c.RaftTimeout, HeartbeatTimeout: c.RaftTimeout,
		SnapshotBytes: int64(c.SnapshotBytes),
	})
}

func (b Backup) location() backup.Location {
	return backup.Location{Destination: b.Destination, Region: b.Region, CredentialsFile: b.CredentialsFile, CAFile: b.CAFile}
}

func (c Consul) options(tel *observability.Telemetry) discovery.Options {
	return discovery.Options{
		Address: c.Address, TokenFile: c.TokenFile, CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile,
		Datacenter: c.Datacenter, Telemetry: tel,
	}
}

// resolver returns the resolver that checks the DNS records of hosts.
func (c Config) resolver() (*check.Resolver, error) {
	r := &check.Resolver{Servers: c.Resolvers}
	if len(c.Resolvers) == 0 {
		var err error
		if r, err = check.System("/etc/resolv.conf"); err != nil {
			return nil, err
		}
	}
	if c.EdgeHTTPSPort == 443 { // a public CA only validates on the standard ports
		r.HTTPPort, r.HTTPSPort = 80, 443
	}
	return r, nil
}

// nameServers returns the names of the secondaries that are published in the zone's NS records.
func (d DNS) nameServers() []fleet.HostName {
	var out []fleet.HostName
	for _, s := range d.Secondaries {
		if s.Name != "" {
			out = append(out, s.Name)
		}
	}
	return out
}

// secondaryAddresses returns the addresses of all secondaries.
func (d DNS) secondaryAddresses() []string {
	var out []string
	for _, s := range d.Secondaries {
		out = append(out, s.Address)
	}
	return out
}

// secondaries loads the TSIG keys of the secondaries. Different keys must have different names.
func (d DNS) secondaries() ([]dns.Secondary, error) {
	var out []dns.Secondary
	for _, s := range d.Secondaries {
		key, err := dns.ReadKey(s.TSIGKeyFile)
		if err != nil {
			return nil, fmt.Errorf("dns.secondaries: %w", err)
		}
		addr, err := netip.ParseAddrPort(s.Address)
		if err != nil {
			return nil, fmt.Errorf("dns.secondaries: %w", err)
		}
		for _, other := range out {
			if other.Key.Name == key.Name && other.Key != key {
				return nil, fleet.Invalid("dns.secondaries.tsig_key_file",
					"two different keys are named %s: use a unique name for each key", key.Name)
			}
		}
		out = append(out, dns.Secondary{Addr: addr, Key: key})
	}
	return out, nil
}

// externalServers returns the addresses of the zone's published name servers that are not members.
func (d DNS) externalServers() []string {
	var out []string
	for _, s := range d.Secondaries {
		if s.Name != "" {
			out = append(out, s.Address)
		}
	}
	if d.Push.Server != "" {
		out = append(out, d.Push.Server)
	}
	return out
}

// open creates the updater for an external primary, or returns nil if none is configured.
func (c Push) open(source dns.PushSource, log *slog.Logger) (*dns.Push, error) {
	if c.Server == "" {
		return nil, nil //nolint:nilnil // not configured
	}
	key, err := dns.ReadKey(c.TSIGKeyFile)
	if err != nil {
		return nil, fmt.Errorf("dns.push: %w", err)
	}
	addr, err := netip.ParseAddrPort(c.Server)
	if err != nil {
		return nil, fmt.Errorf("dns.push: %w", err)
	}
	return &dns.Push{Source: source, Server: addr, Key: key, TTL: dns.DefaultTTL, Interval: c.Interval, Logger: log}, nil
}

// limits returns the effective rate limits of the CA.
func (a ACME) limits() hosts.Limits {
	return hosts.EffectiveLimits(a.Directory, hosts.Limits{
		Orders: a.Limits.Orders, Failures: a.Limits.Failures, Certificates: a.Limits.Certificates,
	})
}

// externalAccount returns the external account binding, or nil if none is configured.
func (a ACME) externalAccount(field string) (*issuance.ExternalAccount, error) {
	if a.ExternalAccountID == "" {
		return nil, nil
	}
	key, err := os.ReadFile(a.ExternalAccountKeyFile)
	if err != nil {
		return nil, fleet.Invalid(field+".external_account_key_file",
			"%s.external_account_key_file: cannot read the key: %v", field, err)
	}
	return &issuance.ExternalAccount{
		KeyID: a.ExternalAccountID, MACKey: strings.TrimRight(strings.TrimSpace(string(key)), "="),
	}, nil
}

// loadRoots reads a PEM certificate pool. It returns nil, meaning the system roots, if file is empty.
func loadRoots(field, file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fleet.Invalid(field, "%s: cannot read the certificates: %v", field, err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fleet.Invalid(field, "%s: %s contains no PEM certificate", field, file)
	}
	return pool, nil
}

// maxDSN limits the size of the connection string file in bytes.
const maxDSN = 16 << 10

// open returns the PostgreSQL settings, or nil if each member stores events locally.
func (p EventsPostgres) open() (*events.Postgres, error) {
	switch {
	case p.DSNEnv != "":
		dsn := os.Getenv(p.DSNEnv)
		if dsn == "" {
			return nil, fleet.Invalid("events.postgres.dsn_env", "the environment variable %s is not set or empty", p.DSNEnv)
		}
		return &events.Postgres{DSN: dsn}, nil
	case p.DSNFile != "":
		info, err := os.Stat(p.DSNFile)
		if err == nil && info.Size() > maxDSN {
			return nil, fleet.Invalid("events.postgres.dsn_file",
				"%s has %d bytes, but a connection string is limited to %d", p.DSNFile, info.Size(), maxDSN)
		}
		var b []byte
		if err == nil {
			b, err = os.ReadFile(p.DSNFile)
		}
		if err != nil {
			return nil, fleet.Invalid("events.postgres.dsn_file", "cannot read the file: %v", err)
		}
		return &events.Postgres{DSN: strings.TrimSpace(string(b))}, nil
	}
	return nil, nil
}
