package hoststate_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

// servedPlainHost returns the facts of a host without a certificate that all nodes have acknowledged.
func servedPlainHost(t *testing.T) hoststate.Facts {
	t.Helper()
	f := hoststate.Facts{Now: time.Unix(1e9, 0), Edges: &hoststate.Deployment{Published: true, Edges: 1}}
	f.Host.Spec.Certificate = fleet.CertificateNone
	f.Host.Observed = fleet.HostObserved{Phase: fleet.PhaseDeploying, Ownership: fleet.Condition{State: fleet.ConditionTrue}}
	f.Host.Observed, _ = hoststate.Decide(f, hoststate.Schedule{Scale: 1})
	if !hoststate.ServesPlainHTTP(f.Host.Observed) {
		t.Fatalf("ServesPlainHTTP(%+v) = false, want true", f.Host.Observed)
	}
	f.Edges = nil // the leader stops checking the nodes of a served host
	return f
}

func TestServesPlainHTTP(t *testing.T) {
	for _, tc := range []struct {
		name   string
		change func(*fleet.Host)
		want   bool
	}{
		{"stored message differs", func(h *fleet.Host) { h.Observed.Certificate.Message = "other wording" }, true},
		{"ownership record removed", func(h *fleet.Host) { h.Observed.Ownership.State = fleet.ConditionWaiting }, true},
		{"certificates enabled", func(h *fleet.Host) { h.Spec.Certificate = fleet.CertificateACME }, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := servedPlainHost(t)
			tc.change(&f.Host)
			o, _ := hoststate.Decide(f, hoststate.Schedule{Scale: 1})
			if got := hoststate.ServesPlainHTTP(o); got != tc.want {
				t.Errorf("ServesPlainHTTP = %t, want %t", got, tc.want)
			}
		})
	}
}
