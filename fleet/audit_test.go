package fleet_test

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestVerifyAudit(t *testing.T) {
	chain := func() []fleet.AuditEntry {
		prev, out := fleet.AuditGenesis, []fleet.AuditEntry{}
		for i := range uint64(5) {
			e, err := fleet.AuditEntry{
				Seq: i + 1, Time: time.Unix(int64(i), 0).UTC(), Actor: fleet.Actor{Name: "t", Party: fleet.Vendor},
				Operation: "host_put",
				Object:    "host/a.example.com", Before: json.RawMessage(`{"a":"\u003c"}`), After: json.RawMessage(`{"b":1}`),
			}.Chain(prev)
			if err != nil {
				t.Fatal(err)
			}
			prev, out = e.Hash, append(out, e)
		}
		return out
	}
	if err := fleet.VerifyAudit(chain()); err != nil {
		t.Fatal(err)
	}
	if err := fleet.VerifyAudit(chain()[2:]); err != nil {
		t.Fatal("suffix of the chain:", err)
	}
	if err := fleet.VerifyAudit(nil); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func([]fleet.AuditEntry) []fleet.AuditEntry{
		"reason changed": func(es []fleet.AuditEntry) []fleet.AuditEntry { es[2].Reason = "x"; return es },
		"time changed": func(es []fleet.AuditEntry) []fleet.AuditEntry {
			es[2].Time = es[2].Time.Add(1)
			return es
		},
		"actor changed":  func(es []fleet.AuditEntry) []fleet.AuditEntry { es[2].Name = "x"; return es },
		"before changed": func(es []fleet.AuditEntry) []fleet.AuditEntry { es[2].Before = nil; return es },
		"after changed": func(es []fleet.AuditEntry) []fleet.AuditEntry {
			es[2].After = json.RawMessage(`{}`)
			return es
		},
		"tenant changed":           func(es []fleet.AuditEntry) []fleet.AuditEntry { es[2].Tenant = "x"; return es },
		"entry removed":            func(es []fleet.AuditEntry) []fleet.AuditEntry { return append(es[:2], es[3:]...) },
		"entry added":              func(es []fleet.AuditEntry) []fleet.AuditEntry { return append(es, es[4]) },
		"entries swapped":          func(es []fleet.AuditEntry) []fleet.AuditEntry { es[2], es[3] = es[3], es[2]; return es },
		"hash changed":             func(es []fleet.AuditEntry) []fleet.AuditEntry { es[4].Hash = es[3].Hash; return es },
		"renumbered and rechained": func(es []fleet.AuditEntry) []fleet.AuditEntry { return rechain(t, es[1:]) },
		"entry rehashed": func(es []fleet.AuditEntry) []fleet.AuditEntry {
			es[2].Reason = "x"
			es[2], _ = es[2].Chain(es[2].Prev)
			return es
		},
		"forged genesis": func(es []fleet.AuditEntry) []fleet.AuditEntry {
			es[1], _ = es[1].Chain(fleet.AuditGenesis)
			return es[1:2]
		},
	} {
		if err := fleet.VerifyAudit(change(chain())); !errors.Is(err, fleet.ErrCorrupt) {
			t.Errorf("%s: got %v, want ErrCorrupt", name, err)
		}
	}
}

// rechain renumbers and rehashes the entries from 1, preserving Prev of the first entry.
func rechain(t *testing.T, es []fleet.AuditEntry) []fleet.AuditEntry {
	t.Helper()
	prev := es[0].Prev
	for i := range es {
		es[i].Seq = uint64(i + 1)
		e, err := es[i].Chain(prev)
		if err != nil {
			t.Fatal(err)
		}
		es[i], prev = e, e.Hash
	}
	return es
}
