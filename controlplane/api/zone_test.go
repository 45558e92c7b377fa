package api_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// edgeNode enrolls a serving node in a region.
func (f *fixture) edgeNode(id fleet.NodeID, region fleet.RegionName, addr string) {
	f.t.Helper()
	f.propose(command.JoinTokenPut{
		Token: fleet.JoinTokenRecord{
			JoinToken: fleet.JoinToken{
				ID: fleet.TokenID("join-" + string(id)), Kind: fleet.JoinNode, Group: fleet.DefaultGroup,
				Region: region, ExpiresAt: time.Now().UTC().Add(10 * time.Minute),
			}, Hash: make([]byte, fleet.HashBytes),
		},
	})
	f.propose(command.NodeEnroll{
		Token: fleet.TokenID("join-" + string(id)), ID: id,
		Spec: fleet.NodeSpec{Addresses: []netip.Addr{netip.MustParseAddr(addr)}},
	})
	f.propose(command.NodesReport{
		Reports: []command.NodeReport{{ID: id, Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true}}},
	})
}

func TestRegion_WithdrawAndRestore(t *testing.T) {
	f := open(t, 1)
	f.edgeNode("n1", "eu", "198.51.100.1")
	f.edgeNode("n2", "us", "198.51.100.2")
	inDNS := func(want map[fleet.RegionName]int) {
		t.Helper()
		var p apiv1.Page[apiv1.RegionStatus]
		f.op().call("GET", "/v1/regions", nil).want(200).into(&p)
		got := map[fleet.RegionName]int{}
		for _, r := range p.Items {
			got[r.Name] = r.InDNS
		}
		if d := cmp.Diff(want, got); d != "" {
			t.Error(d)
		}
	}
	inDNS(map[fleet.RegionName]int{"eu": 1, "us": 1})
	before := len(f.audit())
	f.op().call("POST", "/v1/regions/eu/withdraw", apiv1.RegionWithdraw{}).want(200)
	inDNS(map[fleet.RegionName]int{"eu": 0, "us": 1})
	if p := f.op().call("POST", "/v1/regions/us/withdraw",
		apiv1.RegionWithdraw{}).want(409); !strings.Contains(p.Detail, "no healthy node of group default is left") {
		t.Error(p.Detail)
	}
	f.op().call("POST", "/v1/regions/us/withdraw", apiv1.RegionWithdraw{Force: true}).want(200)
	inDNS(map[fleet.RegionName]int{"eu": 1, "us": 0}) // eu was not forced and is the only region left
	f.op().call("POST", "/v1/regions/us/restore", nil).want(200)
	f.op().call("POST", "/v1/regions/us/restore", nil).want(409)
	f.op().call("POST", "/v1/regions/mars/withdraw", apiv1.RegionWithdraw{}).want(404)
	f.op().call("GET", "/v1/regions/mars", nil).want(404)
	f.op().call("GET", "/v1/dns/zone", nil).want(200)
	f.op().call("GET", "/v1/dns/checks", nil).want(200)
	var budget apiv1.CertBudget
	f.op().call("GET", "/v1/certs/budget", nil).want(200).into(&budget)
	if len(budget.CAs) != 1 || budget.CAs[0].State != "ok" {
		t.Errorf("%+v", budget)
	}
	if got := len(f.audit()) - before; got != 3 {
		t.Errorf("got %d audit entries, want 3", got)
	}
	customer := f.tenant("acme", fleet.SecurityEdge)
	f.at(0, customer).call("GET", "/v1/regions", nil).want(403)
	f.at(0, customer).call("POST", "/v1/regions/eu/withdraw", apiv1.RegionWithdraw{}).want(403)
	f.at(0, customer).call("GET", "/v1/dns/zone", nil).want(403)
	f.at(0, customer).call("GET", "/v1/certs/budget", nil).want(403)
}
