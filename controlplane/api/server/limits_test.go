package server

import (
	"fmt"
	"testing"
	"time"
)

func TestCallerLimiter_Overflow(t *testing.T) {
	c := newCallerLimiter(Limits{Rate: 1, Burst: 2})
	now := time.Now()
	for i := range maxCallers + 10 {
		release, err := c.acquire(fmt.Sprint("token/", i), false, now)
		if i < maxCallers && err != nil {
			t.Fatalf("caller %d: %v", i, err)
		}
		if err == nil {
			release()
		}
	}
	if n := len(c.buckets); n > maxCallers+1 {
		t.Errorf("got %d tracked callers", n)
	}
	if _, err := c.acquire("token/late", false, now); err == nil {
		t.Error("the overflow bucket is unlimited")
	}
	now = now.Add(time.Minute) // idle callers are evicted
	if _, err := c.acquire("token/later", false, now); err != nil || len(c.buckets) > 10 {
		t.Errorf("%v, with %d tracked callers", err, len(c.buckets))
	}
}
