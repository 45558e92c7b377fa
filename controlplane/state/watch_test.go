package state_test

import (
	"bytes"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestStore_ChangedAt(t *testing.T) {
	s := state.New()
	at := func(index uint64, change func(*state.Tx)) {
		tx := s.Write()
		tx.SetIndex(index)
		change(tx)
		tx.Commit()
	}
	at(10, func(tx *state.Tx) { tx.PutTenant(fleet.Tenant{ID: "a"}) })
	at(11, func(tx *state.Tx) { tx.PutGroup(fleet.Group{Name: "g"}) })
	at(12, func(tx *state.Tx) { tx.DeleteTenant("a") })
	dropped := s.Write()
	dropped.SetIndex(13)
	dropped.PutGroup(fleet.Group{Name: "h"})
	dropped.Abort()
	check := func(step string, s *state.Store, want map[state.Table]uint64) {
		t.Helper()
		for table, index := range want {
			if got := s.ChangedAt(table); got != index {
				t.Errorf("%s: %s changed at %d, want %d", step, table, got, index)
			}
		}
	}
	check("after changes", s, map[state.Table]uint64{
		state.Tenants: 12, state.Groups: 11, state.Rules: 12, state.Nodes: 0, state.Applied: 12,
	})
	if got := s.ChangedAt(state.Groups, state.Nodes, state.Tenants); got != 12 {
		t.Errorf("ChangedAt of three tables = %d, want 12", got)
	}
	at(14, func(tx *state.Tx) { tx.DeleteManifests() })
	var b bytes.Buffer
	if _, err := s.Read().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	restored, err := state.Load(&b)
	if err != nil {
		t.Fatal(err)
	}
	check("after restore", restored, map[state.Table]uint64{state.Tenants: 14, state.Nodes: 14})
}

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
		{
			"put order", func(tx *state.Tx) {
				tx.PutOrder(fleet.OrderRecord{Order: fleet.Order{ID: "o1", Host: "a.example"}})
			}, []fleet.HostName{"a.example"},
		},
		{
			"put challenge", func(tx *state.Tx) {
				tx.PutChallenge(fleet.Challenge{Host: "b.example", Type: "dns-01", Token: "t"})
			}, []fleet.HostName{"b.example"},
		},
		{
			"delete challenge", func(tx *state.Tx) { tx.DeleteChallenge("b.example", "dns-01", "t") },
			[]fleet.HostName{"b.example"},
		},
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
