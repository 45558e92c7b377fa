package faulttest_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/edgefleet/edgefleet/deploy/faulttest"
)

var (
	seeds     = flag.Int("seeds", 3, "number of seeded histories to run")
	firstSeed = flag.Uint64("seed", 1, "first seed")
)

// checkTimeout limits the linearizability check of one history, in real time.
const checkTimeout = time.Minute

func TestCluster_LinearizableUnderFaults(t *testing.T) {
	for i := range *seeds {
		seed := *firstSeed + uint64(i)
		t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			t.Parallel()
			runHistory(t, faulttest.NewPlan(seed))
		})
	}
}

func runHistory(t *testing.T, p faulttest.Plan) {
	t.Helper()
	var history *faulttest.History
	var timeline []string
	dir := t.TempDir()
	defer func() { // deferred because a failing bubble also ends the enclosing test
		if t.Failed() {
			t.Logf("reproduce seed %d with: go test ./deploy/faulttest -seeds 1 -seed %d\n%s", p.Seed, p.Seed,
				strings.Join(timeline, "\n"))
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		c, err := faulttest.NewCluster(p.Size, dir, rand.New(rand.NewPCG(p.Seed, 2)))
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := c.Close(); err != nil {
				t.Error(err)
			}
			timeline = c.Timeline()
		}()
		if history, err = p.Run(c); err != nil {
			t.Error(err)
			return
		}
		states, err := c.Quiesce()
		if err != nil {
			t.Error(err)
			return
		}
		faulttest.CheckFleet(t, c.Ledger, states)
	})
	if history != nil {
		checkHistory(t, history)
		known, unknown := history.Counts()
		retried, replayed := history.Retries()
		t.Logf("seed %d: %d members, %d operations with a known outcome, %d unknown; %d successful retries, %d of them replayed",
			p.Seed, p.Size, known, unknown, retried, replayed)
		if known < 15 {
			t.Errorf("only %d operations have a known outcome, too few for a meaningful check", known)
		}
	}
}

func checkHistory(t *testing.T, h *faulttest.History) {
	t.Helper()
	for _, s := range h.Anomalies() {
		t.Errorf("invalid response: %s", s)
	}
	switch result, info := h.Linearizable(checkTimeout); result {
	case porcupine.Ok:
	case porcupine.Unknown:
		t.Errorf("linearizability check did not finish within %s", checkTimeout)
	case porcupine.Illegal:
		dir, err := os.MkdirTemp("", "faulttest-") //nolint:usetesting // must outlive the test
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(dir, "history.html")
		if err := faulttest.Visualize(info, file); err != nil {
			t.Error(err)
		}
		t.Errorf("the history is not linearizable: open %s", file)
	}
}
