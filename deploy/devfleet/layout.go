package devfleet

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/edgefleet/edgefleet/fleet"
)

// Zone is the edge zone of every dev fleet.
const Zone fleet.HostName = "edge.example"

// Processes of the same kind use the same ports and differ only in IP address.
const (
	portAPI         = 8440
	portRaft        = 8441
	portNATS        = 8442
	portNATSRoute   = 8443
	portDNS         = 8053
	portAdmin       = 8444
	portHTTPS       = 8443
	portHTTP        = 8080
	portOrigin      = 8090
	portACME        = 14000
	portACMEControl = 15000
)

// The third octet of an address identifies the kind of process.
const (
	octetMembers = 1
	octetNodes   = 2
	octetOthers  = 3
)

// Options configures Up.
type Options struct {
	// Dir holds the fleet's data, configuration, logs and control socket. The default is .devfleet.
	Dir string
	// Binaries is the directory containing controlplane, edgesupervisor, edgenode, fleetctl and pebble. The default is
	// the directory of this executable.
	Binaries string
	// Members is the number of control plane members (1 to 7), and Nodes the number of edge nodes (1 to 50).
	Members, Nodes int
	// Block is the second octet of every address. Fleets with different blocks can run side by side.
	Block int
	// Consul is the optional address of an already running Consul agent for the members to use.
	Consul string
	// OTLP is the optional base URL of an OpenTelemetry collector that members and nodes export to.
	OTLP string
	// ReadyFile is an optional path to which Ready is written after the demo.
	ReadyFile string
	// Short ends the demo once the host is active, skipping the attack and fault steps.
	Short bool
	// Once stops the fleet after the demo.
	Once bool
	// Keep retains Dir after the fleet stops.
	Keep bool
	// Out receives progress output.
	Out io.Writer
}

func (o Options) withDefaults() (Options, error) {
	if o.Dir == "" {
		o.Dir = ".devfleet"
	}
	if o.Out == nil {
		o.Out = io.Discard
	}
	if o.Binaries == "" {
		self, err := os.Executable()
		if err != nil {
			return o, fmt.Errorf("locate executable: %w", err)
		}
		o.Binaries = filepath.Dir(self)
	}
	for _, p := range []*string{&o.Dir, &o.Binaries, &o.ReadyFile} {
		if *p == "" {
			continue
		}
		abs, err := filepath.Abs(*p)
		if err != nil {
			return o, fmt.Errorf("absolute path of %s: %w", *p, err)
		}
		*p = abs
	}
	return o, o.validate()
}

func (o Options) validate() error {
	switch {
	case o.Members < 1 || o.Members > 7:
		return fleet.Invalid("members", "--members %d: must be between 1 and 7 (failover needs at least 3)", o.Members)
	case o.Nodes < 1 || o.Nodes > 50:
		return fleet.Invalid("nodes", "--nodes %d: must be between 1 and 50", o.Nodes)
	case o.Block < 0 || o.Block > 255:
		return fleet.Invalid("address-block", "--address-block %d: must be between 0 and 255 (the x in 127.x.y.z)", o.Block)
	}
	for _, b := range []string{binControlPlane, binSupervisor, binNode, binPebble, binFleetctl} {
		if _, err := os.Stat(filepath.Join(o.Binaries, b)); err != nil {
			return fleet.NewError(fleet.ErrNotFound, "binaries", "%s not found in %s: run 'make build' and start bin/devfleet", b, o.Binaries)
		}
	}
	return nil
}

// Names of the binaries that a fleet needs.
const (
	binControlPlane = "controlplane"
	binSupervisor   = "edgesupervisor"
	binNode         = "edgenode"
	binPebble       = "pebble"
	binFleetctl     = "fleetctl"
)

// layout assigns loopback addresses to the processes of a fleet.
type layout struct{ block, members, nodes int }

func (l layout) ip(kind, n int) string { return fmt.Sprintf("127.%d.%d.%d", l.block, kind, n) }
func (l layout) member(i int) string   { return l.ip(octetMembers, i) }
func (l layout) node(i int) string     { return l.ip(octetNodes, i) }
func (l layout) customerDNS() string   { return hostPort(l.ip(octetOthers, 1), portDNS) }
func (l layout) origin() string        { return hostPort(l.ip(octetOthers, 2), portOrigin) }
func (l layout) pebbleIP() string      { return l.ip(octetOthers, 3) }
func (l layout) acmeDirectory() string { return "https://" + hostPort(l.pebbleIP(), portACME) + "/dir" }
func (l layout) acmeRoots() string {
	return "https://" + hostPort(l.pebbleIP(), portACMEControl) + "/roots/0"
}
func memberName(i int) string              { return "m" + strconv.Itoa(i) }
func nodeName(i int) string                { return "n" + strconv.Itoa(i) }
func hostPort(ip string, port int) string  { return net.JoinHostPort(ip, strconv.Itoa(port)) }
func (l layout) allMembers(p int) []string { return addresses(l.members, l.member, p) }

func addresses(n int, ip func(int) string, port int) []string {
	as := make([]string, 0, n)
	for i := 1; i <= n; i++ {
		as = append(as, hostPort(ip(i), port))
	}
	return as
}

// listener is an address that a process of the fleet will bind.
type listener struct{ network, address string }

// listeners returns all addresses of the fleet, so that conflicts can be reported before anything starts.
func (l layout) listeners() []listener {
	ls := []listener{
		{"udp", l.customerDNS()},
		{"tcp", l.customerDNS()},
		{"tcp", l.origin()},
		{"tcp", hostPort(l.pebbleIP(), portACME)},
		{"tcp", hostPort(l.pebbleIP(), portACMEControl)},
	}
	for i := 1; i <= l.members; i++ {
		for _, p := range []int{portAPI, portRaft, portNATS, portNATSRoute, portDNS, portAdmin} {
			ls = append(ls, listener{"tcp", hostPort(l.member(i), p)})
		}
		ls = append(ls, listener{"udp", hostPort(l.member(i), portDNS)})
	}
	for i := 1; i <= l.nodes; i++ {
		for _, p := range []int{portHTTPS, portHTTP, portAdmin} {
			ls = append(ls, listener{"tcp", hostPort(l.node(i), p)})
		}
	}
	return ls
}
