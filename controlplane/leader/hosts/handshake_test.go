package hosts_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
)

func TestTryEdges_SkipsUnroutable(t *testing.T) {
	refused := errors.New("refused")
	four, six := []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5"}, []string{"2001:db8::1", "2001:db8::2"}
	for _, tc := range []struct {
		name  string
		edges []string
		fail  string
		want  error
		tried int
	}{
		{name: "dual stack", edges: []string{six[0], four[0], four[1], six[1]}, tried: 4},
		{name: "reachable node fails", edges: []string{six[0], four[0], four[1]}, fail: four[1], want: refused, tried: 3},
		{name: "no routable address", edges: six, want: syscall.ENETUNREACH, tried: 2},
		{name: "stops after four successes", edges: append([]string{six[0]}, four...), tried: 5},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var edges []netip.Addr
			for _, e := range tc.edges {
				edges = append(edges, netip.MustParseAddr(e))
			}
			tried := 0
			err := hosts.TryEdges(edges, func(a netip.Addr) error {
				tried++
				switch {
				case a.Is6():
					return fmt.Errorf("dial: %w", &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ENETUNREACH)})
				case a.String() == tc.fail:
					return refused
				}
				return nil
			})
			if d := cmp.Diff(tc.tried, tried); !errors.Is(err, tc.want) || d != "" {
				t.Errorf("%v, tried %s", err, d)
			}
		})
	}
}
