package e2e_test

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func (l *runbookEnv) backupAndCorruption() {
	r := l.chapterOn("Configure backups", l.m1, l.m1.env())
	r.mustRun("fleetctl cluster snapshot save edgefleet.snapshot")
	r.expectContains(r.mustRun("fleetctl cluster snapshot inspect edgefleet.snapshot"), "state hash")

	eventually(l.t, "a backup exists", func() bool { return l.m1.fleetctl("cluster", "backups").code == fleet.ExitOK })
	r.mustRun("fleetctl cluster backups")
	r.expectContains(r.mustRun("fleetctl drill run restore"), "passed", "state hash")
	r.expectContains(r.tryRun("fleetctl cluster check").stdout, "backup")

	r = l.chapterOn("Disk full", l.m2, l.m1.env())
	r.expectContains(r.tryRun("fleetctl cluster check").stdout, "disk of m1", "ports of m2")
	r.expectContains(r.mustRun("curl -s http://127.0.0.1:8444/readyz", "127.0.0.1", l.m2.ip), "ready")
	r.mustRun("df -h /var/lib/edgefleet/controlplane")
	r.mustRun("systemctl restart edgefleet-controlplane")
	eventually(l.t, "m2 is ready", func() bool { status, _ := l.m2.ready(); return status == http.StatusOK })

	const chapter = "Corrupt Raft log or snapshot"
	l.m2.stop()
	segments, err := filepath.Glob(l.m2.path("raft/wal/*.wal"))
	if err != nil || len(segments) == 0 {
		l.t.Fatalf("no log in %s: %v", l.m2.data(), err)
	}
	b := read(l.t, segments[0])
	copy(b[len(b)/2:], "no log")
	for i := range min(4096, len(b)) {
		b[i] ^= 0x55
	}
	write(l.t, segments[0], string(b))
	if res := l.m2.controlplane("run"); res.code == fleet.ExitOK || !strings.Contains(res.stderr, "corrupt") {
		l.t.Errorf("start with a corrupt log: %d %s", res.code, res.stderr)
	}
	r = l.chapterOn(chapter, l.m2, l.m1.env())
	r.mustRun("fleetctl cluster remove m2 --yes")
	r.mustRun("mv /var/lib/edgefleet/controlplane /var/lib/edgefleet/controlplane.corrupt")
	l.rejoin(r, "controlplane join … && controlplane run …", l.m2)
	l.awaitVoters(3)
}

// rejoin executes a runbook command whose arguments are elided.
func (l *runbookEnv) rejoin(r *chapterRunner, command string, m *member) {
	l.t.Helper()
	r.member = m
	r.mustRun(command, "join …", "join --config "+m.file()+" --address "+l.m1.at(8440)+" --token "+l.m1.must("cluster",
		"join-token"), "run …", "run --config "+m.file())
	if !m.launched() {
		m.launch()
	}
}

func (l *runbookEnv) restore() {
	l.m1.must("tenant", "add", "mistake")
	r := l.chapterOn("Configure backups", l.m1, l.m1.env())
	r.mustRun("fleetctl cluster snapshot restore edgefleet.snapshot --recovery-key recovery.key", "recovery.key",
		"recovery.key --yes")
	eventually(l.t, "the tenant is deleted", func() bool {
		return !strings.Contains(l.m1.fleetctl("tenant", "list").stdout, "mistake")
	})
}

func (l *runbookEnv) lostQuorum() {
	kill(l.t, l.m2)
	kill(l.t, l.m3)
	none := l.chapterOn("No leader", l.m1, l.m1.env())
	none.expectContains(none.tryRun("fleetctl cluster check").stdout, "m2", "fail")
	r := l.chapterOn("Lost quorum", l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl cluster status --addr MEMBER:8440", "MEMBER", l.m1.ip), "log index", " (term ")
	r.mustRun("systemctl stop edgefleet-controlplane")
	r.mustRun("cp -a /var/lib/edgefleet/controlplane /var/lib/edgefleet/controlplane.before")
	r.mustRun("controlplane recover --config /etc/edgefleet/controlplane.yaml --peers m1=203.0.113.1:8441 --recovery-key recovery.key",
		"203.0.113.1", l.m1.ip, "recovery.key", "recovery.key --yes")
	r.mustRun("systemctl start edgefleet-controlplane")
	awaitLeader(l.t, l.m1)
	if err := os.RemoveAll(l.m2.data()); err != nil {
		l.t.Fatal(err)
	}
	l.m1.must("tenant", "add", "after")
	r.env = l.m1.env()
	l.rejoin(r, "fleetctl cluster join-token && controlplane join …", l.m2)
	l.awaitVoters(2)
	r.mustRun("fleetctl cluster incarnation start --recovery-key recovery.key")
}

// kill sends SIGKILL to a member.
func kill(t *testing.T, m *member) {
	t.Helper()
	if !m.running() {
		t.Fatalf("member %s is not running: %s", m.id, m.log)
	}
	m.process.Kill()
	_ = m.wait() // always fails after SIGKILL
}

func (l *runbookEnv) allMembersLost() {
	kill(l.t, l.m1)
	kill(l.t, l.m2)
	if err := os.RemoveAll(l.m1.data()); err != nil {
		l.t.Fatal(err)
	}
	l.checkOldKEKRequired()
	r := l.chapterOn("Configure backups", l.m1, nil)
	r.mustRun("controlplane init --config /etc/edgefleet/controlplane.yaml --from-snapshot edgefleet.snapshot --recovery-key recovery.key",
		"recovery.key", "recovery.key --yes")
	r.mustRun("controlplane run --config /etc/edgefleet/controlplane.yaml")
	eventually(l.t, "m1 leads", func() bool {
		r.env = l.m1.env()
		return strings.Contains(r.shell("fleetctl cluster status").stdout, "leader")
	})
	r.mustRun("fleetctl cluster incarnation list")
	r.expectContains(r.mustRun("fleetctl node list"), "n1")
}
