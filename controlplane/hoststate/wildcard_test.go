package hoststate_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestApplyDNSCheck_WildcardNeedsCertificateRecord(t *testing.T) {
	f := finding(missing, correct)
	f.DNSOnly = true
	o := checkDNS(claimed().Observed, f, t0)
	if o.Challenge != "" || o.Ownership.State != fleet.ConditionWaiting || o.Ownership.Reason != fleet.ReasonDNSMissing || o.Routing.State != fleet.ConditionTrue {
		t.Errorf("%+v", o)
	}
	f.Certificate = correct
	if o = checkDNS(o, f, t0); o.Challenge != fleet.ChallengeDNS01 || o.Ownership.State != fleet.ConditionTrue {
		t.Errorf("with the certificate record: %+v", o)
	}
}
