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

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// wire reads what nodes send to a member: it shows them the member's certificates, and the member theirs.
type wire struct {
	d     *divided
	edges []*runningEdge

	mu sync.Mutex
	// sent are the bytes that nodes sent on each connection, by protocol.
	sent map[string][]*bytes.Buffer
}

// open takes the TLS off a connection between a node and a port of the member.
func (w *wire) open(protocol string, in, out net.Conn) (node, member net.Conn, err error) {
	own := map[string]string{"nats": "member", "https": "api"}[protocol]
	if protocol == "nats" { // the server speaks first, in plain text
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
	server := tls.Server(in, &tls.Config{Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequestClientCert, MinVersion: tls.VersionTLS13, NextProtos: []string{"http/1.1"}})
	if err := server.Handshake(); err != nil {
		return nil, nil, err
	}
	asking := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{"http/1.1"}}
	if shown := server.ConnectionState().PeerCertificates; len(shown) > 0 && len(shown[0].URIs) == 1 {
		id, err := fleet.ParseSPIFFE(shown[0].URIs[0].String()) // the member verifies what it is shown in its turn
		if err != nil {
			return nil, nil, err
		}
		for _, e := range w.edges {
			if e.id != string(id.Node) {
				continue
			}
			files, err := filepath.Glob(filepath.Join(e.dir, "data", "identity", "node.*"))
			if err != nil || len(files) != 2 {
				return nil, nil, fmt.Errorf("the identity of %s: %q, %w", e.id, files, err)
			}
			pair, err := tls.LoadX509KeyPair(files[0], files[1])
			if err != nil {
				return nil, nil, err
			}
			asking.Certificates = []tls.Certificate{pair}
		}
	}
	copied := &bytes.Buffer{}
	w.mu.Lock()
	w.sent[protocol] = append(w.sent[protocol], copied)
	w.mu.Unlock()
	return &noted{Conn: server, w: w, to: copied}, tls.Client(out, asking), nil
}

// noted keeps what is read from a connection.
type noted struct {
	net.Conn
	w  *wire
	to *bytes.Buffer
}

func (n *noted) Read(b []byte) (int, error) {
	size, err := n.Conn.Read(b)
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	_, _ = n.to.Write(b[:size]) // a buffer takes everything
	return size, err
}

// message is one that a node sent.
type message struct {
	carrier string
	body    []byte
}

// messages are those that were sent whole so far, and all bytes.
func (w *wire) messages(t *testing.T) (out []message, all []byte) {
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
					break // the rest is under way
				}
				if m.carrier != "" {
					out = append(out, m)
				}
			}
		}
	}
	return out, all
}

// readNATS reads one operation of the client protocol; those that carry nothing have no carrier.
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

// fields adds the names of the fields of a JSON value.
func fields(prefix string, v any, to map[string]bool) {
	switch v := v.(type) {
	case map[string]any:
		for name, inner := range v {
			fields(strings.TrimPrefix(prefix+"."+name, "."), inner, to)
		}
	case []any:
		for _, inner := range v {
			fields(prefix, inner, to)
		}
	default:
		if prefix != "" && v != nil {
			to[prefix] = true
		}
	}
}

// manifest reads every connection of the nodes with their member, and holds it against what the tenant is told.
func (d *divided) manifest(t *testing.T) {
	for _, e := range d.edges {
		await(t, e.id+" has no event left", func() bool { return e.metric(t, "edgefleet_spool_events") == 0 })
	}
	stored := d.stored(t)
	fresh := d.prepare(t, "n3")
	w := &wire{d: d, edges: append(slices.Clone(d.edges), fresh), sent: map[string][]*bytes.Buffer{}}
	for protocol, g := range map[string]*gate{"https": d.api, "nats": d.nats} {
		g.shut()
		g.wrap = func(in, out net.Conn) (net.Conn, net.Conn, error) { return w.open(protocol, in, out) }
		g.open()
	}
	d.enrol(t, fresh)
	d.up(t)
	d.connected(t, 1)
	secret, page := marker("geheim"), marker("seen")
	d.visit(t, page, secret)
	d.count(t, w)
	var listed client.DataManifest
	await(t, "the tenant is told of endpoints", func() bool {
		var err error
		listed, err = client.Get[client.DataManifest](t.Context(), d.tenant, tenantPath(dividedTenant, "data-manifest"), nil)
		return err == nil && listed.Count(fleet.DataUsage).Count > 0
	})
	await(t, "the event is stored", func() bool { _, ok := eventOf(t, d.tenant, dividedTenant, page); return ok })
	d.nats.shut()
	d.addRule(t)
	await(t, "nodes ask by HTTPS", func() bool {
		ms, _ := w.messages(t)
		return slices.ContainsFunc(ms, func(m message) bool { return strings.HasPrefix(m.carrier, "https GET /v1/edge/blobs/") })
	})
	d.nats.open()
	d.connected(t, 1)

	messages, all := w.messages(t)
	if bytes.Contains(all, []byte(secret)) || !bytes.Contains(all, []byte(page)) {
		t.Errorf("in %d bytes that left nodes, a secret of a request is: %v; its event is: %v", len(all), bytes.Contains(all, []byte(secret)), bytes.Contains(all, []byte(page)))
	}
	d.named(t, listed, messages)
	await(t, "what was sent is what is stored and counted", func() bool {
		sent, now, hits := map[fleet.EventID]bool{}, d.stored(t), uint64(0)
		messages, _ := w.messages(t)
		for _, m := range messages {
			var e fleet.EventMessage
			if !strings.HasPrefix(m.carrier, "nats ev.") || json.Unmarshal(m.body, &e) != nil {
				continue
			}
			if _, before := stored[e.Event.ID]; !before {
				sent[e.Event.ID] = true
			}
		}
		for _, n := range now {
			hits += n
		}
		m, err := client.Get[client.DataManifest](t.Context(), d.tenant, tenantPath(dividedTenant, "data-manifest"), nil)
		return err == nil && len(sent) > 0 && len(now) == len(stored)+len(sent) && m.Count(fleet.DataEvents).Count == hits
	})
}

// named holds every field of every message against the manifest, and every class against the messages.
func (d *divided) named(t *testing.T, listed client.DataManifest, messages []message) {
	t.Helper()
	seen := map[string]int{}
	unnamed := map[string]bool{}
	for _, m := range messages {
		i := slices.IndexFunc(listed.Classes, func(c client.DataClass) bool {
			return slices.ContainsFunc(c.Transports, func(carrier string) bool { return strings.HasPrefix(m.carrier, carrier) })
		})
		if i < 0 {
			if m.carrier == "https POST /v1/join-tokens" {
				continue // the operator's, who goes the same way to the member
			}
			if !strings.HasPrefix(m.carrier, "nats $JS.") || len(m.body) > 0 {
				unnamed[m.carrier] = true
			}
			continue
		}
		c := listed.Classes[i]
		seen[c.Name]++
		found := map[string]bool{}
		if len(m.body) > 0 {
			var v any
			if err := json.Unmarshal(m.body, &v); err != nil {
				t.Errorf("%s: %v", m.carrier, err)
			}
			fields("", v, found)
		}
		for name := range found {
			if !slices.ContainsFunc(c.Fields, func(f fleet.DataField) bool { return f.Name == name || strings.HasPrefix(name, f.Name+".") }) {
				unnamed[c.Name+": "+name] = true
			}
		}
	}
	if len(unnamed) > 0 {
		t.Errorf("these left a node, and the manifest does not name them: %q", slices.Sorted(maps.Keys(unnamed)))
	}
	for _, name := range []string{fleet.DataEvents, fleet.DataUsage, fleet.DataCounts, fleet.DataStatus, fleet.DataContent, fleet.DataIdentity} {
		if seen[name] == 0 {
			t.Errorf("no message of %q was seen: %v", name, seen)
		}
	}
	t.Logf("%d messages: %v", len(messages), seen)
}

// count limits how fast requests may come, far above what comes, and sends some until a node has told others what it counted.
func (d *divided) count(t *testing.T, w *wire) {
	t.Helper()
	spec := fleet.RuleSpec{Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 100_000}, Comment: "manifest"}
	if err := d.tenant.Do(t.Context(), http.MethodPost, tenantPath(dividedTenant, "rules"), nil, client.RuleCreate{Spec: spec}, nil); err != nil {
		t.Fatal(err)
	}
	await(t, "nodes compare what they count", func() bool {
		for range 20 {
			d.visitors[0].wants(t, http.StatusOK, "/")
		}
		messages, _ := w.messages(t)
		return slices.ContainsFunc(messages, func(m message) bool { return strings.HasPrefix(m.carrier, "nats cnt.") })
	})
}

// stored are the tenant's events, and how many hits each stands for.
func (d *divided) stored(t *testing.T) map[fleet.EventID]uint64 {
	t.Helper()
	all, err := client.All[fleet.Event](t.Context(), d.tenant, tenantPath(dividedTenant, "events"), map[string][]string{"limit": {"100"}})
	if err != nil {
		t.Fatal(err)
	}
	out := map[fleet.EventID]uint64{}
	for _, e := range all {
		out[e.ID] = e.Hits()
	}
	return out
}

// visit logs in as three people do, and attacks a page with a secret in the request.
func (d *divided) visit(t *testing.T, page, secret string) {
	t.Helper()
	for range 3 {
		transport := d.visitors[0].http.Transport.(*http.Transport).Clone()
		dialer := from(testenv.LoopbackIP())
		transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, network, d.edges[0].at(8443))
		}
		c := &http.Client{Transport: transport, Timeout: patience}
		res, err := c.Post("https://"+net.JoinHostPort(string(d.host), "8443")+"/account/login?step=2&note="+secret, "application/json", strings.NewReader(`{"user":"ann","birthDate":"`+secret+`"}`))
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
	}
	d.visitors[0].wants(t, http.StatusForbidden, attack(page)+"&password="+secret)
}
