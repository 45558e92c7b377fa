package e2e_test

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// occupy binds an address until the test ends.
func occupy(t *testing.T, network, address string) {
	t.Helper()
	if network == "udp" {
		c, err := (&net.ListenConfig{}).ListenPacket(t.Context(), network, address)
		if err != nil {
			t.Skipf("cannot bind %s %s: %v", network, address, err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return
	}
	l, err := (&net.ListenConfig{}).Listen(t.Context(), network, address)
	if err != nil {
		t.Skipf("cannot bind %s %s: %v", network, address, err)
	}
	t.Cleanup(func() { _ = l.Close() })
}

func TestMember_PortInUse(t *testing.T) {
	t.Parallel()
	m := newMember(t, "m1")
	m.initialize()
	for _, tt := range []struct {
		setting, network string
		port             int
	}{
		{"api_listen", "tcp", 8440},
		{"raft_listen", "tcp", 8441},
		{"nats_listen", "tcp", 8442},
		{"nats_route_listen", "tcp", 8443},
		{"admin_listen", "tcp", 8444},
		{"dns_listen", "tcp", 8053},
		{"dns_listen", "udp", 8053},
	} {
		t.Run(tt.setting+" "+tt.network, func(t *testing.T) {
			occupy(t, tt.network, m.at(tt.port))
			m := *m
			m.t = t
			m.controlplane("run").expectError(t, fleet.ExitConflict, tt.setting, m.at(tt.port), "controlplane: ")
		})
	}
	t.Run("port 53", func(t *testing.T) {
		if os.Geteuid() != 0 {
			t.Skip("binding port 53 requires root")
		}
		occupy(t, "udp", m.at(53))
		m := *m
		m.t = t
		m.configure("dns_listen: " + m.at(53))
		m.controlplane("run").expectError(t, fleet.ExitConflict, "dns_listen", m.at(53), "systemd-resolved")
		m.configure()
	})
	t.Run("starts once the port is free", func(t *testing.T) {
		m := *m
		m.t = t
		m.start()
		m.must("tenant", "add", "red")
		// Start a second process on the same directory.
		second := m
		second.ip = testenv.LoopbackIP()
		second.configure()
		second.controlplane("run").expectError(t, fleet.ExitConflict, "in use by another process", "stop that controlplane")
		m.must("tenant", "show", "red")
	})
}

func TestNode_PortInUse(t *testing.T) {
	t.Parallel()
	for setting, port := range map[string]int{"https_listen": 8443, "http_listen": 8080, "admin_listen": 9180} {
		t.Run(setting, func(t *testing.T) {
			e := newEdge(t, "n1", &member{ip: testenv.LoopbackIP()})
			occupy(t, "tcp", e.at(port))
			// No control plane is running, so the supervisor would hang if it tried to enroll first.
			e.run("efn1.join-1.c2VjcmV0."+emptyHash).expectError(t, fleet.ExitConflict, setting, e.at(port),
				"in use by process", "stop it")
			checkAbsent(t, filepath.Join(e.dir, "data", "identity"))
		})
	}
}

// emptyHash is the SHA-256 of empty input.
const emptyHash = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
