package e2e_test

import (
	"os"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

// members adds m4, removes m3 after its machine fails, joins a new m3 and removes m4.
func (l *runbookEnv) members() {
	const chapter = "Add, remove and replace members"
	m4 := l.member("m4")
	r := l.chapterOn(chapter, l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl cluster members"), "m1", "m2", "m3")
	r.mustRun("fleetctl cluster add m4 > token")
	r.member = m4
	r.mustRun("controlplane join --config /etc/edgefleet/controlplane.yaml --address FIRST:8440 --token TOKEN",
		"FIRST:8440", l.m1.at(8440), "TOKEN", r.savedToken())
	r.mustRun("controlplane run --config /etc/edgefleet/controlplane.yaml")
	l.awaitVoters(4)
	r.mustRun("fleetctl cluster transfer-leader")
	r.mustRun("fleetctl cluster transfer-leader --to m2")
	eventually(l.t, "m2 leads", func() bool {
		s, err := l.m1.client().GetCluster(l.t.Context(), client.ClusterOptions{})
		return err == nil && s.Leader == "m2"
	})

	kill(l.t, l.m3)
	r.mustRun(`fleetctl cluster remove m3 --reason "hardware failure" --yes`)
	l.awaitVoters(3)
	r.expectContains(r.mustRun("fleetctl cluster status"), "m1", "m2", "m4")

	// A new machine reuses the ID.
	if err := os.RemoveAll(l.m3.data()); err != nil {
		l.t.Fatal(err)
	}
	token := r.mustRun("fleetctl cluster add m3")
	if res := l.m3.controlplane("join", "--address", l.m1.at(8440), "--token", token); res.code != 0 {
		l.t.Fatal(res.stderr)
	}
	l.m3.launch()
	l.awaitVoters(4)

	r.mustRun(`fleetctl cluster remove m4 --reason "back to three" --yes`)
	eventually(l.t, "m4 exits", func() bool { return !m4.running() })
	if err := m4.wait(); err == nil || !strings.Contains(m4.log.String(), "join it again with a new token") {
		l.t.Errorf("m4 exited with %v: %s", err, m4.log)
	}
	l.awaitVoters(3)
	l.m1.must("cluster", "transfer-leader", "--to", "m1")
	awaitLeader(l.t, l.m1)
}

// upgrade restarts a member as an upgrade would.
func (l *runbookEnv) upgrade() {
	r := l.chapterOn("Upgrade the control plane", l.m2, l.m1.env())
	r.expectContains(r.mustRun("fleetctl cluster status"), "log format")
	r.mustRun("fleetctl cluster snapshot save before-the-upgrade.snapshot")
	r.mustRun("systemctl restart edgefleet-controlplane")
	l.awaitVoters(3)
}
