package events_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/events/storetest"
	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/observability"
)

// scrape returns the value of a metric series.
func scrape(t testing.TB, tel *observability.Telemetry, series string) string {
	t.Helper()
	w := httptest.NewRecorder()
	tel.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "/metrics", nil))
	for line := range strings.Lines(w.Body.String()) {
		if v, ok := strings.CutPrefix(line, series+" "); ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

var eventually = testenv.Poller{Timeout: 40 * time.Second, Interval: 10 * time.Millisecond}.Eventually

// natsServer is an embedded JetStream server that can be stopped, wiped and restarted on the same port.
type natsServer struct {
	dir  string
	port int
	srv  *server.Server
}

func startNATS(t *testing.T) *natsServer {
	t.Helper()
	n := &natsServer{dir: t.TempDir(), port: server.RANDOM_PORT}
	n.start(t)
	t.Cleanup(func() { n.stop() })
	return n
}

func (n *natsServer) start(t *testing.T) {
	t.Helper()
	srv, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: n.port, JetStream: true, StoreDir: n.dir, NoSigs: true, NoLog: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	go srv.Start()
	if !srv.ReadyForConnections(10 * time.Second) {
		t.Fatal("nats-server is not ready")
	}
	n.srv = srv
	n.port = srv.Addr().(*net.TCPAddr).Port
}

func (n *natsServer) stop() {
	n.srv.Shutdown()
	n.srv.WaitForShutdown()
}

func (n *natsServer) connect(t *testing.T) (*nats.Conn, jetstream.JetStream) {
	t.Helper()
	nc, err := nats.Connect(n.srv.ClientURL(), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	return nc, js
}

// member is a store and its projection.
type member struct {
	id    fleet.MemberID
	store *events.Store
	tel   *observability.Telemetry
	stop  func()
}

func startMember(
	t *testing.T, n *natsServer, id fleet.MemberID, voters int, dir string, change ...func(*events.Options),
) *member {
	t.Helper()
	m := &member{id: id, tel: observability.Discard()}
	m.store = openStore(t, dir, slices.Insert(change, 0, func(o *events.Options) { o.Telemetry, o.Now = m.tel, nil })...)
	nc, js := n.connect(t)
	p, err := events.NewProjection(events.ProjectionOptions{
		Store: m.store, Member: id, Voters: func() int { return voters }, JetStream: js, Publish: nc.Publish,
		Telemetry: m.tel,
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	m.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(m.stop)
	return m
}

// watermark returns the watermark of a node's boot b1.
func (m *member) watermark(t *testing.T, node fleet.NodeID) uint64 {
	t.Helper()
	n, err := m.store.Watermark(t.Context(), node, "b1")
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// count counts the stored events.
func (m *member) count(t *testing.T) (n int) {
	t.Helper()
	q := events.Query{Limit: events.MaxLimit}
	for {
		p, err := m.store.Query(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		n += len(p.Events)
		if q.Cursor = p.Next; q.Cursor == "" {
			return n
		}
	}
}

// recent returns an event with the current time, because the projection uses the real clock.
func recent(node fleet.NodeID, boot string, seq uint64) fleet.Event {
	ev := storetest.Event(node, boot, seq, "acme", 0)
	ev.Time = time.Now().UTC()
	return ev
}

// send publishes as node n1, retrying until the stream exists.
func send(t *testing.T, js jetstream.JetStream, id string, v any) {
	t.Helper()
	data, ok := v.([]byte)
	if !ok {
		var err error
		if data, err = json.Marshal(v); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "JetStream accepts "+id, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := js.Publish(ctx, "ev.n1", data, jetstream.WithMsgID(id))
		return err == nil
	})
}

func message(ev fleet.Event) fleet.EventMessage { return fleet.EventMessage{Event: ev} }

func TestProjection_DeduplicatesAndAcknowledges(t *testing.T) {
	n := startNATS(t)
	nc, js := n.connect(t)
	acks := make(chan fleet.EventAck, 10_000)
	if _, err := nc.Subscribe("ack.n1", func(m *nats.Msg) {
		var a fleet.EventAck
		if err := fleet.DecodeStrict(m.Data, &a); err != nil {
			t.Error(err)
		}
		acks <- a
	}); err != nil {
		t.Fatal(err)
	}
	m := startMember(t, n, "m1", 3, t.TempDir())
	send(t, js, "n1:b1:1", message(recent("n1", "b1", 1)))
	for seq := uint64(2000); seq >= 2; seq-- { // reverse order is the worst case
		for copies := range 1 + seq%2 {
			data, err := json.Marshal(message(recent("n1", "b1", seq)))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := js.PublishAsync("ev.n1", data, jetstream.WithMsgID(fmt.Sprint(seq, copies))); err != nil {
				t.Fatal(err)
			}
		}
	}
	var last fleet.EventAck
	for last.Through < 2000 {
		next := <-acks
		if next.Through < last.Through || next.Member != "m1" || next.Voters != 3 || next.Boot != "b1" {
			t.Fatalf("%+v after %+v", next, last)
		}
		last = next
	}
	if got := m.count(t); got != 2000 {
		t.Errorf("%d events", got)
	}
	// Resending a stored event repeats the acknowledgment.
	for len(acks) > 0 {
		<-acks
	}
	send(t, js, "again", message(recent("n1", "b1", 7)))
	if a := <-acks; a.Through != 2000 {
		t.Errorf("%+v", a)
	}
	if diff := m.tel.Undeclared(); len(diff) != 0 {
		t.Error(diff)
	}
}

func TestProjection_RejectsBadMessages(t *testing.T) {
	n := startNATS(t)
	_, js := n.connect(t)
	m := startMember(t, n, "m1", 1, t.TempDir())
	future, old, invalid, ahead := recent("n1", "b1", 5), recent("n1", "b1", 6), recent("n1", "b1", 7),
		message(recent("n1", "b1", 8))
	future.Time = time.Now().Add(48 * time.Hour)
	old.Time = time.Now().Add(-2 * events.DefaultRetention)
	invalid.Status = "maybe"
	ahead.Watermark = 8
	send(t, js, "n1:b1:1", message(recent("n1", "b1", 1)))
	send(t, js, "n1:b1:2", []byte("poison"))
	send(t, js, "n1:b1:3", []byte(`{"event":{"surprise":1}}`))
	send(t, js, "n1:b1:4", make([]byte, fleet.MaxEventBytes+1))
	send(t, js, "n1:b1:5", message(future))
	send(t, js, "n1:b1:6", message(old))
	send(t, js, "n1:b1:7", message(invalid))
	send(t, js, "n1:b1:8", ahead)
	send(t, js, "n2:b1:9", message(recent("n2", "b1", 9))) // another node's event
	send(t, js, "n2:b1:10", []byte("poison"))              // another node's id
	send(t, js, "", []byte("poison without an id"))        // no ID
	send(t, js, "n1:b1:9", message(recent("n1", "b1", 9)))
	eventually(t, "the good event after the bad ones is stored", func() bool { return m.watermark(t, "n1") == 9 })
	if got := m.count(t); got != 2 {
		t.Errorf("%d events", got)
	}
	if got := m.watermark(t, "n2"); got != 0 {
		t.Errorf("node n1 moved the watermark of n2 to %d", got)
	}
	if _, err := m.store.Get(t.Context(), "", "n2:b1:9"); err == nil {
		t.Error("node n1 wrote an event of n2")
	}
	for reason, want := range map[string]string{"format": "4", "size": "1", "time": "2", "invalid": "2", "node": "1"} {
		if got := scrape(t, m.tel, `edgefleet_events_rejected_total{reason="`+reason+`"}`); got != want {
			t.Errorf("%s rejected for %s, want %s", got, reason, want)
		}
	}
	eventually(t, "nothing is left to deliver", func() bool {
		c, err := js.Consumer(t.Context(), events.Stream, "store-m1")
		if err != nil {
			return false
		}
		info := c.CachedInfo()
		return info.NumAckPending == 0 && info.NumPending == 0
	})
	if diff := m.tel.Undeclared(); len(diff) != 0 {
		t.Error(diff)
	}
}

func TestProjection_AdoptsNodeWatermark(t *testing.T) {
	n := startNATS(t)
	_, js := n.connect(t)
	m := startMember(t, n, "m1", 3, t.TempDir())
	send(t, js, "n1:b1:501", fleet.EventMessage{Watermark: 490, Event: recent("n1", "b1", 501)})
	eventually(t, "the watermark matches the node's", func() bool { return m.watermark(t, "n1") == 490 })
	if got := scrape(t, m.tel, "edgefleet_events_missed_total"); got != "490" {
		t.Errorf("%s missed", got)
	}
}

func TestProjection_RecreatesStream(t *testing.T) {
	n := startNATS(t)
	_, js := n.connect(t)
	m := startMember(t, n, "m1", 1, t.TempDir())
	for seq := uint64(1); seq <= 10; seq++ {
		send(t, js, fmt.Sprint(seq), message(recent("n1", "b1", seq)))
	}
	eventually(t, "the first events are stored", func() bool { return m.watermark(t, "n1") == 10 })
	if err := js.DeleteStream(t.Context(), events.Stream); err != nil {
		t.Fatal(err)
	}
	for seq := uint64(11); seq <= 20; seq++ {
		send(t, js, fmt.Sprint(seq), message(recent("n1", "b1", seq)))
	}
	eventually(t, "the remaining events are stored", func() bool { return m.watermark(t, "n1") == 20 })
	info, err := js.Stream(t.Context(), events.Stream)
	if err != nil {
		t.Fatal(err)
	}
	if c := info.CachedInfo().Config; c.Duplicates != 2*time.Second || c.MaxAge != time.Hour || c.MaxBytes != 1<<30 ||
		c.Storage != jetstream.FileStorage {
		t.Errorf("%+v", c)
	}
}

func TestNewProjection_ValidatesOptions(t *testing.T) {
	if _, err := events.NewProjection(events.ProjectionOptions{Member: "m1"}); err == nil {
		t.Error("got nil error without a store")
	}
}

// publisher is a node's connection.
type publisher struct {
	js   jetstream.JetStream
	node fleet.NodeID
}

func (p publisher) Publish(ctx context.Context, id fleet.EventID, payload []byte) error {
	_, err := p.js.Publish(ctx, p.node.EventSubject(), payload, jetstream.WithMsgID(string(id)))
	return err
}

// startNode runs a spool whose events go to n.
func startNode(t *testing.T, n *natsServer, dir, boot string) (*spool.Spool, func()) {
	t.Helper()
	s, err := spool.Open(spool.Options{
		Dir: dir, Node: "n1", Boot: boot, ResendAfter: 3 * time.Second, SampleAfter: math.MaxInt,
	})
	if err != nil {
		t.Fatal(err)
	}
	nc, js := n.connect(t)
	if _, err := nc.Subscribe("ack.n1", func(m *nats.Msg) {
		var a fleet.EventAck
		if err := fleet.DecodeStrict(m.Data, &a); err != nil {
			t.Error(err)
		}
		s.Ack(a)
	}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, publisher{js, "n1"}) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return s, stop
}

func ledger(s *spool.Spool) (sum spool.Ledger) {
	for _, l := range s.Ledger() {
		sum.Detected += l.Detected
		sum.Stored += l.Stored
		sum.Spooled += l.Spooled
	}
	return sum
}

// awaitBalanced waits until the ledger balances with all detected hits stored.
func awaitBalanced(t *testing.T, s *events.Store, detected uint64) {
	t.Helper()
	var all []fleet.EventLedger
	eventually(t, fmt.Sprintf("the ledger balances with %d hits", detected), func() bool {
		var err error
		all, err = s.Ledger(t.Context(), events.LedgerQuery{})
		return err == nil && len(all) == 1 && all[0].Balanced && all[0].Detected == detected &&
			all[0].Stored == detected && all[0].Spooled == 0
	})
}

func TestProjection_MajorityEndToEnd(t *testing.T) {
	n := startNATS(t)
	m1 := startMember(t, n, "m1", 3, t.TempDir())
	dir2 := t.TempDir()
	m2 := startMember(t, n, "m2", 3, dir2)
	dir := t.TempDir()
	s, stop := startNode(t, n, dir, "b1")
	appendTo := func(s *spool.Spool, count int) {
		for range count {
			s.Append(recent("", "", 0))
		}
	}
	appendTo(s, 1000)
	eventually(t, "two of three members store all events", func() bool { return ledger(s).Stored == 1000 })
	if m1.count(t) != 1000 || m2.count(t) != 1000 {
		t.Errorf("%d and %d events", m1.count(t), m2.count(t))
	}

	// One of three is not a majority.
	m2.stop()
	if err := m2.store.Close(); err != nil {
		t.Fatal(err)
	}
	appendTo(s, 500)
	eventually(t, "the first store has the events", func() bool { return m1.watermark(t, "n1") == 1500 })
	if got := ledger(s); got.Stored != 1000 || got.Spooled != 500 {
		t.Fatalf("acknowledged without a majority: %+v", got)
	}

	// JetStream loses its data, including the second member's consumer.
	n.stop()
	n.dir = t.TempDir()
	n.start(t)
	m2 = startMember(t, n, "m2", 3, dir2)
	eventually(t, "the spool resends the lost events", func() bool { return ledger(s).Stored == 1500 })
	if got := m2.count(t); got != 1500 {
		t.Errorf("the second member stores %d events", got)
	}

	// A new member joins with an empty store, and the second member leaves.
	m3 := startMember(t, n, "m3", 3, t.TempDir())
	m2.stop()
	appendTo(s, 100)
	eventually(t, "an old and a new member are a majority", func() bool { return ledger(s).Stored == 1600 })
	if got := m3.watermark(t, "n1"); got != 1600 {
		t.Errorf("the new member's watermark is %d", got)
	}

	// The worker exits with spooled events, and its successor delivers them.
	m3.stop()
	appendTo(s, 50)
	eventually(t, "the events are spooled", func() bool { return ledger(s).Detected == 1650 })
	stop()
	startMember(t, n, "m4", 3, t.TempDir())
	next, _ := startNode(t, n, dir, "b2")
	eventually(t, "the next worker delivers the rest", func() bool {
		l := ledger(next)
		return l.Stored == 50 && l.Spooled == 0
	})
	if got := m1.count(t); got != 1650 {
		t.Errorf("the first member stores %d events", got)
	}
	awaitBalanced(t, m1.store, 1650)
}
