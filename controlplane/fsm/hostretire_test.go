package fsm_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestHostRetire(t *testing.T) {
	const a = "a.example.com"
	retire := command.HostRetire{Name: a, Tenant: "acme"}
	retired := []command.Body{prove(a, "acme"), retire}
	deleted := []command.Body{retire, command.HostDelete{Name: a, Tenant: "acme"}}
	runCases(t, []testCase{
		{name: "keeps only the name", when: retire, object: "host/" + a, tenant: "acme", then: func(t *testing.T, v *state.View) {
			h, ok := v.Host(a)
			if !ok || !h.Deleting() || h.Observed.Phase != fleet.PhaseDeleting || h.Observed.Status != fleet.StatusSuspended {
				t.Errorf("%+v", h)
			}
			_, cert := v.Certificate(a)
			if cert || len(v.OrdersOf(a)) != 0 || len(v.ChallengesOf(a, fleet.ChallengeDNS01)) != 0 || len(v.ChallengesOf(a, fleet.ChallengeHTTP01)) != 0 {
				t.Error("certificate, order or challenge was not deleted")
			}
			if l, _ := v.Label("la"); l != (fleet.Label{Label: "la", Host: a, Tenant: "acme", DeletedAt: noon}) {
				t.Errorf("tombstone = %+v", l)
			}
			if ds := v.HostsDeleting(); len(ds) != 1 || ds[0].Name != a {
				t.Errorf("HostsDeleting = %+v", ds)
			}
		}},
		{name: "another tenant's host", when: command.HostRetire{Name: a, Tenant: "beta"}, wantErr: fleet.ErrNotFound, errOmits: "acme"},
		{name: "stale revision", when: command.HostRetire{Name: a, Tenant: "acme", IfRevision: 1}, wantErr: fleet.ErrConflict, errContains: "modified concurrently"},
		{name: "retire twice", given: retired, when: retire, wantErr: fleet.ErrConflict, errContains: "being deleted"},
		{name: "update while deleting", given: retired, when: updateHost(a, "acme", "https://203.0.113.1"), wantErr: fleet.ErrConflict, errContains: "being deleted"},
		{name: "claim by same tenant while deleting", given: retired, when: exclusive(a, "acme", "lz"), wantErr: fleet.ErrConflict, errContains: "being deleted"},
		{name: "claim by another tenant while deleting", given: retired, when: exclusive(a, "beta", "lz"), wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "acme"},
		{name: "claim of subdomain while deleting", given: retired, when: exclusive("b."+a, "beta", "lz"), wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "acme"},
		{name: "stale observation", given: retired, when: command.HostObserve{Name: a, Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive}}, wantErr: fleet.ErrConflict},
		{name: "new order", given: retired, when: order("oz", a, "acme", 9), wantErr: fleet.ErrConflict},
		{name: "commit of pending order", given: retired, when: commit("oa2", a, "acme", 2), wantErr: fleet.ErrConflict, errContains: "not in progress"},
		{name: "challenge", given: retired, when: command.ChallengePut{Challenge: fleet.Challenge{Host: a, Type: fleet.ChallengeDNS01, Token: "t", Response: "r"}}, wantErr: fleet.ErrConflict},
		{name: "blocks tenant deletion", given: retired, when: command.TenantDelete{ID: "acme"}, wantErr: fleet.ErrConflict, errContains: "hosts"},
		{name: "name is free after deletion", given: deleted, when: exclusive(a, "beta", "lz"), object: "host/" + a, tenant: "beta"},
		{name: "label stays reserved after deletion", given: deleted, when: exclusive(a, "beta", "la"), wantErr: fleet.ErrConflict, errContains: "issued before"},
	})
}
