package state_test

import (
	"bytes"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestReads_Changed(t *testing.T) {
	read := func(v *state.View) {
		v.Tenant("acme")
		v.Host("none.example.com")
		v.RulesOf("acme")
	}
	for name, tc := range map[string]struct {
		change  func(*state.Tx)
		changed bool
	}{
		"object updated":         {func(tx *state.Tx) { tx.PutTenant(fleet.Tenant{ID: "acme"}) }, true},
		"missing object created": {func(tx *state.Tx) { tx.PutHost(fleet.Host{Name: "none.example.com"}) }, true},
		"list grows":             {func(tx *state.Tx) { tx.PutRule(fleet.Rule{ID: "r99", Tenant: "acme"}) }, true},
		"list shrinks":           {func(tx *state.Tx) { tx.DeleteRule(tx.RulesOf("acme")[0].ID) }, true},
		"unrelated change":       {func(tx *state.Tx) { tx.PutNode(fleet.Node{ID: "n99"}) }, false},
		"no change":              {func(*state.Tx) {}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := populatedStore(t)
			v, reads := s.Read().Tracked()
			read(v)
			if reads.Changed() {
				t.Fatal("Changed = true before any write")
			}
			tx := s.Write()
			tc.change(tx)
			tx.Abort()
			if reads.Changed() {
				t.Error("Changed = true after an aborted write")
			}
			tx = s.Write()
			tc.change(tx)
			tx.Commit()
			if reads.Changed() != tc.changed {
				t.Errorf("Changed = %v, want the opposite", reads.Changed())
			}
		})
	}
}

// memdb makes a commit visible before it closes the watch channels. Changed must already report true in between, or
// derived values would stay stale until the next change.
func TestReads_VisibleCommit(t *testing.T) {
	s := populatedStore(t)
	for i := range uint64(300) {
		v, reads := s.Read().Tracked()
		v.RulesOf("acme")
		var writer sync.WaitGroup
		writer.Go(func() {
			tx := s.Write()
			for n := range 500 { // slow down the notification
				tx.PutNode(fleet.Node{ID: fleet.NodeID(fmt.Sprintf("n%d", n))})
			}
			tx.PutRule(fleet.Rule{ID: "more", Tenant: "acme"})
			tx.SetIndex(1000 + i)
			tx.Commit()
		})
		for s.Read().Index() != 1000+i {
			runtime.Gosched()
		}
		changed := reads.Changed()
		writer.Wait()
		if !changed {
			t.Fatalf("commit %d is visible, but Changed = false", i)
		}
	}
}

func TestReads_Restore(t *testing.T) {
	s := populatedStore(t)
	var snapshot bytes.Buffer
	if _, err := s.Read().WriteTo(&snapshot); err != nil {
		t.Fatal(err)
	}
	v, reads := s.Read().Tracked()
	watch := s.Watch(state.Nodes)
	before := v.Tenants()
	if err := s.Restore(&snapshot); err != nil {
		t.Fatal(err)
	}
	if err := watch.WatchCtx(t.Context()); err != nil {
		t.Error(err)
	}
	if !reads.Changed() {
		t.Error("Changed = false after a restore")
	}
	if len(before) == 0 || len(v.Tenants()) != len(before) {
		t.Error("restore modified an existing view")
	}
}

func TestReads_StillMissing(t *testing.T) {
	s := state.New()
	put := func(name fleet.HostName) {
		tx := s.Write()
		tx.PutCertificate(fleet.CertificateRecord{Certificate: fleet.Certificate{Host: name, Tenant: "acme", Generation: 1}})
		tx.Commit()
	}
	put("www.a.example.com")
	v, reads := s.Read().Tracked()
	v.Certificate("www.a.example.com")
	v.Certificate("www.missing.example.com")
	for i := range 300 {
		put(fleet.HostName(fmt.Sprintf("www.b%d.example.com", i)))
		if reads.ChangedIn(s.Read()) {
			t.Fatalf("ChangedIn = true after unrelated certificate %d", i)
		}
	}
	if reads.Changed() {
		t.Error("Changed = true after ChangedIn cleared the miss")
	}
	put("www.missing.example.com")
	if !reads.ChangedIn(s.Read()) || !reads.Changed() {
		t.Error("creating the missing object was not detected")
	}
	v, reads = s.Read().Tracked()
	v.Certificate("www.missing.example.com")
	v.Certificate("www.none.example.com")
	put("www.missing.example.com")
	if !reads.ChangedIn(s.Read()) {
		t.Error("updating an object was not detected")
	}
}
