package api_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// errSteppedDown is the error of a member that lost leadership before proposing.
var errSteppedDown = fmt.Errorf("apply: %w: %w", fleet.ErrUnavailable, fleet.ErrNotLeader)

func TestForward_RetriesUnproposedRequest(t *testing.T) {
	for name, at := range map[string]int{"via old leader": 0, "via follower": 1, "via new leader": 2} {
		t.Run(name, func(t *testing.T) {
			f := open(t, 3)
			f.log.beforePropose = func(id fleet.MemberID) error {
				if id == "m1" {
					f.log.leader = "m3"
					return errSteppedDown
				}
				return nil
			}
			f.at(at, f.operator).call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(http.StatusCreated)
			f.at(at, f.operator).call("GET", "/v1/tenants/acme", nil).want(http.StatusOK)
		})
	}
}

func TestForward_NoRetryOnUnknownOutcome(t *testing.T) {
	f := open(t, 2)
	proposed := 0
	f.log.beforePropose = func(_ fleet.MemberID) error {
		proposed++
		f.log.leader = "m2"
		return fmt.Errorf("apply: %w: leadership was lost", fleet.ErrUnavailable)
	}
	f.at(0, f.operator).call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(http.StatusServiceUnavailable)
	if proposed != 1 {
		t.Errorf("proposed %d times", proposed)
	}
}

func TestForward_RetriesRead(t *testing.T) {
	f := open(t, 2)
	reads := 0
	f.log.readIndex = func() (uint64, error) {
		if reads++; reads == 1 {
			f.log.leader = "m2"
			return 0, fmt.Errorf("read: %w: leadership was lost", fleet.ErrUnavailable)
		}
		return 1, nil
	}
	f.at(0, f.operator).call("GET", "/v1/tenants", nil).want(http.StatusOK)
	if reads != 2 {
		t.Errorf("read %d times", reads)
	}
}

func TestForward_DeposedLeaderDoesNotReject(t *testing.T) {
	f := open(t, 2)
	f.tenant("acme", "") // known to both
	deposed := func() {
		f.log.readIndex = nil
		f.lead("m1")
		f.log.mu.Lock()
		defer f.log.mu.Unlock()
		f.log.readIndex = func() (uint64, error) {
			f.log.readIndex, f.log.leader = nil, "m2" // m1 learns that m2 is the leader
			return 0, fmt.Errorf("read: %w: leadership was lost", fleet.ErrUnavailable)
		}
	}
	f.lag(0, true)
	f.lead("m2")
	f.at(1, f.operator).call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "new"}).want(http.StatusCreated)
	var created apiv1.TokenCreated
	f.at(1, f.operator).call("POST", "/v1/tenants/new/tokens", apiv1.TokenCreate{}).want(http.StatusCreated).into(&created)
	host := map[string]any{"name": "a.example.com", "origin": "https://origin.example.com"}
	for name, call := range map[string]func() response{
		"create token for unknown tenant": func() response {
			return f.op().call("POST", "/v1/tenants/new/tokens", apiv1.TokenCreate{})
		},
		"update unknown tenant": func() response {
			return f.op().call("PATCH", "/v1/tenants/new", map[string]any{"description": "x"})
		},
		"unknown token": func() response {
			return f.at(0, created.Secret).call("POST", "/v1/tenants/new/hosts", host)
		},
	} {
		deposed()
		if got := call(); got.status == 401 || got.status == 403 || got.status == 404 || got.status >= 500 {
			t.Errorf("%s: %d %s", name, got.status, got.body)
		}
	}
	f.lag(0, false)
	f.lead("m1")
	f.op().call("DELETE", "/v1/tenants/none", nil).want(http.StatusNotFound)
}

func TestForward_NewLeaderCatchesUp(t *testing.T) {
	f := open(t, 2)
	f.lag(0, true)
	f.lead("m2")
	f.at(1, f.operator).call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(http.StatusCreated)
	f.lead("m1")
	f.log.settled = func(id fleet.MemberID) error {
		for _, m := range f.log.members {
			if m.id == id {
				m.machine.SetPaused(false)
			}
		}
		return nil
	}
	f.op().call("POST", "/v1/tenants/acme/tokens", apiv1.TokenCreate{}).want(http.StatusCreated)
}
