package conformance_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

// corpus is a set of requests, and what the tuned profile must hold of it.
type corpus struct {
	title, dir string
	read       func(testing.TB, string) []request
	attacks    bool
	// bound is the share of requests that are blocked: of benign ones at most, of attacks at least. Without one, the corpus is only
	// measured for the tables.
	bound float64
}

// corpora are in the order of docs/detection.md. The first ones were in sight when the profile was made. The held-out ones were written
// afterwards and never used to change it: their figures say what the others cannot, and are bound to nothing.
var corpora = []corpus{
	{title: "Benign requests that are blocked, by category", dir: "testdata/benign", read: readBenign, bound: 0.01},
	{title: "The second corpus: benign requests that are blocked", dir: "testdata/second/benign", read: readBenign, bound: 0.04},
	{title: "Attacks that are blocked, by placement", dir: "testdata/attacks", read: readAttacks, attacks: true, bound: 0.97},
	{title: "Held out: benign requests that are blocked", dir: "testdata/heldout/benign", read: readBenign},
	{title: "Held out: attacks that are blocked, by placement", dir: "testdata/heldout/attacks", read: readAttacks, attacks: true},
}

// figure counts the requests of a group, and those that were blocked.
type figure struct{ all, blocked int }

func (f figure) share() float64 { return float64(f.blocked) / float64(f.all) }

// measure sends requests, counts those that are answered 403, and says what became of each. Any other answer than the origin's is an error: a request
// that did not get to the rules says nothing about them.
func (e *edge) measure(t testing.TB, requests []request) (map[string]figure, []string) {
	t.Helper()
	outcomes, errs := make([]outcome, len(requests)), make([]error, len(requests))
	each(len(requests), func(i int) { outcomes[i], errs[i] = e.send(context.WithoutCancel(t.Context()), requests[i].raw()) })
	figures := map[string]figure{}
	var said []string
	for i, r := range requests {
		s := outcomes[i].status
		if s == 400 && r.attack { // the edge itself refuses a target that the origin could read in another way
			s = 403
		}
		if errs[i] != nil || s != 200 && s != 403 {
			t.Errorf("%s, %s: status %d, %v", r.group, r.name, s, errs[i])
		}
		f := figures[r.group]
		f.all++
		if s == 403 {
			f.blocked++
			var rules []string
			for _, ev := range outcomes[i].events {
				for _, m := range ev.Rules {
					rules = append(rules, m.ID)
				}
			}
			said = append(said, fmt.Sprintf("blocked %s, %s: %v", r.group, r.name, rules))
		} else {
			said = append(said, fmt.Sprintf("passed %s, %s", r.group, r.name))
		}
		figures[r.group] = f
	}
	return figures, said
}

func total(figures map[string]figure) figure {
	var sum figure
	for _, f := range figures {
		sum.all += f.all
		sum.blocked += f.blocked
	}
	return sum
}

// TestTheTunedProfileBlocksAttacksAndLetsPeopleWork is the promise of the default profile. EDGEFLEET_QUALITY=1 measures the stock
// profile and the held-out corpora too, and logs the tables of docs/detection.md, and each request that was judged wrongly.
func TestTheTunedProfileBlocksAttacksAndLetsPeopleWork(t *testing.T) {
	if testing.Short() {
		t.Skip("thousands of requests")
	}
	tuned := newEdge(t, waf.Options{}, fleet.ModeBlock)
	var stock *edge
	if os.Getenv("EDGEFLEET_QUALITY") != "" && !raceEnabled {
		stock = newEdge(t, waf.Options{Profile: waf.ProfileStock}, fleet.ModeBlock)
	}
	for _, c := range corpora {
		if c.bound > 0 || stock != nil {
			t.Run(c.dir, func(t *testing.T) { c.check(t, tuned, stock) })
		}
	}
}

func (c corpus) check(t *testing.T, tuned, stock *edge) {
	requests := c.read(t, c.dir)
	if c.bound > 0 && len(requests) < 500 {
		t.Fatalf("%d requests: 500 and more make a share of one in a hundred mean something", len(requests))
	}
	if raceEnabled {
		requests = thin(requests, 40)
	}
	figures, outcomes := tuned.measure(t, requests)
	sum := total(figures)
	t.Logf("%d of %d requests are blocked", sum.blocked, sum.all)
	holds := !c.attacks && sum.share() <= c.bound || c.attacks && sum.share() >= c.bound
	if c.bound > 0 && !holds && !raceEnabled {
		t.Errorf("%.1f %% of them; the bound is %.0f %%", 100*sum.share(), 100*c.bound)
	}
	if stock != nil {
		before, _ := stock.measure(t, requests)
		write(t, c.title, before, figures)
	}
	if stock != nil || t.Failed() {
		wrong := slices.DeleteFunc(outcomes, func(o string) bool { return strings.HasPrefix(o, "blocked") == c.attacks })
		t.Log("\n" + strings.Join(wrong, "\n"))
	}
}

func thin(all []request, n int) []request {
	var some []request
	for i := 0; i < len(all); i += n {
		some = append(some, all[i])
	}
	return some
}

func write(t testing.TB, title string, stock, tuned map[string]figure) {
	t.Helper()
	var b strings.Builder
	fmt.Fprintf(&b, "### %s\n\n| | requests | stock level 1 | tuned |\n|---|---|---|---|\n", title)
	row := func(name string, s, u figure) {
		fmt.Fprintf(&b, "| %s | %d | %d (%.1f %%) | %d (%.1f %%) |\n", name, s.all, s.blocked, 100*s.share(), u.blocked, 100*u.share())
	}
	for _, name := range slices.Sorted(maps.Keys(stock)) {
		row(name, stock[name], tuned[name])
	}
	row("all", total(stock), total(tuned))
	t.Log("\n" + b.String())
}
