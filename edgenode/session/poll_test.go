package session_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

const (
	node    fleet.NodeID    = "edge-1"
	group   fleet.GroupName = "default"
	cluster fleet.ClusterID = "c1"
)

// fakeBus is an in-memory Bus for use with synctest.
type fakeBus struct {
	mu       sync.Mutex
	handlers session.Handlers
	ready    chan struct{}
	down     bool
	response fleet.ManifestSet
	polls    []time.Time
	beats    []fleet.Report
	servers  []string
}

func newFakeBus() *fakeBus { return &fakeBus{ready: make(chan struct{})} }

func (b *fakeBus) Run(ctx context.Context, h session.Handlers) error {
	b.handlers = h
	close(b.ready)
	<-ctx.Done()
	return nil
}

func (b *fakeBus) SetServers(s []string) { b.servers = s }

func (b *fakeBus) Request(_ context.Context, subject string, body []byte) (session.Reply, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if subject != node.PollSubject() {
		return session.Reply{}, errors.New("unexpected subject " + subject)
	}
	b.polls = append(b.polls, time.Now())
	if b.down {
		return session.Reply{}, errors.New("away")
	}
	var r fleet.Report
	if err := fleet.DecodeStrict(body, &r); err != nil || r.Node != node {
		return session.Reply{}, errors.New("not a report")
	}
	data, err := json.Marshal(b.response)
	return session.Reply{Data: data}, err
}

func (b *fakeBus) Publish(subject string, body []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.down {
		return errors.New("away")
	}
	var r fleet.Report
	if err := json.Unmarshal(body, &r); err != nil || subject != node.ReportSubject() {
		return errors.New("not a report")
	}
	b.beats = append(b.beats, r)
	return nil
}

func (b *fakeBus) PublishEvent(context.Context, string, string, []byte) error { return nil }

func (b *fakeBus) recorded() (polls []time.Time, beats []fleet.Report) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.polls, b.beats
}

// fakeStore is a Store with scripted results.
type fakeStore struct {
	// busy is how long Apply takes.
	busy time.Duration

	mu      sync.Mutex
	pending bool
	// next, if set, is the only report after Apply.
	next    *fleet.ManifestReport
	applied int
	// sizes records the number of manifests in each applied set.
	sizes   []int
	reports []fleet.ManifestReport
}

func (s *fakeStore) Apply(_ context.Context, set fleet.ManifestSet, _ state.Fetch) []fleet.ManifestReport {
	time.Sleep(s.busy)
	s.mu.Lock()
	s.sizes = append(s.sizes, len(set.Manifests))
	defer s.mu.Unlock()
	if s.pending {
		return nil
	}
	s.applied++
	s.reports = []fleet.ManifestReport{
		{Kind: fleet.ManifestConfig, Version: fleet.Version{Incarnation: 1, Generation: uint64(len(set.Manifests))}},
		{Kind: fleet.ManifestCerts},
	}
	if s.next != nil {
		s.reports = []fleet.ManifestReport{*s.next}
	}
	return make([]fleet.ManifestReport, len(set.Manifests))
}

func (s *fakeStore) Reports() []fleet.ManifestReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reports
}

// inBubble runs a session on a fake bus in a synctest bubble.
func inBubble(
	t *testing.T, change func(*session.Options), test func(t *testing.T, s *session.Session, b *fakeBus, st *fakeStore),
) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		bus, store := newFakeBus(), &fakeStore{}
		o := session.Options{
			Node: node, Group: group, Cluster: cluster, Boot: "b1", Dir: dir, Store: store,
			Telemetry: observability.Discard(), Bus: bus,
		}
		if change != nil {
			change(&o)
		}
		s, err := session.New(o)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- s.Run(ctx) }()
		<-bus.ready
		synctest.Wait()
		test(t, s, bus, store)
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestPoll_Jitter(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		time.Sleep(time.Hour)
		polls, _ := b.recorded()
		if len(polls) < 100 || len(polls) > 140 {
			t.Errorf("%d polls in an hour, want about 120", len(polls))
		}
		distinct := map[time.Duration]bool{}
		for i := 1; i < len(polls); i++ {
			gap := polls[i].Sub(polls[i-1])
			distinct[gap] = true
			if gap < 22*time.Second || gap > 38*time.Second {
				t.Errorf("polls %s apart", gap)
			}
		}
		if len(distinct) < 10 {
			t.Errorf("%d distinct gaps, want jittered polls", len(distinct))
		}
	})
}

func TestSession_PollsAndReportsOnConnect(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		time.Sleep(time.Second)
		pollsBefore, beatsBefore := b.recorded()
		b.handlers.Connected(true)
		synctest.Wait()
		polls, beats := b.recorded()
		if len(polls) != len(pollsBefore)+1 || len(beats) != len(beatsBefore)+1 {
			t.Errorf("%d immediate polls and %d immediate reports, want 1 each", len(polls)-len(pollsBefore),
				len(beats)-len(beatsBefore))
		}
	})
}

func TestHeartbeat_IntervalAndAfterApply(t *testing.T) {
	change := func(o *session.Options) { o.HeartbeatInterval, o.PollInterval = 5*time.Second, 10*time.Minute }
	inBubble(t, change, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		time.Sleep(time.Minute + time.Second)
		_, beats := b.recorded()
		if len(beats) < 12 || len(beats) > 13 { // the first apply sends an extra report
			t.Errorf("%d reports in a minute", len(beats))
		}
		body, err := json.Marshal(fleet.ManifestSet{Manifests: make([]fleet.SignedManifest, 7)})
		if err != nil {
			t.Fatal(err)
		}
		b.handlers.Message(group.ManifestSubject(), body)
		synctest.Wait()
		_, after := b.recorded()
		if len(after) != len(beats)+1 || after[len(after)-1].Manifests[0].Version.Generation != 7 {
			t.Errorf("reports after an apply: %+v", after[len(beats):])
		}
	})
}

func TestPoll_RetriesWithBackoff(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *session.Session, b *fakeBus, st *fakeStore) {
		b.mu.Lock()
		b.response = fleet.ManifestSet{Manifests: make([]fleet.SignedManifest, 1)}
		b.mu.Unlock()
		st.mu.Lock()
		st.pending = true
		st.mu.Unlock()
		b.handlers.Connected(true)
		synctest.Wait()
		start, _ := b.recorded()
		time.Sleep(30 * time.Second)
		soon, _ := b.recorded()
		if n := len(soon) - len(start); n < 4 || n > 6 { // after about 1, 2, 4, 8 and 16 seconds
			t.Errorf("%d retries in 30 s", n)
		}
		st.mu.Lock()
		st.pending = false
		st.mu.Unlock()
		time.Sleep(40 * time.Second)
		synctest.Wait()
		settled, _ := b.recorded()
		time.Sleep(20 * time.Second)
		if again, _ := b.recorded(); len(again)-len(settled) > 1 {
			t.Errorf("got %d polls in 20 s while up to date", len(again)-len(settled))
		}
	})
}

func TestPoll_PushesDoNotDelayRetry(t *testing.T) {
	change := func(o *session.Options) { o.PollInterval = 10 * time.Minute }
	inBubble(t, change, func(t *testing.T, _ *session.Session, b *fakeBus, st *fakeStore) {
		time.Sleep(time.Second) // wait for the first poll
		st.mu.Lock()
		st.pending = true
		st.mu.Unlock()
		before, _ := b.recorded()
		body, err := json.Marshal(fleet.ManifestSet{Manifests: make([]fleet.SignedManifest, 1)})
		if err != nil {
			t.Fatal(err)
		}
		for range 20 {
			b.handlers.Message(group.ManifestSubject(), body)
			time.Sleep(300 * time.Millisecond)
		}
		synctest.Wait()
		if after, _ := b.recorded(); len(after)-len(before) < 2 ||
			after[len(before)].Sub(before[len(before)-1]) > 3*time.Second {
			t.Errorf("%d polls in 6 s", len(after)-len(before))
		}
	})
}

func TestSession_SkipsSupersededManifests(t *testing.T) {
	change := func(o *session.Options) { o.PollInterval = 10 * time.Minute }
	inBubble(t, change, func(t *testing.T, _ *session.Session, b *fakeBus, st *fakeStore) {
		send := func(subject string, count int) {
			body, err := json.Marshal(fleet.ManifestSet{Manifests: make([]fleet.SignedManifest, count)})
			if err != nil {
				t.Fatal(err)
			}
			b.handlers.Message(subject, body)
		}
		time.Sleep(time.Second) // wait for the first poll
		st.mu.Lock()
		st.busy, st.sizes = time.Second, nil
		st.mu.Unlock()
		for n := 1; n <= 100; n++ {
			send(group.ManifestSubject(), n)
			synctest.Wait() // let the session take the first set alone
			if n == 1 || n == 50 {
				send(node.ManifestSubject(), 1000+n)
			}
			synctest.Wait()
		}
		time.Sleep(10 * time.Second)
		st.mu.Lock()
		defer st.mu.Unlock()
		if d := cmp.Diff([]int{1, 1050, 100}, st.sizes); d != "" {
			t.Error(d)
		}
	})
}

func TestPoll_ContinuesDuringOutage(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *session.Session, b *fakeBus, st *fakeStore) {
		b.mu.Lock()
		b.down = true
		b.mu.Unlock()
		before, _ := b.recorded()
		time.Sleep(24 * time.Hour)
		polls, _ := b.recorded()
		if n := len(polls) - len(before); n < 2300 || n > 3900 {
			t.Errorf("%d polls in a day", n)
		}
		b.mu.Lock()
		b.down = false
		b.response = fleet.ManifestSet{Manifests: make([]fleet.SignedManifest, 1)}
		b.mu.Unlock()
		time.Sleep(time.Minute)
		synctest.Wait()
		if st.applied < 2 {
			t.Error("nothing was applied after the members recovered")
		}
	})
}

func TestSession_IgnoresMalformedMessages(t *testing.T) {
	inBubble(t, func(o *session.Options) { o.OnAck = func(fleet.EventAck) { t.Error("unexpected acknowledgment") } },
		func(t *testing.T, _ *session.Session, b *fakeBus, st *fakeStore) {
			applied := st.applied
			for _, body := range []string{"", "{", "[]", `"x"`, "\x00"} {
				b.handlers.Message(node.ManifestSubject(), []byte(body))
				b.handlers.Message(node.AckSubject(), []byte(body))
			}
			synctest.Wait()
			if st.applied != applied {
				t.Error("a malformed message was applied")
			}
		})
}

func TestHeartbeat_PaginatesCounters(t *testing.T) {
	all := make([]fleet.TenantCounters, 2500)
	for i := range all {
		all[i].Requests = uint64(i)
	}
	inBubble(t, func(o *session.Options) { o.Counters = func() []fleet.TenantCounters { return all } },
		func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
			time.Sleep(time.Minute)
			_, beats := b.recorded()
			recorded := map[uint64]bool{}
			for _, r := range beats {
				if len(r.Counters) != 1000 {
					t.Fatalf("%d counters in a report", len(r.Counters))
				}
				for _, c := range r.Counters {
					recorded[c.Requests] = true
				}
			}
			if len(recorded) != len(all) {
				t.Errorf("%d of %d tenants reported", len(recorded), len(all))
			}
		})
}

func TestMembers_SurviveRestart(t *testing.T) {
	dir := t.TempDir()
	learned := []fleet.Endpoints{
		{Member: "m1", API: "https://cp1.example.net:8443", NATS: "tls://cp1.example.net:4222"},
		{Member: "bad", API: "x", NATS: "/etc"},
	}
	start := func(o *session.Options) {
		o.Dir = dir
		o.Members = []fleet.Endpoints{{Member: "m0", API: "cp0.example.net:8443", NATS: "cp0.example.net:4222"}}
	}
	inBubble(t, start, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		if len(b.servers) != 1 || b.servers[0] != "cp0.example.net:4222" {
			t.Errorf("servers %v", b.servers)
		}
		body, err := json.Marshal(fleet.ManifestSet{Members: learned})
		if err != nil {
			t.Fatal(err)
		}
		b.handlers.Message(node.ManifestSubject(), body)
		synctest.Wait()
		if len(b.servers) != 1 || b.servers[0] != "cp1.example.net:4222" {
			t.Errorf("servers %v", b.servers)
		}
	})
	inBubble(t, start, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		if len(b.servers) != 1 || b.servers[0] != "cp1.example.net:4222" {
			t.Errorf("servers after a restart: %v", b.servers)
		}
	})
}

func TestHeartbeat_AckHasOnlyChangedManifests(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		b.handlers.Message(group.ManifestSubject(), []byte(`{"manifests":[{}]}`))
		time.Sleep(6 * time.Second)
		if _, beats := b.recorded(); len(beats) != 3 || len(beats[0].Manifests) != 2 || len(beats[1].Manifests) != 1 ||
			len(beats[2].Manifests) != 2 {
			t.Errorf("%+v", beats)
		}
	})
}

func TestHeartbeat_DefersRuleAcksAtLongInterval(t *testing.T) {
	rare := func(o *session.Options) { o.HeartbeatInterval = 20 * time.Second }
	for r, want := range map[fleet.ManifestReport]int{
		{Kind: fleet.ManifestRuleset}: 0, {Kind: fleet.ManifestRuleset, Reason: "bad"}: 1,
		{Kind: fleet.ManifestKillSwitch}: 1,
	} {
		inBubble(t, rare, func(t *testing.T, _ *session.Session, b *fakeBus, st *fakeStore) {
			_, before := b.recorded()
			st.mu.Lock()
			st.next = &r
			st.mu.Unlock()
			b.handlers.Message(group.ManifestSubject(), []byte(`{"manifests":[{}]}`))
			time.Sleep(time.Second)
			if _, beats := b.recorded(); len(beats)-len(before) != want {
				t.Errorf("%+v: %d immediate reports, want %d", r, len(beats)-len(before), want)
			}
		})
	}
}

func TestPoll_RetriesBeforeNodeIsMarkedDown(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *session.Session, b *fakeBus, _ *fakeStore) {
		b.mu.Lock()
		b.down = true
		b.mu.Unlock()
		time.Sleep(15 * time.Second)
		if polls, _ := b.recorded(); len(polls) < 4 {
			t.Errorf("polls at %v", polls)
		}
	})
}

func TestHeartbeat_ReportsMissingCertificateOnce(t *testing.T) {
	var mu sync.Mutex
	var waiting []fleet.HostName
	change := func(o *session.Options) {
		o.HeartbeatInterval, o.PollInterval = 5*time.Second, 10*time.Minute
		o.MissingCertificates = func() []fleet.HostName {
			mu.Lock()
			defer mu.Unlock()
			out := waiting
			waiting = nil
			return out
		}
	}
	inBubble(t, change, func(t *testing.T, s *session.Session, b *fakeBus, _ *fakeStore) {
		time.Sleep(time.Second)
		synctest.Wait()
		mu.Lock()
		waiting = []fleet.HostName{"new.example.com"}
		mu.Unlock()
		_, before := b.recorded()
		s.TriggerHeartbeat()
		synctest.Wait()
		_, beats := b.recorded()
		if len(beats) != len(before)+1 ||
			!slices.Equal(beats[len(before)].MissingCertificates, []fleet.HostName{"new.example.com"}) {
			t.Fatalf("%+v", beats[len(before):])
		}
		time.Sleep(time.Minute)
		_, after := b.recorded()
		if len(after) == len(beats) ||
			slices.ContainsFunc(after[len(beats):], func(r fleet.Report) bool { return len(r.MissingCertificates) > 0 }) {
			t.Errorf("host was repeated in the next %d reports", len(after)-len(beats))
		}
	})
}
