package api_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/events/storetest"
	"github.com/edgefleet/edgefleet/fleet"
)

// stream returns the lines of an event stream. The channel is closed when the stream ends.
func (a testClient) stream(path string) (lines <-chan string, hangUp func()) {
	a.f.t.Helper()
	t := a.f.t
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+a.addr+path, nil)
	must(t, err)
	maps.Copy(req.Header, a.header)
	req.Header.Set("Authorization", "Bearer "+a.token)
	open := *a.http
	open.Timeout = 0
	res, err := open.Do(req) //nolint:bodyclose // closed by the goroutine that reads it
	must(t, err)
	if res.StatusCode != http.StatusOK || res.Header.Get("Content-Type") != "text/event-stream" {
		b, _ := io.ReadAll(res.Body)
		t.Fatalf("got %s %s", res.Status, b)
	}
	ch := make(chan string, 1024)
	go func() {
		defer close(ch)
		defer func() { _ = res.Body.Close() }()
		for s := bufio.NewScanner(res.Body); s.Scan(); {
			if s.Text() != "" {
				ch <- s.Text()
			}
		}
	}()
	return ch, cancel
}

func next(t *testing.T, lines <-chan string) string {
	t.Helper()
	select {
	case l, ok := <-lines:
		if !ok {
			return "END"
		}
		return l
	case <-time.After(testTimeout):
		t.Fatal("timed out waiting for a line")
		return ""
	}
}

// awaitEnd drains a stream until it ends.
func awaitEnd(t *testing.T, lines <-chan string) {
	t.Helper()
	for l := ""; l != "END"; {
		l = next(t, lines)
	}
}

func TestTail_StreamsEvents(t *testing.T) {
	for _, proto := range []string{"HTTP/1.1", "HTTP/2"} {
		t.Run(proto, func(t *testing.T) {
			f := open(t, 2)
			red := f.tenant("red", "")
			f.tenant("blue", "")
			f.lead("") // a tail works without a leader
			a := f.at(1, red)
			if proto == "HTTP/1.1" {
				a = a.http1()
			}
			lines, _ := a.stream("/v1/tenants/red/events:tail")
			if l := next(t, lines); !strings.HasPrefix(l, ":") {
				t.Errorf("the stream begins with %q", l)
			}
			if l := next(t, lines); !strings.HasPrefix(l, "id: ") {
				t.Errorf("got %q, want a resume ID", l)
			}
			want := storetest.Event("n1", "b1", 2, "red", 0)
			must(t, f.members[1].events.Put(t.Context(), []fleet.Event{storetest.Event("n1", "b1", 1, "blue", 0), want}))
			if l, want := next(t, lines), "id: "+events.PositionOf(want).String(); l != want {
				t.Errorf("got %q, want %q", l, want)
			}
			if l := next(t, lines); l != "event: event" {
				t.Errorf("got %q", l)
			}
			data, ok := strings.CutPrefix(next(t, lines), "data: ")
			var got fleet.Event
			if err := json.Unmarshal([]byte(data), &got); !ok || err != nil || cmp.Diff(want, got) != "" {
				t.Errorf("got %s, %v", data, err)
			}
		})
	}
}

func TestTail_OutlivesWriteTimeout(t *testing.T) {
	f := open(t, 1, func(s *http.Server) { s.WriteTimeout = 200 * time.Millisecond })
	red := f.tenant("red", "")
	f.members[0].api.SetStreamIntervals(50*time.Millisecond, time.Hour)
	for name, a := range map[string]testClient{"HTTP/1.1": f.at(0, red).http1(), "HTTP/2": f.at(0, red)} {
		lines, hangUp := a.stream("/v1/tenants/red/events:tail")
		for i := range 12 { // three times as long as WriteTimeout
			if l := next(t, lines); !strings.HasPrefix(l, ":") && i != 1 {
				t.Errorf("%s: line %d is %q, want a heartbeat", name, i, l)
				break
			}
		}
		hangUp()
	}
}

func TestTail_Ends(t *testing.T) {
	start := func(t *testing.T) (*fixture, string, <-chan string) {
		t.Helper()
		f := open(t, 1)
		f.members[0].api.SetStreamIntervals(time.Hour, 20*time.Millisecond)
		red := f.tenant("red", "")
		lines, _ := f.at(0, red).stream("/v1/tenants/red/events:tail")
		next(t, lines)
		return f, red, lines
	}
	t.Run("token revoked", func(t *testing.T) {
		f, red, lines := start(t)
		f.op().call("DELETE", "/v1/tenants/red/tokens/"+strings.Split(red, ".")[1], nil).want(200)
		awaitEnd(t, lines)
	})
	t.Run("tenant deleted", func(t *testing.T) {
		f, _, lines := start(t)
		f.op().call("DELETE", "/v1/tenants/red", nil).want(200)
		awaitEnd(t, lines)
	})
	t.Run("server shutdown", func(t *testing.T) {
		f, _, lines := start(t)
		stopAt := time.Now()
		must(t, f.members[0].server.Shutdown(t.Context()))
		if d := time.Since(stopAt); d > testTimeout/2 {
			t.Errorf("the server waited %s for the stream", d)
		}
		awaitEnd(t, lines)
	})
	t.Run("store closed", func(t *testing.T) {
		f, _, lines := start(t)
		must(t, f.members[0].events.Close())
		awaitEnd(t, lines)
	})
}

func TestTail_Authorization(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	f.tenant("blue", "")
	for name, test := range map[string]struct {
		a      testClient
		tenant string
		status int
	}{
		"without a token":            {f.at(0, ""), "red", 401},
		"by an unknown token":        {f.at(0, "eft1.x.y"), "red", 401},
		"of another tenant":          {f.at(0, red), "blue", 404},
		"unknown tenant":             {f.at(0, red), "green", 404},
		"node certificate":           {f.at(0, "", f.nodeCert("n1")), "red", 403},
		"unknown tenant as operator": {f.op(), "green", 404},
	} {
		if got := test.a.call("GET", "/v1/tenants/"+test.tenant+"/events:tail", nil); got.status != test.status {
			t.Errorf("%s: got %d %s, want %d", name, got.status, got.body, test.status)
		}
	}
}

func TestTail_PerTenantLimit(t *testing.T) {
	f := open(t, 1)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	var hangUps []func()
	for range api.MaxStreams {
		lines, hangUp := f.at(0, red).stream("/v1/tenants/red/events:tail")
		next(t, lines)
		hangUps = append(hangUps, hangUp)
	}
	if a := f.at(0, red).call("GET", "/v1/tenants/red/events:tail", nil).want(429); a.Kind != "rate_limited" {
		t.Errorf("got %s", a.body)
	}
	lines, _ := f.at(0, blue).stream("/v1/tenants/blue/events:tail")
	next(t, lines)
	hangUps[0]()
	eventually(t, "a free slot", func() bool {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, http.MethodGet,
			"https://"+f.members[0].addr+"/v1/tenants/red/events:tail", nil)
		must(t, err)
		req.Header.Set("Authorization", "Bearer "+red)
		res, err := f.at(0, red).http.Do(req)
		must(t, err)
		_ = res.Body.Close()
		return res.StatusCode == http.StatusOK
	})
}

func TestEventList(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	f.tenant("blue", "")
	var evs []fleet.Event
	for i := range uint64(5) {
		evs = append(evs, storetest.Event("n1", "b1", i+1, "red", time.Duration(i)*time.Minute))
	}
	evs = append(evs, storetest.Event("n1", "b1", 6, "blue", 0))
	must(t, f.members[0].events.Put(t.Context(), evs))
	a := f.at(0, red)
	var seen []fleet.EventID
	for path, pages := "/v1/tenants/red/events?limit=2", 0; ; pages++ {
		var p apiv1.Page[fleet.Event]
		a.call("GET", path, nil).want(200).into(&p)
		for _, e := range p.Items {
			seen = append(seen, e.ID)
		}
		if p.Next == "" {
			break
		}
		if path = "/v1/tenants/red/events?limit=2&cursor=" + p.Next; pages > 5 {
			t.Fatal("pagination does not end")
		}
	}
	if diff := cmp.Diff([]fleet.EventID{"n1:b1:1", "n1:b1:2", "n1:b1:3", "n1:b1:4", "n1:b1:5"}, seen); diff != "" {
		t.Error(diff)
	}
	for query, want := range map[string]int{
		"": 5, "host=" + string(evs[0].Host): 5, "host=other.example.com": 0, "type=" + string(evs[0].Type): 5, "type=xyz": 0,
		"since=" + evs[2].Time.Format(time.RFC3339Nano): 3, "until=" + evs[2].Time.Format(time.RFC3339Nano): 2,
	} {
		var p apiv1.Page[fleet.Event]
		if a.call("GET", "/v1/tenants/red/events?"+query, nil).want(200).into(&p); len(p.Items) != want || p.Items == nil {
			t.Errorf("%s: %d events, want %d", query, len(p.Items), want)
		}
	}
	for _, query := range []string{
		"limit=0", "limit=101", "limit=x", "cursor=nonsense", "status=maybe", "since=yesterday",
		"since=2026-01-02T00:00:00Z&until=2026-01-01T00:00:00Z", "order=asc", "type=" + strings.Repeat("x", 33),
	} {
		if got := a.call("GET", "/v1/tenants/red/events?"+query, nil).want(422); got.Field == "" {
			t.Errorf("%s: no field: %s", query, got.body)
		}
	}
	a.call("GET", "/v1/tenants/red/events/n1:b1:1", nil).want(200)
	for _, id := range []string{"n1:b1:6", "n1:b1:7", "x", fmt.Sprintf("n1:b1:%d", uint64(1)<<63)} {
		if got := a.call("GET", "/v1/tenants/red/events/"+id, nil); got.status != 404 && got.status != 422 {
			t.Errorf("%s: %d %s", id, got.status, got.body)
		}
	}
}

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
		if err := json.Unmarshal([]byte(data), &gap); kind != "gap" || err != nil || !gap.After.Equal(old.Time) ||
			!gap.KeptSince.After(old.Time) {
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
		if got := f.at(0, red).with("Last-Event-ID", test.id).call("GET", "/v1/tenants/red/events:tail"+test.query,
			nil).want(422); got.Field != test.field {
			t.Errorf("%s: field %q: %s", name, got.Field, got.body)
		}
	}
}

// Runs Client.FollowEvents end to end while members fail.
func TestTail_FollowSurvivesFailover(t *testing.T) {
	f := open(t, 3)
	red := f.tenant("red", "")
	c, err := client.New(client.Options{
		Addrs: []string{f.members[0].addr, f.members[1].addr, f.members[2].addr}, Token: red, TLS: f.tls(nil),
	})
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
		ended <- c.FollowEvents(ctx, "red", func(err error) {
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
		}, func(e fleet.Event) error {
			mu.Lock()
			defer mu.Unlock()
			if got = append(got, e.Seq); e.Seq == last {
				cancel()
			}
			return nil
		})
	}()
	seen := func(what string, ok func() bool) {
		eventually(t, what, func() bool {
			mu.Lock()
			defer mu.Unlock()
			return ok()
		})
	}
	// A stream starts with the events stored after it opens.
	first := eventAt(1, time.Now())
	eventually(t, "the stream is open", func() bool { return f.members[0].api.OpenStreams() > 0 })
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
