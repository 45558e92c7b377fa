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

// corpus is a set of requests with the required block rate under the tuned profile.
type corpus struct {
	title, dir string
	read       func(testing.TB, string) []request
	attacks    bool
	// bound is the maximum block rate for benign requests, or the minimum for attacks. If it is zero, the corpus is
	// only measured.
	bound float64
}

// corpora are in the order of docs/detection.md. The first three were used for tuning. The held-out corpora were
// written later and never used for tuning, so they have no bound and give an unbiased estimate.
var corpora = []corpus{
	{title: "Benign requests that are blocked, by category", dir: "testdata/benign", read: readBenign, bound: 0.01},
	{
		title: "The second corpus: benign requests that are blocked", dir: "testdata/second/benign",
		read: readBenign, bound: 0.04,
	},
	{title: "Attacks that are blocked, by placement", dir: "testdata/attacks", read: readAttacks, attacks: true, bound: 0.97},
	{title: "Held out: benign requests that are blocked", dir: "testdata/heldout/benign", read: readBenign},
	{
		title: "Held out: attacks that are blocked, by placement", dir: "testdata/heldout/attacks",
		read: readAttacks, attacks: true,
	},
}

// tally counts the requests of a group and those that were blocked.
type tally struct{ all, blocked int }

func (f tally) share() float64 { return float64(f.blocked) / float64(f.all) }

// measure sends requests, counts the 403 responses per group, and returns a result line per request. Any status other
// than 200 or 403 is an error, because such a request did not test the rules.
func (e *edge) measure(t testing.TB, requests []request) (map[string]tally, []string) {
	t.Helper()
	outcomes, errs := make([]outcome, len(requests)), make([]error, len(requests))
	forEachParallel(len(requests), func(i int) {
		outcomes[i], errs[i] = e.send(context.WithoutCancel(t.Context()), requests[i].raw())
	})
	groups := map[string]tally{}
	var results []string
	for i, r := range requests {
		s := outcomes[i].status
		if s == 400 && r.attack { // the edge rejects an ambiguous target before the origin sees it
			s = 403
		}
		if errs[i] != nil || s != 200 && s != 403 {
			t.Errorf("%s, %s: status %d, %v", r.group, r.name, s, errs[i])
		}
		f := groups[r.group]
		f.all++
		if s == 403 {
			f.blocked++
			var rules []string
			for _, ev := range outcomes[i].events {
				for _, m := range ev.Rules {
					rules = append(rules, m.ID)
				}
			}
			results = append(results, fmt.Sprintf("blocked %s, %s: %v", r.group, r.name, rules))
		} else {
			results = append(results, fmt.Sprintf("passed %s, %s", r.group, r.name))
		}
		groups[r.group] = f
	}
	return groups, results
}

func total(groups map[string]tally) tally {
	var sum tally
	for _, f := range groups {
		sum.all += f.all
		sum.blocked += f.blocked
	}
	return sum
}

// This test enforces the block rates of the default profile. With EDGEFLEET_QUALITY=1 it also measures the stock
// profile and the held-out corpora, and logs the tables of docs/detection.md and each misclassified request.
func TestTunedProfile_BlockRates(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: sends thousands of requests")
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
		t.Fatalf("got %d requests, want at least 500 for a meaningful rate", len(requests))
	}
	if raceEnabled {
		requests = everyNth(requests, 40)
	}
	groups, outcomes := tuned.measure(t, requests)
	sum := total(groups)
	t.Logf("%d of %d requests are blocked", sum.blocked, sum.all)
	withinBound := !c.attacks && sum.share() <= c.bound || c.attacks && sum.share() >= c.bound
	if c.bound > 0 && !withinBound && !raceEnabled {
		t.Errorf("block rate is %.1f %%; the bound is %.0f %%", 100*sum.share(), 100*c.bound)
	}
	if stock != nil {
		before, _ := stock.measure(t, requests)
		logTable(t, c.title, before, groups)
	}
	if stock != nil || t.Failed() {
		misclassified := slices.DeleteFunc(outcomes, func(o string) bool {
			return strings.HasPrefix(o, "blocked") == c.attacks
		})
		t.Log("\n" + strings.Join(misclassified, "\n"))
	}
}

func everyNth(all []request, n int) []request {
	var sampled []request
	for i := 0; i < len(all); i += n {
		sampled = append(sampled, all[i])
	}
	return sampled
}

func logTable(t testing.TB, title string, stock, tuned map[string]tally) {
	t.Helper()
	var b strings.Builder
	fmt.Fprintf(&b, "### %s\n\n| | requests | stock level 1 | tuned |\n|---|---|---|---|\n", title)
	row := func(name string, s, u tally) {
		fmt.Fprintf(&b, "| %s | %d | %d (%.1f %%) | %d (%.1f %%) |\n", name, s.all, s.blocked, 100*s.share(),
			u.blocked, 100*u.share())
	}
	for _, name := range slices.Sorted(maps.Keys(stock)) {
		row(name, stock[name], tuned[name])
	}
	row("all", total(stock), total(tuned))
	t.Log("\n" + b.String())
}
