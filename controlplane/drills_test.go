package controlplane_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// runRestoreDrill runs a restore drill to completion.
func (c *cluster) runRestoreDrill() fleet.Drill {
	c.t.Helper()
	d := c.startRestoreDrill()
	c.await("the drill ended", func() bool {
		d = c.drill(d.ID)
		return d.State != fleet.DrillRunning
	})
	return d
}

// startRestoreDrill starts a restore drill.
func (c *cluster) startRestoreDrill() fleet.Drill {
	c.t.Helper()
	d, err := c.client().StartDrill(c.t.Context(), apiv1.DrillCreate{Kind: fleet.DrillRestore})
	if err != nil {
		c.t.Fatal(err)
	}
	return d
}

// drill returns the current state of a drill.
func (c *cluster) drill(id string) fleet.Drill {
	c.t.Helper()
	var d fleet.Drill
	c.await("the drill can be read", func() bool {
		var err error
		d, err = c.client().GetDrill(c.t.Context(), id)
		return err == nil
	})
	return d
}

func TestRestoreDrill(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.addTenant("acme")
	d := c.runRestoreDrill()
	if d.State != fleet.DrillPassed || !strings.Contains(d.Target, "no backups are scheduled") ||
		!strings.Contains(d.Detail, "state hash") || d.EndedAt.IsZero() {
		t.Errorf("without a schedule: %+v", d)
	}
	c.members[0].stop(t)
	first, dir := c.members[0].config, filepath.Join(t.TempDir(), "backups")
	first.Backup = controlplane.Backup{Destination: "file://" + dir, Interval: time.Hour, Retain: 3}
	left := filepath.Join(first.DataDir, "drill-left") // left by a killed leader
	if err := os.MkdirAll(left, 0o700); err != nil {
		t.Fatal(err)
	}
	c.members = nil
	c.run(first)
	s := c.awaitBackups("a backup is created", func(s fleet.BackupStatus) bool { return s.Last != nil })
	c.addTenant("late")
	before := c.awaitStatus()
	d = c.runRestoreDrill()
	if d.State != fleet.DrillPassed || d.Target != s.Last.Name || d.RTO <= 0 || d.Lost != 0 {
		t.Errorf("%+v", d)
	}
	after := c.awaitStatus()
	if !c.hasTenant("late") || after.Incarnation != before.Incarnation || len(after.Members) != 1 || after.Leader != "m1" {
		t.Errorf("the drill modified the cluster: %+v", after)
	}
	file := filepath.Join(dir, s.Last.Name)
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	b[len(b)/2] ^= 1
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if d = c.runRestoreDrill(); d.State != fleet.DrillFailed || d.Target != s.Last.Name || d.Detail == "" ||
		strings.Contains(d.Detail, "verified against the backup") {
		t.Errorf("with a corrupt backup: %+v", d)
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if d = c.runRestoreDrill(); d.State != fleet.DrillFailed || !strings.Contains(d.Detail, "there is no backup") {
		t.Errorf("without a backup: %+v", d)
	}
	if err := syscall.Mkfifo(file, 0o600); err != nil { // reading the FIFO blocks the drill
		t.Fatal(err)
	}
	interrupted := c.startRestoreDrill()
	c.await("the drill has started", func() bool { return c.drill(interrupted.ID).Detail != "" })
	c.members[0].stop(t) // simulates running out of memory
	if err := os.WriteFile(file+".whole", b, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(file+".whole", file); err != nil {
		t.Fatal(err)
	}
	c.members = nil
	c.run(first)
	c.await("the interrupted drill is marked failed", func() bool {
		return c.drill(interrupted.ID).State == fleet.DrillFailed
	})
	if d = c.drill(interrupted.ID); !strings.Contains(d.Detail, "m1") || !strings.Contains(d.Detail, "run it again") ||
		d.EndedAt.IsZero() {
		t.Errorf("interrupted drill: %+v", d)
	}
	if rest, err := filepath.Glob(filepath.Join(first.DataDir, "drill-*")); err != nil || len(rest) != 0 {
		t.Errorf("leftover drill directories: %v, %v", rest, err)
	}
}
