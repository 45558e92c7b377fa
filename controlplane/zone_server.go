package controlplane

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/fleet"
)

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
		return fleet.Invalid("dns.rate_limit_exempt", "%d networks exceed the limit of %d", len(d.RateLimitExempt), maxRateLimitExempt)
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
			return fleet.Invalid("dns.secondaries.tsig_key_file", "secondary %s requires a TSIG key: create a key with tsig-keygen", s.Address)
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
		return fleet.Invalid("dns.push.tsig_key_file", "updates to %s require a TSIG key: create a key with tsig-keygen", d.Push.Server)
	}
	if d.Push.Interval < time.Second || d.Push.Interval > 24*time.Hour {
		return fleet.Invalid("dns.push.interval", "%s is not between 1s and 24h", d.Push.Interval)
	}
	return nil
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
				return nil, fleet.Invalid("dns.secondaries.tsig_key_file", "two different keys are named %s: use a unique name for each key", key.Name)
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

// openPush creates the updater for an external primary, or returns nil if none is configured.
func (m *member) openPush() (*dns.Push, error) {
	c := m.config.DNS.Push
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
	return &dns.Push{Source: m.zone, Server: addr, Key: key, TTL: dns.DefaultTTL, Interval: c.Interval, Logger: m.tel.Logger}, nil
}

// listenDNS binds the DNS server.
func (m *member) listenDNS() (err error) {
	m.zone = newZone(m.state, m.config.DNS, m.leaderContactTimer())
	secondaries, err := m.config.DNS.secondaries()
	if err != nil {
		return err
	}
	if m.push, err = m.openPush(); err != nil {
		return err
	}
	if m.dns, err = dns.Listen(dns.Options{Listen: m.config.DNSListen, Source: m.zone, Secondaries: secondaries, RateLimitExempt: m.config.DNS.RateLimitExempt, Telemetry: m.tel}); err != nil {
		return err
	}
	m.tel.Gauge("edgefleet_dns_record_sets_frozen", m.frozenSets)
	m.tel.Gauge("edgefleet_dns_nodes", m.nodesInDNS)
	m.components.OnStop("dns listener", func(context.Context) error { return ignoreClosed(m.dns.Close()) })
	return nil
}

// leaderContactTimer returns a function that reports the time since the last contact with a leader. The result is 0 on
// the leader, and counts from now until the first contact.
func (m *member) leaderContactTimer() func() time.Duration {
	started := time.Now()
	return func() time.Duration {
		if m.node == nil {
			return time.Since(started)
		}
		s := m.localStats()
		switch {
		case s.State == "leader":
			return 0
		case s.LastContactMS == nil:
			return time.Since(started)
		}
		return time.Duration(*s.LastContactMS) * time.Millisecond
	}
}
