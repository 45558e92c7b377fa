package fsm_test

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

func feedOf(addresses ...string) (chunks [][]byte, digests []fleet.Digest) {
	var list []netip.Prefix
	for _, a := range addresses {
		list = append(list, netip.MustParsePrefix(a+"/32"))
	}
	for _, c := range iplist.Split(iplist.Sort(list)) {
		chunks, digests = append(chunks, c), append(digests, fleet.DigestOf(c))
	}
	return chunks, digests
}

func triggerSpec() fleet.TriggerSpec {
	return fleet.TriggerSpec{
		Count: fleet.CountPayloads, Threshold: 3, WindowSeconds: 3600, List: fleet.ListGray, TTLSeconds: 3600,
	}
}

func (d generator) lists() command.Body {
	chunks, digests := feedOf("192.0.2.1")
	target := pick(d, "192.0.2.1", "198.51.100.0/24", "country:DE", "192.0.2.1/24")
	name, id := pick[fleet.FeedName](d, "f1", "f2"), pick[fleet.TriggerID](d, "t1", "t2")
	switch d.IntN(8) {
	case 0, 1:
		put := command.ListPut{Target: target, List: pick(d, fleet.ListDeny, fleet.ListGray, "black")}
		if d.IntN(2) == 0 {
			put.ExpiresAt = noon.Add(time.Duration(d.IntN(600)) * time.Second)
		}
		return command.ListsChange{Tenant: d.tenant(), Put: []command.ListPut{put}}
	case 2:
		return command.ListsChange{Tenant: d.tenant(), Remove: []string{target}}
	case 3:
		return command.FeedStage{Tenant: d.tenant(), Feed: name, Chunks: chunks}
	case 4:
		return command.FeedPut{
			Put: d.put(), Tenant: d.tenant(), Name: name, List: fleet.ListDeny, Prefixes: 1,
			Chunks: pick(d, digests, digests, nil),
		}
	case 5:
		return command.FeedDelete{Tenant: d.tenant(), Name: name}
	case 6:
		return command.TriggerDelete{ID: id, Tenant: d.tenant()}
	}
	return command.TriggerPut{Put: d.put(), ID: id, Tenant: d.tenant(), Spec: triggerSpec()}
}

func TestListsChange_Atomic(t *testing.T) {
	deny := func(targets ...string) command.ListsChange {
		b := command.ListsChange{Tenant: "acme"}
		for _, target := range targets {
			b.Put = append(b.Put, command.ListPut{Target: target, List: fleet.ListDeny})
		}
		return b
	}
	wantEntries := func(want string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			var got strings.Builder
			for _, e := range v.ListEntriesOf("acme") {
				got.WriteString(e.Target + "=" + string(e.List) + " ")
			}
			if got.String() != want {
				t.Errorf("got %q, want %q", got.String(), want)
			}
		}
	}
	given := []command.Body{deny("192.0.2.1")}
	many := make([]string, fleet.MaxListChange+1)
	runCases(t, []testCase{
		{
			name: "move target to another list", given: given,
			when: command.ListsChange{
				Tenant: "acme", Put: []command.ListPut{{Target: "192.0.2.1", List: fleet.ListGray}},
			}, object: "iplists/acme", tenant: "acme", then: wantEntries("192.0.2.1=gray "),
		},
		{
			name:  "add and remove",
			given: given, when: command.ListsChange{
				Tenant: "acme", Remove: []string{"192.0.2.1"}, Put: deny("asn:64500", "192.0.2.2").Put,
			}, object: "iplists/acme", tenant: "acme", then: wantEntries("192.0.2.2=deny asn:64500=deny "),
		},
		{
			name: "invalid entry rejects all", given: given, when: deny("192.0.2.2", "192.0.2.0/8"),
			wantErr: fleet.ErrInvalid, then: wantEntries("192.0.2.1=deny "),
		},
		{
			name: "missing entry rejects all", given: given,
			when:    command.ListsChange{Tenant: "acme", Remove: []string{"192.0.2.1", "192.0.2.3"}},
			wantErr: fleet.ErrNotFound, then: wantEntries("192.0.2.1=deny "),
		},
		{name: "all addresses", when: deny("0.0.0.0/0"), wantErr: fleet.ErrInvalid},
		{name: "too many entries", when: deny(many...), wantErr: fleet.ErrTooLarge},
		{name: "nothing", when: deny(), wantErr: fleet.ErrTooLarge},
		{
			name: "unknown tenant", when: command.ListsChange{Tenant: "gamma", Put: deny("192.0.2.1").Put},
			wantErr: fleet.ErrNotFound,
		},
	})
}

func TestListsChange_DeletesExpired(t *testing.T) {
	w := populated(t)
	end := w.now.Add(time.Hour)
	for i := 0; i < fleet.MaxListEntries; i += fleet.MaxListChange {
		b := command.ListsChange{Tenant: "acme"}
		for j := range fleet.MaxListChange {
			b.Put = append(b.Put, command.ListPut{
				Target: fmt.Sprintf("10.0.%d.%d", (i+j)/250, (i+j)%250), List: fleet.ListGray, ExpiresAt: end,
			})
		}
		w.mustApply(t, b)
	}
	one := command.ListsChange{Tenant: "acme", Put: []command.ListPut{{Target: "192.0.2.1", List: fleet.ListDeny}}}
	if r := w.apply(t, one); r.Err == nil || !errors.Is(r.Err, fleet.ErrTooLarge) {
		t.Fatal("exceeding the limit: want ErrTooLarge, got", r.Err)
	}
	w.now = end
	w.mustApply(t, one)
	if n := len(w.state.Read().ListEntriesOf("acme")); n != 1 {
		t.Errorf("got %d entries, want 1", n)
	}
}

func TestFeed_Chunks(t *testing.T) {
	w := populated(t)
	old, oldDigests := feedOf("192.0.2.1")
	next, digests := feedOf("192.0.2.2")
	put := command.FeedPut{
		Put: command.Put{Create: true}, Tenant: "acme", Name: "f", List: fleet.ListDeny, Prefixes: 1, Chunks: oldDigests,
	}
	if r := w.apply(t, put); !errors.Is(r.Err, fleet.ErrConflict) {
		t.Error("feed without staged chunks: want ErrConflict, got", r.Err)
	}
	w.mustApply(t, command.FeedStage{Tenant: "acme", Feed: "f", Chunks: old}, put,
		command.FeedStage{Tenant: "acme", Feed: "f", Chunks: next})
	put.Put, put.Chunks = command.Put{}, digests
	w.mustApply(t, put)
	if chunks := w.state.Read().FeedChunksOf("acme"); len(chunks) != 1 || chunks[0].Digest != digests[0] {
		t.Errorf("old chunk was not deleted: %v", chunks)
	}
	put.Prefixes = fleet.MaxFeedPrefixes + 1
	if r := w.apply(t, put); !errors.Is(r.Err, fleet.ErrTooLarge) {
		t.Error("oversized feed: want ErrTooLarge, got", r.Err)
	}
	w.mustApply(t, command.FeedStage{Tenant: "acme", Feed: "given-up", Chunks: old},
		command.FeedStage{Tenant: "acme", Feed: "f", Chunks: next}, command.FeedDelete{Tenant: "acme", Name: "f"})
	if v := w.state.Read(); len(v.FeedsOf("acme"))+len(v.FeedChunksOf("acme")) != 0 {
		t.Errorf("chunks were not deleted: %v", v.FeedChunksOf("acme"))
	}
}

func TestTriggers(t *testing.T) {
	put := command.TriggerPut{Put: command.Put{Create: true}, ID: "t", Tenant: "acme", Spec: triggerSpec()}
	allow, idle := put, put
	allow.Spec.List = fleet.ListAllow
	idle.Spec.List, idle.Spec.TTLSeconds = "", 0
	runCases(t, []testCase{
		{name: "create", when: put, object: "trigger/t", tenant: "acme"},
		{
			name: "delete another tenant's trigger", given: []command.Body{put},
			when: command.TriggerDelete{ID: "t", Tenant: "beta"}, wantErr: fleet.ErrNotFound, errOmits: "acme",
		},
		{name: "allow list", when: allow, wantErr: fleet.ErrInvalid},
		{name: "no action", when: idle, wantErr: fleet.ErrInvalid},
	})
}

func TestFeedStage_Limits(t *testing.T) {
	small, digests := feedOf("192.0.2.1")
	other, _ := feedOf("192.0.2.2")
	large := make([]byte, fleet.MaxStagedBytes)
	for name, tt := range map[string]struct {
		existing []fleet.FeedChunk
		stages   [][]byte
		full     bool
	}{
		"restaged chunk counts once": {
			[]fleet.FeedChunk{
				{Tenant: "acme", Digest: digests[0], Data: small[0]},
				{Tenant: "acme", Digest: "x", Data: large[len(small[0]):]},
			}, small, false,
		},
		"tenant limit": {
			[]fleet.FeedChunk{
				{Tenant: "acme", Digest: digests[0], Data: small[0]},
				{Tenant: "acme", Digest: "x", Data: large[len(small[0]):]},
			}, other, true,
		},
		"global limit": {[]fleet.FeedChunk{
			{Tenant: "t1", Digest: "x", Data: large},
			{Tenant: "t2", Digest: "x", Data: large},
			{Tenant: "t3", Digest: "x", Data: large},
			{Tenant: "t4", Digest: "x", Data: large},
		}, small, true},
	} {
		t.Run(name, func(t *testing.T) {
			w := populated(t)
			tx := w.state.Write()
			for _, c := range tt.existing {
				c.Feed = "f"
				tx.PutFeedChunk(c)
			}
			tx.Commit()
			if r := w.apply(t,
				command.FeedStage{Tenant: "acme", Feed: "f", Chunks: tt.stages}); (r.Err != nil) != tt.full ||
				tt.full && !errors.Is(r.Err, fleet.ErrTooLarge) {
				t.Errorf("want rejection = %v, got %v", tt.full, r.Err)
			}
		})
	}
}
