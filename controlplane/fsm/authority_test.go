package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (d generator) ca() command.Body {
	dir := pick(d, "https://a.example/dir", "https://b.example/dir", "")
	if d.IntN(2) == 0 {
		return command.OrderProgress{ID: pick[fleet.OrderID](d, "oa", "ob", "oa2"), Submitted: d.IntN(2) == 0, CA: dir}
	}
	return command.CAObserve{CA: fleet.CAState{Directory: dir, Failures: d.IntN(5)}}
}

func TestCA_OrderCounts(t *testing.T) {
	const dir = "https://ca.example/dir"
	submitted := command.OrderProgress{ID: "oa2", Submitted: true, CA: dir}
	wantOrders := func(n int) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if got, _ := v.CA(dir).RecentOrders(noon, 1); got != n {
				t.Errorf("got %d orders, want %d", got, n)
			}
		}
	}
	unavailable := command.CAObserve{CA: fleet.CAState{Directory: dir, Failures: 9, Problem: "503", RetryAfter: noon.Add(time.Minute), Orders: []fleet.CAOrderCount{{At: noon, N: 100}}}}
	var many []command.Body
	for i := range fleet.MaxCAs {
		many = append(many, command.CAObserve{CA: fleet.CAState{Directory: fmt.Sprintf("https://ca%d.example/dir", i)}})
	}
	runCases(t, []testCase{
		{name: "submission is counted", when: submitted, entries: -1, then: wantOrders(1)},
		{name: "resubmission is counted", given: []command.Body{submitted}, when: submitted, entries: -1, then: wantOrders(2)},
		{name: "order URL is not counted", given: []command.Body{submitted}, when: command.OrderProgress{ID: "oa2", Submitted: true, URL: "https://ca.example/order/1", CA: dir}, entries: -1, then: wantOrders(1)},
		{name: "order without CA is not counted", when: command.OrderProgress{ID: "oa2", Submitted: true}, entries: -1, then: wantOrders(0)},
		{name: "certificate records its CA", given: []command.Body{submitted}, when: commit("oa2", "a.example.com", "acme", 2), object: "certificate/a.example.com", tenant: "acme", then: func(t *testing.T, v *state.View) {
			if c, _ := v.Certificate("a.example.com"); c.CA != dir {
				t.Errorf("CA = %q", c.CA)
			}
		}},
		{name: "observation preserves counts", given: []command.Body{submitted}, when: unavailable, entries: -1, then: func(t *testing.T, v *state.View) {
			wantOrders(1)(t, v)
			if a := v.CA(dir); !a.IsUnavailable() || a.Failures != fleet.CAFailureThreshold || a.Problem != "503" || !a.RetryAfter.Equal(noon.Add(time.Minute)) {
				t.Errorf("%+v", a)
			}
		}},
		{name: "missing directory", when: command.CAObserve{}, wantErr: fleet.ErrInvalid},
		{name: "problem too long", when: with(unavailable, func(b *command.CAObserve) { b.CA.Problem = strings.Repeat("x", 3000) }), wantErr: fleet.ErrTooLarge},
		{name: "too many CAs", given: many, when: unavailable, wantErr: fleet.ErrTooLarge, errContains: "the limit is 16"},
		{name: "too many order failures", when: with(order("oa2", "a.example.com", "acme", 2), func(b *command.OrderPut) {
			b.Create, b.Order.FailedValidations = false, make([]time.Time, fleet.MaxOrderFailures+1)
		}), wantErr: fleet.ErrTooLarge},
	})
}
