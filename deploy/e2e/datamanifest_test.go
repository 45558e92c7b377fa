package e2e_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// interceptor is a TLS man-in-the-middle between nodes and a member. It uses their real certificates to record the
// nodes' traffic.
type interceptor struct {
	d     *proxiedCluster
	edges []*runningEdge

	mu sync.Mutex
	// sent holds the bytes that nodes sent on each connection, by protocol.
	sent map[string][]*bytes.Buffer
}

// intercept terminates TLS on a connection between a node and the member.
func (w *interceptor) intercept(protocol string, in, out net.Conn) (node, member net.Conn, err error) {
	own := map[string]string{"nats": "member", "https": "api"}[protocol]
	if protocol == "nats" { // the server sends its INFO line in plaintext first
		for b := make([]byte, 1); b[0] != '\n'; {
			if _, err := out.Read(b); err != nil {
				return nil, nil, err
			}
			if _, err := in.Write(b); err != nil {
				return nil, nil, err
			}
		}
	}
	certificate, err := tls.LoadX509KeyPair(w.d.path("identity/"+own+".crt"), w.d.path("identity/"+own+".key"))
	if err != nil {
		return nil, nil, err
	}
	server := tls.Server(in, &tls.Config{
		Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequestClientCert, MinVersion: tls.VersionTLS13,
		NextProtos: []string{"http/1.1"},
	})
	if err := server.Handshake(); err != nil {
		return nil, nil, err
	}
	clientTLS := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{"http/1.1"}}
	if peerCerts := server.ConnectionState().PeerCertificates; len(peerCerts) > 0 && len(peerCerts[0].URIs) == 1 {
		id, err := fleet.ParseSPIFFE(peerCerts[0].URIs[0].String()) // the member does the actual verification
		if err != nil {
			return nil, nil, err
		}
		for _, e := range w.edges {
			if e.id != string(id.Node) {
				continue
			}
			files, err := filepath.Glob(filepath.Join(e.dir, "data", "identity", "node.*"))
			if err != nil || len(files) != 2 {
				return nil, nil, fmt.Errorf("identity files of %s: %q, %w", e.id, files, err)
			}
			pair, err := tls.LoadX509KeyPair(files[0], files[1])
			if err != nil {
				return nil, nil, err
			}
			clientTLS.Certificates = []tls.Certificate{pair}
		}
	}
	copied := &bytes.Buffer{}
	w.mu.Lock()
	w.sent[protocol] = append(w.sent[protocol], copied)
	w.mu.Unlock()
	return &recordingConn{Conn: server, w: w, to: copied}, tls.Client(out, clientTLS), nil
}

// recordingConn records everything read from a connection.
type recordingConn struct {
	net.Conn
	w  *interceptor
	to *bytes.Buffer
}

func (n *recordingConn) Read(b []byte) (int, error) {
	size, err := n.Conn.Read(b)
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	_, _ = n.to.Write(b[:size]) // never fails
	return size, err
}

// message is a message sent by a node.
type message struct {
	transport string
	body      []byte
}

// messages returns the complete messages so far, and all raw bytes.
func (w *interceptor) messages(t *testing.T) (out []message, all []byte) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	for protocol, connections := range w.sent {
		for _, c := range connections {
			all = append(all, c.Bytes()...)
			r := bufio.NewReader(bytes.NewReader(c.Bytes()))
			for {
				m, err := map[string]func(*bufio.Reader) (message, error){"nats": readNATS, "https": readHTTP}[protocol](r)
				if err != nil {
					break // the rest is incomplete
				}
				if m.transport != "" {
					out = append(out, m)
				}
			}
		}
	}
	return out, all
}

// readNATS reads one operation of the NATS client protocol. The transport is empty for operations other than publish.
func readNATS(r *bufio.Reader) (message, error) {
	line, err := r.ReadString('\n')
	if err != nil {
		return message{}, err
	}
	words := strings.Fields(line)
	if len(words) < 3 || words[0] != "PUB" && words[0] != "HPUB" {
		return message{}, nil
	}
	size, err := strconv.Atoi(words[len(words)-1])
	if err != nil {
		return message{}, err
	}
	body := make([]byte, size+2)
	if _, err := io.ReadFull(r, body); err != nil {
		return message{}, err
	}
	if words[0] == "HPUB" {
		head, err := strconv.Atoi(words[len(words)-2])
		if err != nil {
			return message{}, err
		}
		body = body[head:]
	}
	return message{"nats " + words[1], bytes.TrimSpace(body)}, nil
}

func readHTTP(r *bufio.Reader) (message, error) {
	req, err := http.ReadRequest(r)
	if err != nil {
		return message{}, err
	}
	body, err := io.ReadAll(req.Body)
	return message{"https " + req.Method + " " + req.URL.Path, body}, err
}

// collectFields adds the dotted field names of a JSON value to the set to.
func collectFields(prefix string, v any, to map[string]bool) {
	switch v := v.(type) {
	case map[string]any:
		for name, inner := range v {
			collectFields(strings.TrimPrefix(prefix+"."+name, "."), inner, to)
		}
	case []any:
		for _, inner := range v {
			collectFields(prefix, inner, to)
		}
	default:
		if prefix != "" && v != nil {
			to[prefix] = true
		}
	}
}

// testDataManifest intercepts all traffic from nodes to the member and compares it with the tenant's data manifest.
func (d *proxiedCluster) testDataManifest(t *testing.T) {
	for _, e := range d.edges {
		eventually(t, e.id+" has drained its spool", func() bool { return e.metric(t, "edgefleet_spool_events") == 0 })
	}
	stored := d.storedEvents(t)
	fresh := d.prepareNode(t, "n3")
	w := &interceptor{d: d, edges: append(slices.Clone(d.edges), fresh), sent: map[string][]*bytes.Buffer{}}
	for protocol, g := range map[string]*portProxy{"https": d.api, "nats": d.nats} {
		g.block()
		g.wrap = func(in, out net.Conn) (net.Conn, net.Conn, error) { return w.intercept(protocol, in, out) }
		g.unblock()
	}
	d.enroll(t, fresh)
	d.awaitNodes(t)
	d.awaitConnected(t, 1)
	secret, page := marker("geheim"), marker("seen")
	d.sendSecrets(t, page, secret)
	d.triggerCounters(t, w)
	var listed apiv1.DataManifest
	eventually(t, "the data manifest counts endpoint usage", func() bool {
		var err error
		listed, err = d.tenant.GetDataManifest(t.Context(), proxiedTenant)
		return err == nil && listed.Count(fleet.DataUsage).Count > 0
	})
	eventually(t, "the event is stored", func() bool { _, ok := eventOf(t, d.tenant, proxiedTenant, page); return ok })
	d.nats.block()
	d.addRule(t)
	eventually(t, "nodes fetch blobs over HTTPS", func() bool {
		ms, _ := w.messages(t)
		return slices.ContainsFunc(ms, func(m message) bool {
			return strings.HasPrefix(m.transport, "https GET /v1/edge/blobs/")
		})
	})
	d.nats.unblock()
	d.awaitConnected(t, 1)

	messages, all := w.messages(t)
	if bytes.Contains(all, []byte(secret)) || !bytes.Contains(all, []byte(page)) {
		t.Errorf("%d bytes left the nodes; contains the secret: %v, want false; contains the event: %v, want true",
			len(all), bytes.Contains(all, []byte(secret)), bytes.Contains(all, []byte(page)))
	}
	d.checkDeclared(t, listed, messages)
	eventually(t, "sent, stored and counted events agree", func() bool {
		sent, now, hits := map[fleet.EventID]bool{}, d.storedEvents(t), uint64(0)
		messages, _ := w.messages(t)
		for _, m := range messages {
			var e fleet.EventMessage
			if !strings.HasPrefix(m.transport, "nats ev.") || json.Unmarshal(m.body, &e) != nil {
				continue
			}
			if _, before := stored[e.Event.ID]; !before {
				sent[e.Event.ID] = true
			}
		}
		for _, n := range now {
			hits += n
		}
		m, err := d.tenant.GetDataManifest(t.Context(), proxiedTenant)
		return err == nil && len(sent) > 0 && len(now) == len(stored)+len(sent) && m.Count(fleet.DataEvents).Count == hits
	})
}

// checkDeclared verifies that the data manifest declares every field of every message, and that every class occurred.
func (d *proxiedCluster) checkDeclared(t *testing.T, listed apiv1.DataManifest, messages []message) {
	t.Helper()
	seen := map[string]int{}
	undeclared := map[string]bool{}
	for _, m := range messages {
		i := slices.IndexFunc(listed.Classes, func(c apiv1.DataClass) bool {
			return slices.ContainsFunc(c.Transports, func(carrier string) bool {
				return strings.HasPrefix(m.transport, carrier)
			})
		})
		if i < 0 {
			if m.transport == "https POST /v1/join-tokens" {
				continue // sent by the operator through the same proxy
			}
			if !strings.HasPrefix(m.transport, "nats $JS.") || len(m.body) > 0 {
				undeclared[m.transport] = true
			}
			continue
		}
		c := listed.Classes[i]
		seen[c.Name]++
		found := map[string]bool{}
		if len(m.body) > 0 {
			var v any
			if err := json.Unmarshal(m.body, &v); err != nil {
				t.Errorf("%s: %v", m.transport, err)
			}
			collectFields("", v, found)
		}
		for name := range found {
			if !slices.ContainsFunc(c.Fields, func(f fleet.DataField) bool {
				return f.Name == name ||
					strings.HasPrefix(name, f.Name+".")
			}) {
				undeclared[c.Name+": "+name] = true
			}
		}
	}
	if len(undeclared) > 0 {
		t.Errorf("sent by a node but not declared in the data manifest: %q", slices.Sorted(maps.Keys(undeclared)))
	}
	for _, name := range []string{
		fleet.DataEvents, fleet.DataUsage, fleet.DataCounts, fleet.DataStatus, fleet.DataContent, fleet.DataIdentity,
	} {
		if seen[name] == 0 {
			t.Errorf("no message of %q was seen: %v", name, seen)
		}
	}
	t.Logf("%d messages: %v", len(messages), seen)
}

// triggerCounters adds a very high rate limit and sends requests until a node publishes its counters.
func (d *proxiedCluster) triggerCounters(t *testing.T, w *interceptor) {
	t.Helper()
	spec := fleet.RuleSpec{Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 100_000}, Comment: "manifest"}
	if _, err := d.tenant.CreateRule(t.Context(), proxiedTenant, apiv1.RuleCreate{Spec: spec}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a node publishes rate limit counters", func() bool {
		for range 20 {
			d.clients[0].expect(t, http.StatusOK, "/")
		}
		messages, _ := w.messages(t)
		return slices.ContainsFunc(messages, func(m message) bool { return strings.HasPrefix(m.transport, "nats cnt.") })
	})
}

// storedEvents returns the number of hits of each of the tenant's events.
func (d *proxiedCluster) storedEvents(t *testing.T) map[fleet.EventID]uint64 {
	t.Helper()
	all, err := d.tenant.ListEvents(t.Context(), proxiedTenant, client.EventFilter{})
	if err != nil {
		t.Fatal(err)
	}
	out := map[fleet.EventID]uint64{}
	for _, e := range all {
		out[e.ID] = e.Hits()
	}
	return out
}

// sendSecrets logs in from three client addresses and attacks a page, with the secret in each request.
func (d *proxiedCluster) sendSecrets(t *testing.T, page, secret string) {
	t.Helper()
	for range 3 {
		transport := d.clients[0].http.Transport.(*http.Transport).Clone()
		dialer := dialerFrom(testenv.LoopbackIP())
		transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, network, d.edges[0].at(8443))
		}
		c := &http.Client{Transport: transport, Timeout: waitTimeout}
		res, err := c.Post("https://"+net.JoinHostPort(string(d.host), "8443")+"/account/login?step=2&note="+secret,
			"application/json", strings.NewReader(`{"user":"ann","birthDate":"`+secret+`"}`))
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
	}
	d.clients[0].expect(t, http.StatusForbidden, attack(page)+"&password="+secret)
}
