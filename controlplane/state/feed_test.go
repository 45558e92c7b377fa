package state_test

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestHostFeed(t *testing.T) {
	s := state.New()
	f := s.SubscribeHosts()
	if names, all := f.Take(); !all || len(names) != 0 {
		t.Fatalf("first Take = %v, %t, want none, true", names, all)
	}
	for _, step := range []struct {
		name  string
		write func(*state.Tx)
		want  []fleet.HostName
	}{
		{"put hosts", func(tx *state.Tx) {
			tx.PutHost(fleet.Host{Name: "b.example"})
			tx.PutHost(fleet.Host{Name: "a.example"})
		}, []fleet.HostName{"a.example", "b.example"}},
		{"put order", func(tx *state.Tx) { tx.PutOrder(fleet.OrderRecord{Order: fleet.Order{ID: "o1", Host: "a.example"}}) }, []fleet.HostName{"a.example"}},
		{"put challenge", func(tx *state.Tx) { tx.PutChallenge(fleet.Challenge{Host: "b.example", Type: "dns-01", Token: "t"}) }, []fleet.HostName{"b.example"}},
		{"delete challenge", func(tx *state.Tx) { tx.DeleteChallenge("b.example", "dns-01", "t") }, []fleet.HostName{"b.example"}},
		{"put certificate", func(tx *state.Tx) {
			tx.PutCertificate(fleet.CertificateRecord{Certificate: fleet.Certificate{Host: "a.example"}})
		}, []fleet.HostName{"a.example"}},
		{"delete order", func(tx *state.Tx) { tx.DeleteOrder("o1") }, []fleet.HostName{"a.example"}},
		{"unrelated change", func(tx *state.Tx) { tx.PutTenant(fleet.Tenant{ID: "t"}) }, nil},
		{"delete host", func(tx *state.Tx) { tx.DeleteHost("b.example") }, []fleet.HostName{"b.example"}},
	} {
		tx := s.Write()
		step.write(tx)
		tx.Commit()
		select {
		case <-f.Changed():
			if step.want == nil {
				t.Errorf("%s: unexpected notification", step.name)
			}
		default:
			if step.want != nil {
				t.Errorf("%s: no notification", step.name)
			}
		}
		if names, all := f.Take(); all || !cmp.Equal(step.want, names) {
			t.Errorf("%s: %v, %t", step.name, names, all)
		}
	}
	tx := s.Write()
	tx.PutHost(fleet.Host{Name: "c.example"})
	tx.Abort()
	if names, all := f.Take(); all || len(names) > 0 {
		t.Errorf("aborted: %v, %t", names, all)
	}
	var snapshot bytes.Buffer
	if _, err := s.Read().WriteTo(&snapshot); err != nil {
		t.Fatal(err)
	}
	if err := s.Restore(&snapshot); err != nil {
		t.Fatal(err)
	}
	if _, all := f.Take(); !all {
		t.Error("Take after restore: all = false, want true")
	}
	f.Close()
	tx = s.Write()
	tx.PutHost(fleet.Host{Name: "d.example"})
	tx.Commit()
	if names, _ := f.Take(); len(names) > 0 {
		t.Errorf("closed: %v", names)
	}
}
