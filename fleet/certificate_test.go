package fleet_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestCertificate_PlanRenewal(t *testing.T) {
	from := time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC)
	lifetime := 90 * 24 * time.Hour
	windowTimes, lifetimeTimes := map[time.Time]bool{}, map[time.Time]bool{}
	for i := range 200 {
		c := fleet.Certificate{
			Host: fleet.HostName(fmt.Sprintf("h%d.example.com", i)), NotBefore: from, NotAfter: from.Add(lifetime),
		}
		start, end := from.Add(59*24*time.Hour), from.Add(61*24*time.Hour)
		w := c.PlanRenewal(start, end, "")
		if w.At.Before(start) || w.At.After(end) || w.Source != fleet.RenewalCA || w != c.PlanRenewal(start, end, "") {
			t.Fatalf("got %+v, want a stable time within the CA's window", w)
		}
		l := c.PlanRenewal(time.Time{}, time.Time{}, "")
		if left := c.NotAfter.Sub(l.At); left > lifetime/3 || left < lifetime/3-lifetime/60 ||
			l.Source != fleet.RenewalLifetime {
			t.Fatalf("lifetime-based renewal leaves %s: %+v", left, l)
		}
		if c.Renewal = w; !c.RenewAt().Equal(w.At) {
			t.Fatalf("RenewAt() = %s, want %s", c.RenewAt(), w.At)
		}
		windowTimes[w.At], lifetimeTimes[l.At] = true, true
	}
	if len(windowTimes) < 190 || len(lifetimeTimes) < 190 {
		t.Errorf("got %d and %d distinct renewal times for 200 certificates, want at least 190", len(windowTimes),
			len(lifetimeTimes))
	}
}
