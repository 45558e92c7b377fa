package api_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/events/storetest"
	"github.com/edgefleet/edgefleet/fleet"
)

// eventAt returns an event of tenant red.
func eventAt(seq uint64, at time.Time) fleet.Event {
	e := storetest.Event("n1", "b1", seq, "red", 0)
	e.Time = at.UTC()
	return e
}

// putEvent stores an event on the given members.
func (f *fixture) putEvent(e fleet.Event, members ...int) {
	f.t.Helper()
	for _, i := range members {
		must(f.t, f.members[i].events.Put(f.t.Context(), []fleet.Event{e}))
	}
}

// message reads the next message of a stream.
func message(t *testing.T, lines <-chan string) (kind, id, data string) {
	t.Helper()
	for {
		l := next(t, lines)
		if l == "END" {
			return l, id, data
		}
		field, value, _ := strings.Cut(l, ": ")
		switch field {
		case "event":
			kind = value
		case "id":
			id = value
		case "data":
			return kind, id, value
		}
	}
}

// sequence reads n events and returns their sequence numbers and the last id.
func sequence(t *testing.T, lines <-chan string, n int) (seqs []uint64, last string) {
	t.Helper()
	for range n {
		kind, id, data := message(t, lines)
		var e fleet.Event
		if err := json.Unmarshal([]byte(data), &e); kind != "event" || err != nil {
			t.Fatalf("got %s %s: %v", kind, data, err)
		}
		seqs, last = append(seqs, e.Seq), id
	}
	return seqs, last
}

func TestTail_ResumesBeforeFirstEvent(t *testing.T) {
	f := open(t, 2)
	red := f.tenant("red", "")
	lines, cut := f.at(0, red).stream("/v1/tenants/red/events:tail")
	var start string
	for ok := false; !ok; {
		start, ok = strings.CutPrefix(next(t, lines), "id: ")
	}
	cut()
	f.putEvent(eventAt(1, time.Now()), 1)
	lines, _ = f.at(1, red).with("Last-Event-ID", start).stream("/v1/tenants/red/events:tail")
	f.putEvent(eventAt(2, time.Now()), 1)
	for seq := uint64(1); seq <= 2; {
		kind, _, data := message(t, lines)
		if kind == "gap" { // the other member's store started slightly later
			continue
		}
		var e fleet.Event
		if err := json.Unmarshal([]byte(data), &e); err != nil || e.Seq != seq {
			t.Fatalf("got %s %s, want event %d", kind, data, seq)
		}
		seq++
	}
}

func TestTail_ResumesOnOtherMember(t *testing.T) {
	f := open(t, 2)
	red := f.tenant("red", "")
	f.lead("") // streams need no leader
	base := time.Now()
	at := func(seq uint64) time.Time { return base.Add(time.Duration(seq) * time.Second) }
	lines, cut := f.at(0, red).stream("/v1/tenants/red/events:tail")
	next(t, lines)
	for seq := range uint64(3) {
		f.putEvent(eventAt(seq+1, at(seq+1)), 0, 1)
	}
	got, last := sequence(t, lines, 3)
	cut()
	for seq := uint64(4); seq <= 250; seq++ { // more than two pages
		f.putEvent(eventAt(seq, at(seq)), 1)
	}
	late := eventAt(900, at(2))
	late.Boot = "b2"
	late.ID = fleet.NewEventID(late.NodeID, late.Boot, late.Seq)
	f.putEvent(late, 1)

	t.Run("no loss or duplicates", func(t *testing.T) {
		lines, _ := f.at(1, red).with("Last-Event-ID", last).stream("/v1/tenants/red/events:tail")
		more, _ := sequence(t, lines, 247)
		f.putEvent(eventAt(251, at(251)), 1)
		live, _ := sequence(t, lines, 1)
		var want []uint64
		for seq := range uint64(251) {
			want = append(want, seq+1)
		}
		if diff := cmp.Diff(want, slices.Concat(got, more, live)); diff != "" {
			t.Error(diff)
		}
	})
	t.Run("overlap includes late events", func(t *testing.T) {
		lines, _ := f.at(1, red).with("Last-Event-ID", last).stream("/v1/tenants/red/events:tail?overlap=1500ms")
		again, _ := sequence(t, lines, 4)
		if diff := cmp.Diff([]uint64{2, 900, 3, 4}, again); diff != "" {
			t.Error(diff)
		}
	})
	t.Run("gap is reported", func(t *testing.T) {
		old := eventAt(1, base.Add(-100*24*time.Hour))
		lines, _ := f.at(1, red).with("Last-Event-ID", events.PositionOf(old).String()).stream("/v1/tenants/red/events:tail")
		kind, _, data := message(t, lines)
		var gap struct {
			After     time.Time `json:"after"`
			KeptSince time.Time `json:"kept_since"`
		}
		if err := json.Unmarshal([]byte(data), &gap); kind != "gap" || err != nil || !gap.After.Equal(old.Time) || !gap.KeptSince.After(old.Time) {
			t.Errorf("got %s %s, want a gap", kind, data)
		}
		if all, _ := sequence(t, lines, 3); !slices.Equal(all, []uint64{1, 2, 900}) {
			t.Errorf("after the gap: %v", all)
		}
	})
}

func TestTail_InvalidResume(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	for name, test := range map[string]struct{ id, query, field string }{
		"malformed ID":      {"17", "", "Last-Event-ID"},
		"foreign ID":        {"1760000000000000000-x", "", "Last-Event-ID"},
		"negative time":     {"-5-n1:b1:1", "", "Last-Event-ID"},
		"malformed overlap": {"1760000000000000000-n1:b1:1", "?overlap=ten", "overlap"},
		"overlap too long":  {"1760000000000000000-n1:b1:1", "?overlap=2h", "overlap"},
		"negative overlap":  {"1760000000000000000-n1:b1:1", "?overlap=-1s", "overlap"},
	} {
		if got := f.at(0, red).with("Last-Event-ID", test.id).call("GET", "/v1/tenants/red/events:tail"+test.query, nil).want(422); got.Field != test.field {
			t.Errorf("%s: field %q: %s", name, got.Field, got.body)
		}
	}
}

// Runs client.Follow end to end while members fail.
func TestTail_FollowSurvivesFailover(t *testing.T) {
	f := open(t, 3)
	red := f.tenant("red", "")
	c, err := client.New(client.Options{Addrs: []string{f.members[0].addr, f.members[1].addr, f.members[2].addr}, Token: red, TLS: f.tls(nil)})
	must(t, err)
	defer c.Close()

	const last = 120
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var mu sync.Mutex
	var got []uint64
	var errs []error
	ended := make(chan error, 1)
	go func() {
		ended <- c.Follow(ctx, "/v1/tenants/red/events:tail", nil, func(err error) {
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
		}, func(data []byte) error {
			var e fleet.Event
			if err := json.Unmarshal(data, &e); err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			if got = append(got, e.Seq); e.Seq == last {
				cancel()
			}
			return nil
		})
	}()
	seen := func(what string, ok func() bool) {
		await(t, what, func() bool {
			mu.Lock()
			defer mu.Unlock()
			return ok()
		})
	}
	// A stream starts with the events stored after it opens.
	first := eventAt(1, time.Now())
	await(t, "the stream is open", func() bool { return f.members[0].api.OpenStreams() > 0 })
	f.putEvent(first, 0, 1, 2)
	seen("the first event", func() bool { return len(got) == 1 })
	for seq := uint64(2); seq <= last; seq++ {
		if seq == 40 || seq == 80 { // stop the member that the client reads from
			must(t, f.members[seq/40-1].server.Close())
		}
		f.putEvent(eventAt(seq, time.Now()), 2, 1, 0)
	}
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
	slices.Sort(got)
	var want []uint64
	for seq := range uint64(last) {
		want = append(want, seq+1)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("lost or duplicate events: %s", diff)
	}
	if len(errs) == 0 {
		t.Error("no disconnect was reported")
	}
	if text := fmt.Sprint(errs); strings.Contains(text, "may be missing") {
		t.Errorf("unexpected gap: %s", text)
	}
}
