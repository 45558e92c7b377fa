package devfleet

import (
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
)

func (f *Fleet) memberConfig(i int) localfleet.MemberConfig {
	name := memberName(i)
	c := localfleet.NewMemberConfig(name, f.layout.member(i), Zone, f.dir.data(name), f.kekFile(i))
	c.UsePebble(f.pebble(), f.acmeRootsFile())
	c.ACME.Email, c.ACME.Profile = "ops@"+string(Zone), pebble.DefaultProfile
	c.Edgenode, c.Resolvers = f.binary(binNode), []string{f.layout.customerDNS()}
	c.ReapAfter, c.LogLevel, c.OTLP = "5s", "info", f.opts.OTLP
	// All members use one backup directory, like a shared mount.
	c.Backup = &localfleet.BackupConfig{Destination: "file://" + f.dir.join("backups"), Interval: "1m"}
	if f.opts.Consul != "" {
		c.Consul, c.RetryJoin = &localfleet.ConsulConfig{Address: f.opts.Consul}, []string{"consul"}
	}
	return c
}

func (f *Fleet) nodeConfig(i int) localfleet.NodeConfig {
	name := nodeName(i)
	c := localfleet.NewNodeConfig(name, f.layout.node(i), f.dir.data(name), f.layout.allMembers(localfleet.PortAPI))
	c.JoinTokenFile, c.UpdatesRootFile = f.dir.config(name+".token"), f.releaser().Root()
	c.PollInterval, c.HeartbeatInterval, c.DrainTimeout = "5s", "1s", "3s"
	c.Resolver, c.LogLevel, c.OTLP = f.layout.customerDNS(), "info", f.opts.OTLP
	return c
}

func (f *Fleet) pebble() localfleet.PebbleConfig {
	return localfleet.PebbleConfig{
		IP: f.layout.pebbleIP(), Dir: f.dir.join(caDir), Resolver: f.layout.customerDNS(), Verbose: true,
	}
}

// kekFile returns the path of member i's copy of the key-encryption key.
func (f *Fleet) kekFile(i int) string { return f.dir.config(memberName(i) + ".kek") }

// acmeRootsFile returns the path of the file with the root certificates of the ACME CA.
func (f *Fleet) acmeRootsFile() string { return f.dir.join("acme-roots.pem") }

// configFile returns the path of a member's or node's configuration file.
func (f *Fleet) configFile(name string) string { return f.dir.config(name + ".yaml") }

// The demo customer.
const (
	demoTenant fleet.TenantID = "shop"
	demoHost   fleet.HostName = "api.shop.example"
)
