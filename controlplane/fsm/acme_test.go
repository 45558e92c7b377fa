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
	unavailable := command.CAObserve{
		CA: fleet.CAState{
			Directory: dir, Failures: 9, Problem: "503", RetryAfter: noon.Add(time.Minute),
			Orders: []fleet.CAOrderCount{{At: noon, N: 100}},
		},
	}
	var many []command.Body
	for i := range fleet.MaxCAs {
		many = append(many, command.CAObserve{CA: fleet.CAState{Directory: fmt.Sprintf("https://ca%d.example/dir", i)}})
	}
	runCases(t, []testCase{
		{name: "submission is counted", when: submitted, entries: -1, then: wantOrders(1)},
		{
			name: "resubmission is counted", given: []command.Body{submitted}, when: submitted, entries: -1,
			then: wantOrders(2),
		},
		{
			name: "order URL is not counted", given: []command.Body{submitted},
			when:    command.OrderProgress{ID: "oa2", Submitted: true, URL: "https://ca.example/order/1", CA: dir},
			entries: -1, then: wantOrders(1),
		},
		{
			name: "order without CA is not counted", when: command.OrderProgress{ID: "oa2", Submitted: true},
			entries: -1, then: wantOrders(0),
		},
		{
			name: "certificate records its CA", given: []command.Body{submitted},
			when: commit("oa2", "a.example.com", "acme", 2), object: "certificate/a.example.com", tenant: "acme",
			then: func(t *testing.T, v *state.View) {
				if c, _ := v.Certificate("a.example.com"); c.CA != dir {
					t.Errorf("CA = %q", c.CA)
				}
			},
		},
		{
			name: "observation preserves counts", given: []command.Body{submitted}, when: unavailable, entries: -1,
			then: func(t *testing.T, v *state.View) {
				wantOrders(1)(t, v)
				if a := v.CA(dir); !a.IsUnavailable() || a.Failures != fleet.CAFailureThreshold || a.Problem != "503" ||
					!a.RetryAfter.Equal(noon.Add(time.Minute)) {
					t.Errorf("%+v", a)
				}
			},
		},
		{name: "missing directory", when: command.CAObserve{}, wantErr: fleet.ErrInvalid},
		{
			name:    "problem too long",
			when:    with(unavailable, func(b *command.CAObserve) { b.CA.Problem = strings.Repeat("x", 3000) }),
			wantErr: fleet.ErrTooLarge,
		},
		{name: "too many CAs", given: many, when: unavailable, wantErr: fleet.ErrTooLarge, errContains: "the limit is 16"},
		{name: "too many order failures", when: with(order("oa2", "a.example.com", "acme", 2), func(b *command.OrderPut) {
			b.Create, b.Order.FailedValidations = false, make([]time.Time, fleet.MaxOrderFailures+1)
		}), wantErr: fleet.ErrTooLarge},
	})
}

func TestStorageLock(t *testing.T) {
	acquire := func(name, holder string, lease time.Duration) command.LockAcquire {
		return command.LockAcquire{Name: name, Holder: holder, Until: noon.Add(lease)}
	}
	wantHolder := func(name, holder string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			if l, ok := v.StorageLock(name); ok != (holder != "") || l.Holder != holder {
				t.Errorf("held by %q, want %q", l.Holder, holder)
			}
		}
	}
	held := []command.Body{acquire("a", "x", time.Minute)}
	runCases(t, []testCase{
		{name: "acquire", when: acquire("a", "x", time.Minute), entries: -1, then: wantHolder("a", "x")},
		{
			name: "acquire another lock", given: held, when: acquire("b", "y", time.Minute), entries: -1,
			then: wantHolder("a", "x"),
		},
		{name: "extend lease", given: held, when: acquire("a", "x", 2*time.Minute), entries: -1, then: wantHolder("a", "x")},
		{
			name: "acquire held lock", given: held, when: acquire("a", "y", time.Minute), wantErr: fleet.ErrConflict,
			errContains: "lock a is held until", errOmits: "x", then: wantHolder("a", "x"),
		},
		{
			name: "release", given: held, when: command.LockRelease{Name: "a", Holder: "x"}, entries: -1,
			then: wantHolder("a", ""),
		},
		{
			name: "release by another holder", given: held, when: command.LockRelease{Name: "a", Holder: "y"},
			wantErr: fleet.ErrConflict, errContains: "lock a was lost", then: wantHolder("a", "x"),
		},
		{
			name: "lease too long", when: acquire("a", "x", fleet.MaxLockLease+1), wantErr: fleet.ErrInvalid,
			errContains: "at most 10m0s",
		},
		{name: "zero lease", when: acquire("a", "x", 0), wantErr: fleet.ErrInvalid, errContains: "invalid lease of 0s"},
		{
			name: "missing holder", when: acquire("a", "", time.Minute), wantErr: fleet.ErrInvalid,
			errContains: "1 to 512 bytes",
		},
	})
}

func TestStorageLock_Expiry(t *testing.T) {
	w := populated(t).mustApply(t, command.LockAcquire{Name: "a", Holder: "x", Until: noon.Add(time.Minute)},
		command.LockAcquire{Name: "b", Holder: "x", Until: noon.Add(time.Minute)})
	w.now = noon.Add(time.Minute)
	w.mustApply(t, command.LockAcquire{Name: "a", Holder: "y", Until: noon.Add(2 * time.Minute)})
	if l := w.state.Read().StorageLocks(); len(l) != 1 || l[0].Holder != "y" {
		t.Errorf("%+v", l)
	}
}
