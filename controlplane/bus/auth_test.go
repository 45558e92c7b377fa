package bus_test

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func TestAuth_AllowsNodeSubjects(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	n := w.connect(b, "n1")
	for _, subject := range []string{"st.n1", "poll.n1", "ev.n1", "blob.00"} {
		sub := subscribe(t, b.Conn(), subject)
		if err := n.Publish(subject, []byte("x")); err != nil {
			t.Fatal(err)
		}
		next(t, sub)
	}
	for _, subject := range []string{"mf.node.n1", "mf.group.default", "ack.n1", "_INBOX_n1.abc"} {
		sub := subscribe(t, n.Conn, subject)
		if err := b.Publish(subject, []byte("x")); err != nil {
			t.Fatal(err)
		}
		next(t, sub)
	}
	n.wantAllowed()
}

func TestAuth_DeniesOtherSubjects(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	all := subscribe(t, b.Conn(), ">")
	n := w.connect(b, "n1")
	for _, subject := range []string{
		"st.n2", "poll.n2", "ev.n2", "mf.node.n1", "mf.node.n2", "mf.group.default", "ack.n1", "ack.n2",
		"_INBOX_n1.abc", "_INBOX_n2.abc", "_INBOX.abc", "blob", "blob.a.b", "st", "anything",
		"$JS.API.INFO", "$JS.API.STREAM.INFO.EVENTS", "$JS.API.STREAM.DELETE.EVENTS", "$JS.API.CONSUMER.CREATE.EVENTS",
		"$JS.ACK.x", "$JS.FC.x", "$SYS.REQ.SERVER.PING", "$SYS.REQ.USER.INFO", "$KV.x.y",
	} {
		if err := n.Publish(subject, []byte("x")); err != nil {
			t.Fatal(err)
		}
		n.wantDenied("publish", subject)
	}
	wantNoMessages(t, b.Conn(), all)
	for _, subject := range []string{
		">", "*", "*.*", "mf.>", "mf.node.*", "mf.node.n2", "mf.group.second", "mf.group.*", "ack.*", "ack.n2", "st.n1",
		"st.*", "poll.*", "poll.n1", "ev.n1", "ev.>", "blob.*", "blob.00",
		"_INBOX.>", "_INBOX_n2.>", "_INBOX_n1", "$JS.>", "$SYS.>",
	} {
		if _, err := n.SubscribeSync(subject); err != nil {
			t.Fatal(err)
		}
		n.wantDenied("subscription", subject)
	}
	if _, err := n.QueueSubscribeSync("poll.n2", "members"); err != nil { // would let the node impersonate a member
		t.Fatal(err)
	}
	n.wantDenied("subscription", "poll.n2")
}

func TestAuth_JetStreamPublishOnly(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	s, err := b.JetStream().CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"ev.*"}})
	if err != nil {
		t.Fatal(err)
	}
	n := w.connect(b, "n1")
	js, err := jetstream.New(n.Conn)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second message is deduplicated by its ID
		if _, err := js.Publish(t.Context(), "ev.n1", []byte("x"), jetstream.WithMsgID("n1:b:1")); err != nil {
			t.Fatal(err)
		}
	}
	info, err := s.Info(t.Context())
	if err != nil || info.State.Msgs != 1 {
		t.Errorf("%+v %v", info.State, err)
	}
	if err := n.PublishRequest("$JS.API.STREAM.DELETE.EVENTS", "_INBOX_n1.x", nil); err != nil {
		t.Fatal(err)
	}
	n.wantDenied("publish", "$JS.API.STREAM.DELETE.EVENTS")
	if _, err := b.JetStream().Stream(t.Context(), "EVENTS"); err != nil {
		t.Error(err)
	}
}

func TestAuth_RejectsInvalidIdentities(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	foreignCA := ca(t, "node CA")
	w.revoke("n2")
	for name, src := range map[string]*mtls.Source{
		"no certificate":                      nil,
		"certificate from another CA":         w.source(foreignCA, cluster, "", "n1"),
		"node of another cluster":             w.source(w.node, "c2", "", "n1"),
		"unenrolled node":                     w.source(w.node, cluster, "", "n9"),
		"revoked node":                        w.source(w.node, cluster, "", "n2"),
		"member on the client port":           w.source(w.member, cluster, "m2", ""),
		"member of another cluster":           w.source(w.member, "c2", "m2", ""),
		"member certificate from another CA":  w.source(foreignCA, cluster, "m2", ""),
		"member certificate from the node CA": w.source(w.node, cluster, "m2", ""),
	} {
		nc, err := w.dial(b, src, nats.UserInfo("member", "guess"))
		if err == nil {
			nc.Close()
			t.Errorf("%s: connected", name)
		}
	}
	nc, err := w.dial(b, w.source(w.node, cluster, "", "n1"))
	if err != nil {
		t.Fatal("valid node:", err)
	}
	nc.Close()
}

func TestRecheck(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	revoked, stays, moved := w.connect(b, "n1"), w.connect(b, "n2"), w.connect(b, "n3")
	if err := b.Recheck(); err != nil {
		t.Fatal(err)
	}
	for _, e := range []*nodeConn{revoked, stays, moved} {
		e.wantAllowed()
	}
	w.revoke("n1")
	w.mu.Lock()
	w.nodes["n3"] = "second"
	w.mu.Unlock()
	if err := b.Recheck(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the revoked node is disconnected", func() error {
		if revoked.IsConnected() || revoked.LastError() == nil {
			return errors.New("still connected")
		}
		return nil
	})
	eventually(t, "the moved node reconnects", func() error {
		if moved.Stats().Reconnects == 0 {
			return errors.New("not reconnected yet")
		}
		return moved.Flush()
	})
	manifests := subscribe(t, moved.Conn, "mf.group.second")
	if err := b.Publish("mf.group.second", []byte("x")); err != nil {
		t.Fatal(err)
	}
	next(t, manifests)
	if stays.Stats().Reconnects != 0 || b.Conn().Stats().Reconnects != 0 {
		t.Error("unaffected connections were closed")
	}
	if nc, err := w.dial(b, w.source(w.node, cluster, "", "n1")); err == nil {
		nc.Close()
		t.Error("a revoked node connected")
	}
	b.Close()
	if err := b.Recheck(); err != nil {
		t.Error("Recheck() on a closed bus:", err)
	}
}

func TestAuth_NodeRejectsForeignServer(t *testing.T) {
	w, other := newFixture(t), newFixture(t)
	b, _ := other.open("m1")
	if nc, err := w.dial(b, w.source(w.node, cluster, "", "n1")); err == nil {
		nc.Close()
		t.Error("connected to a foreign server")
	}
}

func TestAuth_InProcessRequiresSecret(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	for name, connect := range map[string]string{
		"wrong password": `{"user":"member","pass":"guess"}`,
		"empty password": `{"user":"member","pass":""}`,
		"another user":   `{"user":"admin"}`,
		"token":          `{"auth_token":"member"}`,
		"nothing":        `{}`,
	} {
		c, err := b.InProcessConn()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
			t.Fatal(err)
		}
		r := bufio.NewReader(c)
		if _, err := r.ReadString('\n'); err != nil { // INFO
			t.Fatal(err)
		}
		written := make(chan error, 1)
		go func() { // the pipe is unbuffered, and the server may respond before it has read everything
			_, err := io.WriteString(c, "CONNECT "+connect+"\r\nPING\r\n")
			written <- err
		}()
		if response, err := r.ReadString('\n'); !strings.HasPrefix(response, "-ERR 'Authorization Violation'") {
			t.Errorf("%s: server response = %q, %v, want an authorization violation", name, response, err)
		}
		_ = c.Close()
		<-written
	}
}

func TestAuth_RequiresTLS(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	c, err := net.Dial("tcp", b.ClientAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	if err := c.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(c, "CONNECT {\"user\":\"member\",\"pass\":\"x\",\"verbose\":true}\r\nPING\r\n"); err != nil {
		t.Fatal(err)
	}
	response, _ := io.ReadAll(bufio.NewReader(c))
	if strings.Contains(string(response), "PONG") || strings.Contains(string(response), "+OK") {
		t.Errorf("server accepted a plaintext connection: %q", response)
	}
}

func TestAuth_RejectsTLS12(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	tc := mtls.ClientTLS(w.source(w.node, cluster, "", "n1"), w.members, mtls.MemberServerName(cluster), nil)
	tc.MinVersion, tc.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	if nc, err := nats.Connect("tls://"+b.ClientAddr(), nats.Secure(tc)); err == nil {
		nc.Close()
		t.Error("connected")
	}
}

func TestOpen_PortInUse(t *testing.T) {
	w := newFixture(t)
	_, o := w.open("m1")
	for _, tc := range []struct{ listen, routes string }{{o.Listen, freeAddr(t)}, {freeAddr(t), o.Listen}} {
		other := w.options("m2")
		other.Listen, other.RouteListen = tc.listen, tc.routes
		b, err := bus.Open(other)
		var e *fleet.Error
		if b != nil || !errors.As(err, &e) || !errors.Is(err, fleet.ErrConflict) || e.Field != "nats_listen" ||
			!strings.Contains(e.Message, fmt.Sprintf("address %s is in use", o.Listen)) {
			t.Errorf("Open() = %v, want ErrConflict for nats_listen", err)
		}
	}
	for _, addr := range []string{"127.0.0.1", "127.0.0.1:http", ""} {
		other := w.options("m2")
		other.Listen = addr
		if b, err := bus.Open(other); err == nil {
			b.Close()
			t.Errorf("listening on %q", addr)
		}
	}
}
