package hosts_test

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestChallenge_WaitsForSecondaries(t *testing.T) {
	w := newFixture(t)
	var transferred atomic.Bool
	queries := make(chan string, 1024)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	started := make(chan struct{})
	secondary := &mdns.Server{Listener: l, NotifyStartedFunc: func() { close(started) }, Handler: mdns.HandlerFunc(func(rw mdns.ResponseWriter, req *mdns.Msg) {
		m := new(mdns.Msg).SetReply(req)
		name := req.Question[0].Name
		if transferred.Load() {
			for _, c := range w.state.Read().Challenges() {
				m.Answer = append(m.Answer, &mdns.TXT{Hdr: mdns.RR_Header{Name: name, Rrtype: mdns.TypeTXT, Class: mdns.ClassINET}, Txt: []string{c.Response}})
			}
		}
		_ = rw.WriteMsg(m) // a write error shows as a missing answer
		select {
		case queries <- name:
		default: // the test has stopped reading
		}
	})}
	go func() { _ = secondary.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { _ = secondary.Shutdown() })

	w.background(w.loop(func(o *hosts.Options) { o.Challenges.Servers = []string{l.Addr().String()} }).Run)
	h := w.host(t, "acme", "published.example.com", "l7")
	w.setRecords(h.Records(zone)...)
	for range 3 {
		select {
		case name := <-queries:
			if want := h.DCVName(zone) + "."; name != want {
				t.Fatalf("secondary was queried for %s, want %s", name, want)
			}
		case <-time.After(time.Minute):
			t.Fatal("secondary was not polled again")
		}
	}
	if _, ok := w.state.Read().Certificate(h.Name); ok {
		t.Error("certificate was issued before the secondary had the response")
	}
	transferred.Store(true)
	w.wait(t, h.Name, "a certificate", func(v *state.View, h fleet.Host) bool {
		_, ok := v.Certificate(h.Name)
		return ok
	})
}
