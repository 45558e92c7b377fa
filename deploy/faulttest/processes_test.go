package faulttest_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/deploy/faulttest"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

var processes = flag.Int("processes", 12, "number of seeded histories to run against real processes")

// The histories run in sequence against one control plane of three real processes.
func TestRealProcesses_LinearizableUnderFaults(t *testing.T) {
	if testing.Short() || *processes == 0 {
		t.Skip("slow: runs real processes")
	}
	c := startProcesses(t)
	if !c.SmallDisks {
		t.Log("skipping full-disk faults: mounting a tmpfs requires root")
	}
	t.Logf("three members running after %s", c.Age().Round(time.Millisecond))
	a := startAttack(t, c)
	for i := range *processes {
		p := faulttest.NewProcessPlan(*firstSeed + uint64(i))
		t.Run(fmt.Sprintf("seed %d", p.Seed), func(t *testing.T) {
			history, states, err := p.RunOn(t.Context(), c)
			if err != nil {
				t.Error(err)
			} else {
				faulttest.CheckFleet(t, c.Ledger, states)
			}
			checkHistory(t, history)
			known, unknown := history.Counts()
			retried, replayed := history.Retries()
			t.Logf("seed %d: %v: %d operations with a known outcome, %d unknown; %d successful retries, %d of them replayed",
				p.Seed, p.Process, known, unknown, retried, replayed)
			if known < faulttest.MinKnownOutcomes {
				t.Errorf("only %d operations have a known outcome, too few for a meaningful check", known)
			}
			if t.Failed() {
				t.Logf("reproduce seed %d with: go test ./deploy/faulttest -run RealProcesses -processes 1 -seed %d\n%s",
					p.Seed, p.Seed, strings.Join(c.Timeline(), "\n"))
				logTails(t, c.Dir()) // after Dump the tails contain only stack traces
				c.Dump()
				logTails(t, c.Dir())
			}
		})
		if t.Failed() {
			return // later histories would fail for the same reason
		}
	}
	a.checkDelivery(t, c)
	if missed := c.MissedFaults(); *processes >= 12 && len(missed) > 0 {
		t.Errorf("planned faults that were never injected: %v", missed)
	}
	t.Logf("timeline:\n%s", strings.Join(c.Timeline(), "\n"))
	if t.Failed() {
		logTails(t, c.Dir())
	}
}

func startProcesses(t *testing.T) *faulttest.Processes {
	t.Helper()
	bin := t.TempDir()
	if err := testenv.Build(t.Context(), bin, "../../controlplane/cmd/controlplane"); err != nil {
		t.Fatal(err)
	}
	env, err := localfleet.Open(localfleet.Options{Dir: t.TempDir(), Binaries: bin})
	if err != nil {
		t.Fatal(err)
	}
	c, err := faulttest.StartProcesses(t.Context(), env, rand.New(rand.NewPCG(*firstSeed, 5)))
	t.Cleanup(func() {
		if c != nil {
			err = errors.Join(err, c.Close())
		}
		if err := errors.Join(err, env.Close()); err != nil {
			t.Error(err)
		}
	})
	if err != nil {
		logTails(t, env.Dir)
		t.Fatal(err)
	}
	return c
}

// logTails logs the end of each process log.
func logTails(t *testing.T, dir string) {
	t.Helper()
	logs, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range logs {
		if b, err := os.ReadFile(l); err == nil {
			t.Logf("tail of %s: %s", filepath.Base(l), b[max(0, len(b)-40000):])
		}
	}
}
