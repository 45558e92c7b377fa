package controlplane_test

import (
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// blackhole fills the listen backlog of addr so that connections time out, as with a powered-off machine.
func blackhole(t *testing.T, addr string) {
	t.Helper()
	a, err := net.ResolveTCPAddr("tcp4", addr)
	if err != nil {
		t.Fatal(err)
	}
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(fd) })
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Port: a.Port, Addr: [4]byte(a.IP.To4())}); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Listen(fd, 0); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		conn, err := net.DialTimeout("tcp", addr, 300*time.Millisecond)
		if err != nil {
			return
		}
		t.Cleanup(func() { _ = conn.Close() })
	}
	t.Skip("connections to a full queue are not dropped here")
}

func TestChecks_UnreachableMembers(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	for i := 2; i <= 4; i++ {
		cfg := newConfig(t, fmt.Sprintf("m%d", i), c.kek)
		tok, err := c.client().CreateJoinToken(t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := controlplane.Join(t.Context(), cfg, tok.Secret, c.members[0].config.APIListen); err != nil {
			t.Fatal(err)
		}
		for _, addr := range []string{cfg.RaftListen, cfg.APIListen, cfg.NATSListen} {
			blackhole(t, addr)
		}
	}
	// the client times out after 10s
	p, err := c.client().CheckCluster(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	failed := map[string]string{}
	for _, check := range p {
		if check.State == fleet.CheckFail {
			failed[check.Name] = check.Detail
		}
	}
	for i := 2; i <= 4; i++ {
		if name := fmt.Sprintf("ports of m%d", i); !strings.Contains(failed[name], "raft") ||
			!strings.Contains(failed[name], "api") || !strings.Contains(failed[name], "nats") {
			t.Errorf("%s: %q", name, failed[name])
		}
	}
}
