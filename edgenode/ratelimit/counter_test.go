package ratelimit_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/ratelimit"
	"github.com/edgefleet/edgefleet/fleet"
)

var noon = time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)

func TestTake_EnforcesRate(t *testing.T) {
	for _, tt := range []struct {
		name  string
		limit fleet.RateLimit
		// Requests arrive at interval for a minute. want is the number that pass.
		interval time.Duration
		want     int
	}{
		{"below the limit", fleet.RateLimit{Requests: 2}, time.Second, 60},
		{"ten times the limit", fleet.RateLimit{Requests: 1, Burst: 5}, 100 * time.Millisecond, 64},
		{"per-minute limit", fleet.RateLimit{Requests: 10, PerSeconds: 60}, time.Second, 19},
		{"burst of one", fleet.RateLimit{Requests: 1, Burst: 1}, 500 * time.Millisecond, 60},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var c ratelimit.Counter
			passed := 0
			for at := time.Duration(0); at < time.Minute; at += tt.interval {
				if wait, ok := c.Take(7, tt.limit, noon.Add(at)); ok {
					passed++
					if wait != 0 {
						t.Errorf("wait = %s, want 0", wait)
					}
				}
			}
			if passed != tt.want {
				t.Errorf("%d passed, want %d", passed, tt.want)
			}
		})
	}
}

func TestTake_DelaysRequests(t *testing.T) {
	var c ratelimit.Counter
	l := fleet.RateLimit{Requests: 10, Burst: 1, DelayMS: 250}
	for i, want := range []time.Duration{0, 100 * time.Millisecond, 200 * time.Millisecond} {
		if wait, ok := c.Take(1, l, noon); !ok || wait != want {
			t.Errorf("request %d waits %s (%t), want %s", i+1, wait, ok, want)
		}
	}
	if wait, ok := c.Take(1, l, noon); ok || wait != 300*time.Millisecond {
		t.Errorf("fourth request: Take() = %s, %t, want 300ms, false", wait, ok)
	}
	if _, ok := c.Take(2, l, noon); !ok {
		t.Error("another key was rejected")
	}
}

func TestTake_RetainsBusyKeys(t *testing.T) {
	var c ratelimit.Counter
	l := fleet.RateLimit{Requests: 1, PerSeconds: 3600, Burst: 3}
	for range 3 {
		c.Take(42, l, noon)
	}
	for key := range uint64(1_000_000) { // one request per key
		c.Take(key*0x9e3779b97f4a7c15|1<<63, l, noon)
	}
	if _, ok := c.Take(42, l, noon.Add(time.Second)); ok {
		t.Error("a busy key was evicted by idle keys")
	}
}

func TestWeigh_ApproximatesSharedLimit(t *testing.T) {
	var nodes [2]ratelimit.Counter
	l := fleet.RateLimit{Requests: 100, Burst: 10}
	passed := 0
	for at := time.Duration(0); at < time.Minute; at += 5 * time.Millisecond { // 200 requests per second at each node
		for i := range nodes {
			if _, ok := nodes[i].Take(9, l, noon.Add(at)); ok {
				passed++
			}
		}
		if at%(2*time.Second) == 0 {
			a, b := nodes[0].Busiest(), nodes[1].Busiest()
			nodes[0].Weigh(a, b)
			nodes[1].Weigh(b, a)
		}
	}
	if passed < 5_700 || passed > 6_700 {
		t.Errorf("%d of 24000 passed, want about 6000", passed)
	}
	nodes[0].Weigh(nodes[0].Busiest(), nil) // the other node is down
	alone := 0
	for at := time.Minute; at < 2*time.Minute; at += 5 * time.Millisecond {
		if _, ok := nodes[0].Take(9, l, noon.Add(at)); ok {
			alone++
		}
	}
	if alone < 5_900 || alone > 6_100 {
		t.Errorf("%d passed on a single node, want about 6000", alone)
	}
}

func BenchmarkTake(b *testing.B) {
	var c ratelimit.Counter
	l := fleet.RateLimit{Requests: 100}
	key := uint64(0)
	for b.Loop() {
		key += 0x9e3779b97f4a7c15
		c.Take(key, l, noon)
	}
}
