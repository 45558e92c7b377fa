package controlplane

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

// validate returns the first invalid setting. The error's Field is its YAML path.
func (c Config) validate() error {
	if !filepath.IsAbs(c.DataDir) {
		return fleet.Invalid("data_dir", "%q is not an absolute path, such as /var/lib/edgefleet/controlplane", c.DataDir)
	}
	if c.Edgenode != "" && !filepath.IsAbs(c.Edgenode) {
		return fleet.Invalid("edgenode", "%q is not an absolute path, such as /usr/local/bin/edgenode", c.Edgenode)
	}
	if err := fleet.ValidateID("member", c.Member); err != nil {
		return err
	}
	if c.Region != "" {
		if err := fleet.ValidateID("region", c.Region); err != nil {
			return err
		}
	}
	if c.IncidentTenant != "" {
		if err := fleet.ValidateID("incident_tenant", c.IncidentTenant); err != nil {
			return err
		}
	}
	if c.ClusterZone != "" {
		if _, err := fleet.ParseHostName(string(c.ClusterZone)); err != nil {
			return fleet.Invalid("cluster_zone", "%q is not a DNS zone such as edge.example.net", string(c.ClusterZone))
		}
	}
	for _, n := range c.ReservedDomains {
		if canonical, err := hostname.Canonical(string(n)); err != nil || canonical != n {
			return fleet.Invalid("reserved_domains", "%q is not a lowercase domain name, such as vendor.example", string(n))
		}
	}
	if _, _, err := net.SplitHostPort(net.JoinHostPort(c.Advertise, "1")); c.Advertise == "" || err != nil {
		return fleet.Invalid("advertise", "set the IP address or DNS name at which other members and nodes reach this member")
	}
	if ip, err := netip.ParseAddr(c.Advertise); err == nil && ip.IsUnspecified() {
		return fleet.Invalid("advertise", "%s is not a reachable address", ip)
	}
	for field, addr := range map[string]string{
		"api_listen": c.APIListen, "raft_listen": c.RaftListen, "nats_listen": c.NATSListen,
		"nats_route_listen": c.NATSRouteListen, "dns_listen": c.DNSListen, "admin_listen": c.AdminListen,
	} {
		if _, port, err := net.SplitHostPort(addr); err != nil || port == "" || port == "0" {
			return fleet.Invalid(field, "%q is not a valid listen address: use IP:port or :port", addr)
		}
	}
	for _, r := range c.Resolvers {
		if _, err := netip.ParseAddrPort(r); err != nil {
			return fleet.Invalid("resolvers", "%q is not the IP:port of a DNS server", r)
		}
	}
	if err := c.ACME.validate("acme"); err != nil {
		return err
	}
	if err := c.ACMEFallback.validate("acme_fallback"); err != nil {
		return err
	}
	if c.ACMEFallback.Directory != "" && (c.ACME.Directory == "" || c.ACME.Directory == c.ACMEFallback.Directory) {
		return fleet.Invalid("acme_fallback.directory",
			"a fallback CA requires a primary CA with a different directory: set acme.directory")
	}
	if c.RaftTimeout < 100*time.Millisecond || c.RaftTimeout > 10*time.Second {
		return fleet.Invalid("raft_timeout", "%s is not between 100ms and 10s", c.RaftTimeout)
	}
	if c.SnapshotBytes < 1<<20 || c.SnapshotBytes > 1<<40 {
		return fleet.Invalid("snapshot_bytes", "%d is not between 1048576 (1 MiB) and 1099511627776 (1 TiB)", c.SnapshotBytes)
	}
	if err := c.Autopilot.validate(); err != nil {
		return err
	}
	if c.ReapAfter < time.Second || c.ReapAfter > time.Hour {
		return fleet.Invalid("reap_after", "%s is not between 1s and 1h", c.ReapAfter)
	}
	if c.APIBurst < 1 && c.APIRate > 0 {
		return fleet.Invalid("api_burst", "must be at least 1, got %d", c.APIBurst)
	}
	if err := c.validateConsul(); err != nil {
		return err
	}
	if err := c.Backup.validate(); err != nil {
		return err
	}
	if err := c.DNS.validate(); err != nil {
		return err
	}
	if err := c.Events.validate(); err != nil {
		return err
	}
	return c.validateTelemetry()
}

func (c Config) validateTelemetry() error {
	if c.EventRetention < 24*time.Hour {
		return fleet.Invalid("event_retention", "%s is below the minimum: use 24h or more", c.EventRetention)
	}
	if c.AuditRetain < 100 || c.AuditRetain > 1_000_000 {
		return fleet.Invalid("audit_retain", "%d is not between 100 and 1000000", c.AuditRetain)
	}
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, c.LogLevel) {
		return fleet.Invalid("log_level", "%q is not a log level: use debug, info, warn or error", c.LogLevel)
	}
	if c.LogFormat != "text" && c.LogFormat != "json" {
		return fleet.Invalid("log_format", "%q is not a log format: use text or json", c.LogFormat)
	}
	return nil
}

func (a Autopilot) validate() error {
	switch {
	case a.Stabilization < 0 || a.Stabilization > time.Hour:
		return fleet.Invalid("autopilot.stabilization", "%s is not between 0s and 1h", a.Stabilization)
	case a.LastContact < 100*time.Millisecond || a.LastContact > time.Minute:
		return fleet.Invalid("autopilot.last_contact", "%s is not between 100ms and 1m", a.LastContact)
	case a.MaxTrailing < 1:
		return fleet.Invalid("autopilot.max_trailing", "must be at least 1, got %d", a.MaxTrailing)
	case a.MinQuorum < 1:
		return fleet.Invalid("autopilot.min_quorum", "must be at least 1, got %d", a.MinQuorum)
	case a.DeadAfter < time.Minute:
		return fleet.Invalid("autopilot.dead_after", "%s is too short for a reboot: use at least 1m", a.DeadAfter)
	}
	return nil
}

// maxCAANames limits the CAA identities of one CA.
const maxCAANames = 16

func (a ACME) validate(field string) error {
	if u, err := url.Parse(a.Directory); a.Directory != "" && (err != nil || u.Scheme != "https") {
		return fleet.Invalid(field+".directory", "%q is not the https URL of an ACME directory", a.Directory)
	}
	if (a.ExternalAccountID == "") != (a.ExternalAccountKeyFile == "") {
		return fleet.Invalid(field+".external_account_id",
			"external account binding requires both %s.external_account_id and %s.external_account_key_file: set both or neither",
			field, field)
	}
	if len(a.CAA) > maxCAANames {
		return fleet.Invalid(field+".caa", "%d CAA names exceed the limit of %d", len(a.CAA), maxCAANames)
	}
	for _, name := range a.CAA {
		if _, err := fleet.ParseHostName(name); err != nil {
			return fleet.Invalid(field+".caa", "%q is not a valid CAA issuer name, such as letsencrypt.org", name)
		}
	}
	for _, n := range []int{a.Limits.Orders, a.Limits.Failures, a.Limits.Certificates} {
		if n < -1 {
			return fleet.Invalid(field+".limits",
				"%d is not a valid limit: use a positive number, 0 for the default, or -1 for no limit", n)
		}
	}
	return nil
}

func (b Backup) validate() error {
	if b.Interval < time.Minute || b.Interval > 7*24*time.Hour {
		return fleet.Invalid("backup.interval", "%s is not between 1m and 168h", b.Interval)
	}
	if b.Retain < 1 || b.Retain > 10000 {
		return fleet.Invalid("backup.retain", "%d is not between 1 and 10000", b.Retain)
	}
	if b.Destination == "" {
		return nil
	}
	return b.location().Validate()
}

func (c Consul) withDefaults() Consul {
	setDefault(&c.MemberService, "edgefleet-controlplane")
	setDefault(&c.NodeService, "edgefleet-edge")
	setDefault(&c.TTL, 30*time.Second)
	setDefault(&c.DeregisterAfter, time.Hour)
	return c
}

func (c Config) validateConsul() error {
	for _, entry := range c.RetryJoin {
		if entry == discovery.SeedConsul && c.Consul.Address == "" {
			return fleet.Invalid("retry_join", "%q requires consul.address", entry)
		}
		if host, port, err := net.SplitHostPort(entry); entry != discovery.SeedConsul && (err != nil || host == "" ||
			port == "" || port == "0") {
			return fleet.Invalid("retry_join",
				"%q is not a member API address: use host:port, such as 203.0.113.1:8440, or the keyword %s", entry,
				discovery.SeedConsul)
		}
	}
	if c.Consul.Address == "" {
		given := c.Consul
		given.Tags = nil
		if want := (Consul{}).withDefaults(); fmt.Sprint(given) != fmt.Sprint(want) || len(c.Consul.Tags) > 0 {
			return fleet.Invalid("consul.address",
				"required by the other consul settings: set it to the agent's address, such as 127.0.0.1:8500")
		}
		return nil
	}
	return c.Consul.validate()
}

func (c Consul) validate() error {
	u, err := c.url()
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Port() == "" || u.User != nil || u.RawQuery != "" ||
		u.Fragment != "" || u.Path != "" && u.Path != "/" {
		return fleet.Invalid("consul.address",
			"%q is not a valid Consul agent address: use host:port or https://host:port", c.Address)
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
		return fleet.Invalid("consul.node_service",
			"members and nodes need different service names: choose a name other than %q", c.MemberService)
	}
	for field, name := range map[string]string{"member_service": c.MemberService, "node_service": c.NodeService} {
		if fleet.ValidateID("service", fleet.NodeID(name)) != nil {
			return fleet.Invalid("consul."+field,
				"%q is not a valid DNS label: use 1 to 63 characters from a-z, 0-9 and '-'", name)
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

const (
	maxCAA             = 8
	maxRateLimitExempt = 64
)

func (d DNS) validate() error {
	if d.Bake < time.Second || d.Bake > time.Hour {
		return fleet.Invalid("dns.bake", "%s is not between 1s and 1h", d.Bake)
	}
	if len(d.CAA) > maxCAA {
		return fleet.Invalid("dns.caa", "%d values exceed the limit of %d", len(d.CAA), maxCAA)
	}
	for _, v := range d.CAA {
		if v == "" || len(v) > 255 || strings.ContainsFunc(v, func(r rune) bool { return r < ' ' || r > '~' }) {
			return fleet.Invalid("dns.caa", "%.80q is not a valid CAA issue value, such as letsencrypt.org", v)
		}
	}
	if len(d.RateLimitExempt) > maxRateLimitExempt {
		return fleet.Invalid("dns.rate_limit_exempt", "%d networks exceed the limit of %d", len(d.RateLimitExempt),
			maxRateLimitExempt)
	}
	return d.validatePeers()
}

const maxSecondaries = 16

func (d DNS) validatePeers() error {
	if len(d.Secondaries) > maxSecondaries {
		return fleet.Invalid("dns.secondaries", "%d secondaries exceed the limit of %d", len(d.Secondaries), maxSecondaries)
	}
	for _, s := range d.Secondaries {
		if _, err := netip.ParseAddrPort(s.Address); err != nil {
			return fleet.Invalid("dns.secondaries.address", "%q is not an IP:port such as 192.0.2.53:53", s.Address)
		}
		if s.TSIGKeyFile == "" {
			return fleet.Invalid("dns.secondaries.tsig_key_file",
				"secondary %s requires a TSIG key: create a key with tsig-keygen", s.Address)
		}
		if s.Name != "" {
			if _, err := fleet.ParseHostName(string(s.Name)); err != nil {
				return fleet.Invalid("dns.secondaries.name", "%q is not a DNS name such as ns.example.net", string(s.Name))
			}
		}
	}
	if d.Push.Server == "" {
		return nil
	}
	if _, err := netip.ParseAddrPort(d.Push.Server); err != nil {
		return fleet.Invalid("dns.push.server", "%q is not an IP:port such as 192.0.2.53:53", d.Push.Server)
	}
	if d.Push.TSIGKeyFile == "" {
		return fleet.Invalid("dns.push.tsig_key_file",
			"updates to %s require a TSIG key: create a key with tsig-keygen", d.Push.Server)
	}
	if d.Push.Interval < time.Second || d.Push.Interval > 24*time.Hour {
		return fleet.Invalid("dns.push.interval", "%s is not between 1s and 24h", d.Push.Interval)
	}
	return nil
}

// envName matches a valid environment variable name.
var envName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]{0,127}$`)

func (e Events) validate() error {
	p := e.Postgres
	switch {
	case p.DSNFile != "" && p.DSNEnv != "":
		return fleet.Invalid("events.postgres.dsn_env", "dsn_file and dsn_env are mutually exclusive")
	case p.DSNFile != "" && !filepath.IsAbs(p.DSNFile):
		return fleet.Invalid("events.postgres.dsn_file", "%q is not an absolute path", p.DSNFile)
	case p.DSNEnv != "" && !envName.MatchString(p.DSNEnv):
		return fleet.Invalid("events.postgres.dsn_env",
			"the value (%d characters) is not an environment variable name such as EDGEFLEET_EVENTS_DSN: do not "+
				"put the connection string in this file", len(p.DSNEnv))
	}
	return nil
}
