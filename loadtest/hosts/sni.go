package hosts

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"time"
	"unsafe"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// sni measures the latency of random lookups in the certificate table, 10% of them by wildcard, and the table's memory
// use.
func (r *run) sni(ctx context.Context) error {
	n := bench.Pick(r.env, 1_000_000, 200_000, 10_000)
	lookups := bench.Pick(r.env, 1<<21, 1<<18, 1<<12)
	r.env.Logf("building a certificate table of %d names", n)
	entries := make([]sni.Entry, n)
	certificate := &tls.Certificate{}
	for i := range entries {
		name := fmt.Sprintf("host-%d.customer-%d.example", i, i%997)
		if i%10 == 0 {
			name = "*." + name
		}
		entries[i] = sni.Entry{Name: fleet.HostName(name), Certificate: certificate}
	}
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	table := &sni.Table{}
	table.Replace(entries)
	runtime.GC()
	runtime.ReadMemStats(&after)
	names := make([]string, 1<<16)
	for i := range names {
		names[i] = strings.Replace(string(entries[rand.IntN(n)].Name), "*", "shop", 1)
	}
	latencies, clock := make(bench.Samples, 0, lookups), make(bench.Samples, 0, lookups)
	var buffer [256]byte
	for i := range lookups {
		// As in a real handshake, the name is in the CPU cache and the table entry is not.
		name := unsafe.String(&buffer[0], copy(buffer[:], names[i%len(names)]))
		start := time.Now()
		_, ok := table.Lookup(name)
		latencies = append(latencies, time.Since(start))
		start = time.Now()
		clock = append(clock, time.Since(start))
		if !ok {
			return fleet.NewError(fleet.ErrCorrupt, "sni", "lookup of %s failed although it is in the table",
				names[i%len(names)])
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	latencies.Sorted()
	clock.Sorted()
	micros := func(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
	note := fmt.Sprintf("%d random lookups among %d names, 10%% by wildcard, including clock overhead (p50 %.2f µs, p99 "+
		"%.2f µs): p50 %.2f µs, max %.0f µs",
		lookups, table.Len(), micros(clock.Quantile(0.5)), micros(clock.Quantile(0.99)),
		micros(latencies.Quantile(0.5)), micros(latencies.Max()))
	r.rep.Add("certificate lookup p99", micros(latencies.Quantile(0.99)), "µs", report.AtMost(1), note)
	runtime.KeepAlive(entries)
	r.rep.Add("certificate table", float64(after.HeapAlloc-before.HeapAlloc)/float64(n), "B/name", report.Bound{},
		"excluding names and certificates, which are shared; doubles while the table is replaced")
	return nil
}
