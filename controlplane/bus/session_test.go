package bus_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/fleet"
)

// library is an in-memory bus.Library.
type library struct {
	err error

	mu        sync.Mutex
	blobs     map[fleet.Digest][]byte
	requested []fleet.NodeID
}

func (l *library) drop(d fleet.Digest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.blobs, d)
}

func (l *library) ManifestSet(n fleet.NodeID) (fleet.ManifestSet, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requested = append(l.requested, n)
	return fleet.ManifestSet{Members: []fleet.Endpoints{{Member: "m1", API: string("for-" + n)}}}, l.err
}

func (l *library) Blob(d fleet.Digest) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b, ok := l.blobs[d]; ok {
		return b, nil
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "digest", "not found")
}

func (l *library) add(b []byte) fleet.Digest {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.blobs == nil {
		l.blobs = map[fleet.Digest][]byte{}
	}
	d := fleet.DigestOf(b)
	l.blobs[d] = b
	return d
}

// serve runs Serve until the test ends and returns the received reports.
func serve(t *testing.T, b *bus.Bus, l *library) <-chan fleet.Report {
	t.Helper()
	reports := make(chan fleet.Report, 64)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- b.Serve(ctx, l, func(r fleet.Report) { reports <- r }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	eventually(t, "serve", func() error {
		m, err := b.Conn().Request("blob.00", []byte("{}"), 100*time.Millisecond)
		if err == nil && m.Header.Get(fleet.BlobErrorHeader) == "" {
			return errors.New("expected an error response")
		}
		return err
	})
	return reports
}

func TestServe_ValidatesReports(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	reports := serve(t, b, &library{})
	n := w.connect(b, "n1")
	good := fleet.Report{Node: "n1", Boot: "last", Sent: time.Now().UTC(), Manifests: []fleet.ManifestReport{}}
	for name, data := range map[string][]byte{
		"another node":  encode(t, fleet.Report{Node: "n2"}),
		"no node":       encode(t, fleet.Report{}),
		"unknown field": []byte(`{"node":"n1","root":true}`),
		"not JSON":      []byte("hello"),
		"nothing":       nil,
		"too large":     encode(t, fleet.Report{Node: "n1", Boot: strings.Repeat("x", 300<<10)}),
	} {
		if err := n.Publish("st.n1", data); err != nil {
			t.Fatal(name, err)
		}
	}
	if err := n.Publish("st.n1", encode(t, good)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(good, <-reports); diff != "" {
		t.Errorf("an invalid report was delivered: %s", diff)
	}
	n.wantAllowed()
}

func TestUsage_ValidatesReports(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	n := w.connect(b, "n1")
	received := make(chan fleet.HostUsage, 8)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- b.Usage(ctx, func(u fleet.HostUsage) { received <- u }) }()
	good := fleet.HostUsage{
		Node: "n1", Tenant: "acme", Host: "shop.example.com",
		Endpoints: []fleet.EndpointUsage{{Method: "GET", Path: "/", Requests: 3}},
	}
	eventually(t, "usage is received", func() error {
		if err := n.Publish("use.n1", encode(t, good)); err != nil {
			return err
		}
		select {
		case <-received:
			return nil
		case <-time.After(50 * time.Millisecond):
			return errors.New("not received")
		}
	})
	for len(received) > 0 {
		<-received
	}
	bad := good
	bad.Node = "n2"
	long := good
	long.Endpoints = slices.Repeat(good.Endpoints, fleet.MaxHostEndpoints+1)
	good.Endpoints = []fleet.EndpointUsage{{Method: "GET", Path: "/last", Requests: 1}}
	for _, u := range []fleet.HostUsage{bad, long, good} {
		if err := n.Publish("use.n1", encode(t, u)); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff(good, <-received); diff != "" {
		t.Errorf("invalid usage was delivered: %s", diff)
	}
	n.wantAllowed()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestServe_Poll(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	lib := &library{}
	reports := serve(t, b, lib)
	n := w.connect(b, "n1")
	m, err := n.Request("poll.n1", encode(t, fleet.Report{Node: "n1", Boot: "b7"}), 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	var set fleet.ManifestSet
	if err := fleet.DecodeStrict(m.Data, &set); err != nil || set.Members[0].API != "for-n1" ||
		m.Header.Get(fleet.BlobErrorHeader) != "" {
		t.Errorf("%s %v %v", m.Data, m.Header, err)
	}
	if r := <-reports; r.Node != "n1" || r.Boot != "b7" {
		t.Errorf("%+v", r)
	}
	if m, err := n.Request("poll.n1", encode(t, fleet.Report{Node: "n2"}), 500*time.Millisecond); err == nil {
		t.Errorf("a poll for another node got a response: %s", m.Data)
	}
	if len(lib.requested) != 1 {
		t.Errorf("ManifestSet() was called for %v, want only n1", lib.requested)
	}
}

func TestServe_PollError(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	serve(t, b, &library{err: fleet.NewError(fleet.ErrSealed, "kek_file", "no KEK here: secret detail")})
	n := w.connect(b, "n1")
	m, err := n.Request("poll.n1", encode(t, fleet.Report{Node: "n1"}), 10*time.Second)
	if err != nil || m.Header.Get(fleet.BlobErrorHeader) != "sealed" || len(m.Data) != 0 {
		t.Errorf("%+v %v", m, err)
	}
}

func TestServe_BlobChunks(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	lib := &library{}
	serve(t, b, lib)
	n := w.connect(b, "n1")
	for _, size := range []int{0, 1, fleet.BlobChunkBytes, fleet.BlobChunkBytes + 1, 3*fleet.BlobChunkBytes + 77} {
		want := make([]byte, size)
		if _, err := rand.Read(want); err != nil {
			t.Fatal(err)
		}
		d := lib.add(want)
		var got []byte
		for first := true; first || len(got) < size; first = false {
			m, err := n.Request(fleet.BlobSubject(d), encode(t, fleet.BlobRequest{Offset: int64(len(got))}), 10*time.Second)
			if err != nil || m.Header.Get(fleet.BlobErrorHeader) != "" {
				t.Fatal(err, m)
			}
			if m.Header.Get(fleet.BlobSizeHeader) != strconv.Itoa(size) || len(m.Data) > fleet.BlobChunkBytes ||
				(len(m.Data) == 0 && size > 0) {
				t.Fatalf("a chunk of %d bytes, size %s", len(m.Data), m.Header.Get(fleet.BlobSizeHeader))
			}
			got = append(got, m.Data...)
		}
		if !bytes.Equal(want, got) {
			t.Errorf("blob of %d bytes was corrupted", size)
		}
	}
}

func TestServe_RejectsInvalidBlobRequests(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	lib := &library{}
	serve(t, b, lib)
	n := w.connect(b, "n1")
	have := fleet.BlobSubject(lib.add([]byte("four")))
	for name, tc := range map[string]struct{ subject, body, want string }{
		"missing blob":        {fleet.BlobSubject(fleet.DigestOf([]byte("x"))), `{}`, "not_found"},
		"invalid digest":      {"blob.etc-passwd", `{}`, "invalid"},
		"uppercase digest":    {"blob." + strings.ToUpper(strings.TrimPrefix(have, "blob.")), `{}`, "invalid"},
		"negative offset":     {have, `{"offset":-1}`, "invalid"},
		"offset past the end": {have, `{"offset":5}`, "invalid"},
		"huge offset":         {have, `{"offset":9223372036854775807}`, "invalid"},
		"unknown field":       {have, `{"length":1}`, "invalid"},
		"not JSON":            {have, `offset 0`, "invalid"},
	} {
		m, err := n.Request(tc.subject, []byte(tc.body), 10*time.Second)
		if err != nil || m.Header.Get(fleet.BlobErrorHeader) != tc.want || len(m.Data) != 0 {
			t.Errorf("%s: %+v, %v", name, m, err)
		}
	}
	if m, err := n.Request(have, []byte(`{"offset":4}`), 10*time.Second); err != nil || len(m.Data) != 0 ||
		m.Header.Get(fleet.BlobSizeHeader) != "4" {
		t.Errorf("request at the end of the blob: %+v %v", m, err)
	}
}

// The server authorizes a node's publish subject but not its reply subject, and members may publish anywhere.
func TestServe_RejectsUnsafeReplySubjects(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	lib := &library{}
	serve(t, b, lib)
	if _, err := b.JetStream().CreateStream(t.Context(),
		jetstream.StreamConfig{Name: "OTHER", Subjects: []string{"other"}}); err != nil {
		t.Fatal(err)
	}
	n := w.connect(b, "n1")
	victim := w.connect(b, "n2")
	empty := fleet.BlobSubject(lib.add(nil)) // an empty response is a valid JetStream API request
	var received []*nats.Subscription
	for _, s := range []string{"mf.node.n2", "ack.n2", "_INBOX_n2.>"} {
		received = append(received, subscribe(t, victim.Conn, s))
	}
	for _, reply := range []string{"$JS.API.STREAM.DELETE.OTHER", "mf.node.n2", "ack.n2", "other"} {
		if err := n.PublishRequest(empty, reply, []byte(`{}`)); err != nil {
			t.Fatal(err)
		}
	}
	for _, reply := range []string{"mf.node.n2", "ack.n2", "_INBOX_n2.x", "_INBOX_n11.x", "st.n2"} {
		if err := n.PublishRequest("poll.n1", reply, encode(t, fleet.Report{Node: "n1"})); err != nil {
			t.Fatal(err)
		}
	}
	// Requests are served in order, so these responses imply that the earlier requests were processed.
	if _, err := n.Request("poll.n1", encode(t, fleet.Report{Node: "n1"}), 10*time.Second); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Request(empty, []byte(`{}`), 10*time.Second); err != nil {
		t.Fatal(err)
	}
	for _, s := range received {
		wantNoMessages(t, victim.Conn, s)
	}
	s, err := b.JetStream().Stream(t.Context(), "OTHER")
	if err != nil {
		t.Fatal("a node deleted a stream:", err)
	}
	if info, err := s.Info(t.Context()); err != nil || info.State.Msgs != 0 {
		t.Errorf("%+v %v", info, err)
	}
	if len(lib.requested) != 1 {
		t.Errorf("ManifestSet() was called %d times, want 1", len(lib.requested))
	}
}

func TestServe_StopsWithContext(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- b.Serve(ctx, &library{}, func(fleet.Report) {}) }()
	eventually(t, "serve", func() error { _, err := b.Conn().Request("blob.00", nil, 100*time.Millisecond); return err })
	cancel()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if _, err := b.Conn().Request("blob.00", nil, 5*time.Second); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("request after Serve returned = %v, want ErrNoResponders", err)
	}
	b.Close()
	if err := b.Serve(t.Context(), &library{}, nil); err == nil {
		t.Error("Serve() succeeded on a closed bus")
	}
	if err := b.Publish("x", nil); err == nil {
		t.Error("Publish() succeeded on a closed bus")
	}
	if err := b.Connected(t.Context()); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("Connected() on a closed bus = %v, want ErrUnavailable", err)
	}
}

func TestServe_FetchesBlobFromPeers(t *testing.T) {
	w := newFixture(t)
	b1, o1 := w.open("m1")
	b2, o2 := w.open("m2")
	form(t, []*bus.Bus{b1, b2}, []bus.Options{o1, o2})
	has := &library{}
	serve(t, b1, &library{})
	serve(t, b2, has)
	n := w.connect(b1, "n1") // its requests reach either member
	want := make([]byte, fleet.BlobChunkBytes+7)
	if _, err := rand.Read(want); err != nil {
		t.Fatal(err)
	}
	d := has.add(want)
	for _, offset := range []int{0, fleet.BlobChunkBytes} {
		var got *nats.Msg
		eventually(t, "a chunk is served", func() error {
			m, err := n.Request(fleet.BlobSubject(d), encode(t, fleet.BlobRequest{Offset: int64(offset)}), 10*time.Second)
			if err == nil && m.Header.Get(fleet.BlobErrorHeader) != "" {
				err = errors.New(m.Header.Get(fleet.BlobErrorHeader)) // the route is not established yet
			}
			got = m
			return err
		})
		if size := got.Header.Get(fleet.BlobSizeHeader); size != strconv.Itoa(len(want)) ||
			!bytes.Equal(got.Data, want[offset:min(len(want), offset+fleet.BlobChunkBytes)]) {
			t.Errorf("at %d: %d bytes of %s", offset, len(got.Data), size)
		}
	}
	small := has.add([]byte("small"))
	inbox := n.NewRespInbox()
	responses := subscribe(t, n.Conn, inbox)
	const nodes = 50 // concurrent requests
	for range nodes {
		if err := n.PublishRequest(fleet.BlobSubject(small), inbox, []byte(`{}`)); err != nil {
			t.Fatal(err)
		}
	}
	for range nodes {
		if m := next(t, responses); string(m.Data) != "small" {
			t.Fatalf("%q %v", m.Data, m.Header)
		}
	}
	has.drop(small) // half of the requests reached m1, which cached the blob from m2
	for range nodes {
		m, err := n.Request(fleet.BlobSubject(small), []byte(`{"offset":2}`), 10*time.Second)
		if err != nil || string(m.Data) != "all" {
			t.Fatalf("cached blob: %+v, %v", m, err)
		}
	}
	if m, err := n.Request(fleet.BlobSubject(fleet.DigestOf([]byte("x"))), []byte(`{}`), 10*time.Second); err != nil ||
		m.Header.Get(fleet.BlobErrorHeader) != "not_found" {
		t.Errorf("blob missing on all members: %+v, %v", m, err)
	}
	if err := n.Publish("held."+d.Hex(), []byte(`{}`)); err != nil {
		t.Fatal(err)
	}
	n.wantDenied("publish", "held."+d.Hex())
}
