package api_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestGroupRekey(t *testing.T) {
	f := open(t, 2)
	f.order()
	certificate := func(order fleet.OrderID, generation uint64) command.CertificateCommit {
		return command.CertificateCommit{Order: order, Certificate: fleet.CertificateRecord{Certificate: fleet.Certificate{
			Host: "www.acme.example", Tenant: "acme", Generation: generation, SPKI: "spki", Chain: "chain", NotBefore: time.Now(), NotAfter: time.Now().Add(24 * time.Hour),
		}}}
	}
	f.propose(certificate("o1", 1))
	shown, err := f.kek.Seal([]byte("key"), nil)
	must(t, err)
	f.propose(command.OriginCertPut{Certificate: fleet.OriginCertRecord{OriginCert: fleet.OriginCert{
		Host: "www.acme.example", Tenant: "acme", Origin: "https://203.0.113.1", Generation: 1, Chain: "chain", SPKI: "spki", NotAfter: time.Now().Add(24 * time.Hour),
	}, Key: shown}})
	var k client.GroupKeys
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Number != 1 || k.Cause != fleet.EpochFirst || k.Waiting != 0 || len(k.Origins) != 0 || !k.Next.Equal(k.Since.Add(fleet.EpochLifetime)) {
		t.Errorf("%+v", k)
	}

	// Rekey through a follower.
	f.at(1, f.operator).with("Edgefleet-Reason", "n7 was stolen").call("POST", "/v1/groups/default/rekey", client.GroupRekey{}).want(200)
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Number != 2 || k.Cause != fleet.EpochRekey || k.Waiting != 1 || k.RekeyedAt.IsZero() {
		t.Errorf("%+v", k)
	}
	if d := cmp.Diff([]client.OriginKey{{Tenant: "acme", Host: "www.acme.example", Origin: "https://203.0.113.1"}}, k.Origins); d != "" {
		t.Errorf("exposed origin certificates (-want +got):\n%s", d)
	}
	last := f.audit()[len(f.audit())-1]
	if last.Operation != "group_rekey" || last.Object != "group/default/keys" || last.Reason != "n7 was stolen" {
		t.Errorf("%+v", last)
	}
	f.op().call("POST", "/v1/groups/default/rekey", client.GroupRekey{EpochOnly: true}).want(200)
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Number != 3 || k.Waiting != 1 {
		t.Errorf("%+v", k)
	}

	// The renewed certificate is no longer pending.
	sealed, err := f.kek.Seal([]byte("next"), nil)
	must(t, err)
	f.propose(command.OrderPut{Put: command.Put{Create: true}, Order: fleet.OrderRecord{
		Order: fleet.Order{ID: "o2", Host: "www.acme.example", Tenant: "acme", Generation: 2, State: fleet.OrderQueued}, Key: sealed, SPKI: "spki",
	}})
	f.propose(certificate("o2", 2))
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Waiting != 0 {
		t.Errorf("%+v", k)
	}
}

func TestGroupRekey_Authorization(t *testing.T) {
	f := open(t, 1)
	tenant := f.tenant("acme", fleet.SecurityEdge)
	before := f.entries()
	f.at(0, tenant).call("POST", "/v1/groups/default/rekey", client.GroupRekey{}).want(403)
	f.at(0, tenant).call("GET", "/v1/groups/default/keys", nil).want(403)
	f.op().call("POST", "/v1/groups/nowhere/rekey", client.GroupRekey{}).want(404)
	f.op().call("GET", "/v1/groups/nowhere/keys", nil).want(404)
	if f.entries() != before {
		t.Error("a rejected request was logged")
	}
}
