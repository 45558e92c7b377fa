package devfleet

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// Zone is the edge zone of every dev fleet.
const Zone fleet.HostName = "edge.example"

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
	// Binaries is the directory containing controlplane, edgesupervisor, edgenode and fleetctl. The default is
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
	for _, b := range []string{binControlPlane, binSupervisor, binNode, binFleetctl} {
		if _, err := os.Stat(filepath.Join(o.Binaries, b)); err != nil {
			return fleet.NewError(fleet.ErrNotFound, "binaries",
				"%s not found in %s: run 'make build' and start bin/devfleet", b, o.Binaries)
		}
	}
	return nil
}

// Names of the binaries that a fleet needs.
const (
	binControlPlane = "controlplane"
	binSupervisor   = "edgesupervisor"
	binNode         = "edgenode"
	binFleetctl     = "fleetctl"
)

// layout assigns loopback addresses to the processes of a fleet.
type layout struct{ block, members, nodes int }

func (l layout) ip(kind, n int) string { return fmt.Sprintf("127.%d.%d.%d", l.block, kind, n) }
func (l layout) member(i int) string   { return l.ip(octetMembers, i) }
func (l layout) node(i int) string     { return l.ip(octetNodes, i) }
func (l layout) customerDNS() string {
	return localfleet.HostPort(l.ip(octetOthers, 1), localfleet.PortDNS)
}

func (l layout) origin() string {
	return localfleet.HostPort(l.ip(octetOthers, 2), localfleet.PortOrigin)
}
func (l layout) pebbleIP() string          { return l.ip(octetOthers, 3) }
func memberName(i int) string              { return "m" + strconv.Itoa(i) }
func nodeName(i int) string                { return "n" + strconv.Itoa(i) }
func (l layout) allMembers(p int) []string { return addresses(l.members, l.member, p) }

func addresses(n int, ip func(int) string, port int) []string {
	as := make([]string, 0, n)
	for i := 1; i <= n; i++ {
		as = append(as, localfleet.HostPort(ip(i), port))
	}
	return as
}

// listeners returns all addresses of the fleet, so that conflicts can be reported before anything starts.
func (l layout) listeners() []localfleet.Listener {
	ls := []localfleet.Listener{
		{Network: "udp", Address: l.customerDNS()},
		{Network: "tcp", Address: l.customerDNS()},
		{Network: "tcp", Address: l.origin()},
	}
	ls = append(ls, localfleet.TCPListeners(l.pebbleIP(), localfleet.PortACME, localfleet.PortACMEManagement)...)
	for i := 1; i <= l.members; i++ {
		ls = append(ls, localfleet.TCPListeners(l.member(i), localfleet.PortAPI, localfleet.PortRaft, localfleet.PortNATS,
			localfleet.PortNATSRoute, localfleet.PortDNS, localfleet.PortAdmin)...)
		ls = append(ls, localfleet.Listener{Network: "udp", Address: localfleet.HostPort(l.member(i), localfleet.PortDNS)})
	}
	for i := 1; i <= l.nodes; i++ {
		ls = append(ls, localfleet.TCPListeners(l.node(i), localfleet.PortHTTPS, localfleet.PortHTTP,
			localfleet.PortAdmin)...)
	}
	return ls
}

// checkPorts verifies that every address can be bound. The error lists each busy address and its owner.
func checkPorts(ctx context.Context, ls []localfleet.Listener) error {
	busy, err := localfleet.BusyAddresses(ctx, ls)
	if err != nil || len(busy) == 0 {
		return err
	}
	return fleet.NewError(fleet.ErrConflict, "address", "%d required addresses are already in use:\n"+
		"  %s\n"+
		"stop the processes that use them, or choose other addresses with --address-block N (1 to 255)", len(busy),
		strings.Join(busy, "\n  "))
}
