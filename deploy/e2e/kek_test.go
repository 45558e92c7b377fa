package e2e_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

const chapterRotate = "Rotate keys and tokens"

// kekStatus returns the cluster's KEK status, or the zero value if the API is unavailable.
func (m *member) kekStatus() apiv1.KEKStatus {
	s, err := m.client().GetKEKStatus(m.t.Context())
	if err != nil {
		return apiv1.KEKStatus{}
	}
	return s
}

// allHaveKEKs reports whether there are n members and each has exactly the named keys.
func allHaveKEKs(s apiv1.KEKStatus, n int, names ...string) bool {
	return len(s.Members) == n && !slices.ContainsFunc(s.Members, func(m apiv1.KEKMember) bool {
		return !slices.Equal(m.Keys, names)
	})
}

// kekNames parses the output of controlplane kek and returns the key names, oldest first.
func kekNames(out string) []string {
	var all []string
	for line := range strings.Lines(out) {
		all = append([]string{strings.Fields(line)[0]}, all...)
	}
	return all
}

// rotateKEK rotates the key-encryption key of the three members, one member at a time.
func (l *runbookEnv) rotateKEK() {
	r := l.chapterOn(chapterRotate, l.m1, l.m1.env())
	others := []*member{l.m2, l.m3}
	old := kekNames(r.mustRun("controlplane kek list --file /etc/edgefleet/kek"))[0]
	both := kekNames(r.mustRun("controlplane kek add --file /etc/edgefleet/kek"))
	if len(both) != 2 || both[0] != old {
		l.t.Fatalf("got keys %q, want %s and a new key", both, old)
	}
	newest := both[1]
	l.escrow, l.oldKEK = string(read(l.t, l.m1.kek)), old
	if res := l.m1.fleetctl("cluster", "kek", "rotate"); res.code != fleet.ExitConflict ||
		!strings.Contains(res.stderr, "controlplane kek add") {
		l.t.Errorf("rotate before any member loaded the key: %d %s", res.code, res.stderr)
	}
	r.mustRun("systemctl restart edgefleet-controlplane")
	eventually(l.t, "m1 has loaded both", func() bool {
		s := l.m1.kekStatus()
		return len(s.Members) == 3 && slices.Equal(s.Members[0].Keys, both)
	})
	l.m1.must("cluster", "transfer-leader", "--to", "m1")
	awaitLeader(l.t, l.m1)
	if res := l.m1.fleetctl("cluster", "kek", "rotate"); res.code != fleet.ExitConflict ||
		!strings.Contains(res.stderr, newest+" is not on every member: m2, m3") {
		l.t.Errorf("rotate while two members lack the key: %d %s", res.code, res.stderr)
	}
	for _, m := range others {
		write(l.t, m.kek, l.escrow)
		m.stop()
		m.launch()
		eventually(l.t, m.id+" has loaded both", func() bool {
			i := slices.IndexFunc(l.m1.kekStatus().Members, func(k apiv1.KEKMember) bool {
				return string(k.Member) == m.id && slices.Equal(k.Keys, both)
			})
			return i >= 0
		})
	}
	r.expectContains(r.mustRun("fleetctl cluster kek show"), old+" is active; no secrets await re-encryption")
	r.expectContains(r.mustRun(`fleetctl cluster kek rotate --reason "yearly"`), newest+" is active")
	eventually(l.t, "every secret is re-encrypted", func() bool {
		s := l.m1.kekStatus()
		return s.ActiveKey == newest && s.Waiting == 0
	})
	r.mustRun("fleetctl cluster snapshot save after-the-rotation.snapshot")
	r.mustRun("controlplane kek drop OLD --file /etc/edgefleet/kek --yes", "OLD", old)
	for _, m := range others {
		if res := run(l.t, "controlplane", nil, "kek", "drop", old, "--file", m.kek, "--yes"); res.code != fleet.ExitOK {
			l.t.Fatal(res.stderr)
		}
	}
	for _, m := range []*member{l.m1, l.m2, l.m3} {
		m.stop()
		m.launch()
	}
	eventually(l.t, "every member has only the new key", func() bool { return allHaveKEKs(l.m1.kekStatus(), 3, newest) })
	l.m1.must("tenant", "add", "rotated")
	eventually(l.t, "the cluster decrypts its secrets", func() bool {
		return strings.Contains(l.m1.fleetctl("cluster", "check").stdout, "decrypts the cluster's secrets")
	})
}

// checkOldKEKRequired verifies that a backup from before the rotation needs the old key, and that the error names it.
func (l *runbookEnv) checkOldKEKRequired() {
	l.t.Helper()
	snapshot := filepath.Join(l.dir, "edgefleet.snapshot")
	res := l.m1.controlplane("init", "--from-snapshot", snapshot, "--recovery-key",
		filepath.Join(l.dir, "recovery.key"), "--yes")
	if res.code != fleet.ExitDenied || !strings.Contains(res.stderr, l.oldKEK) ||
		!strings.Contains(res.stderr, "from escrow") {
		l.t.Errorf("restore without the old key: %d %s", res.code, res.stderr)
	}
	if _, err := os.Stat(l.m1.data()); !os.IsNotExist(err) {
		l.t.Errorf("failed init left a data directory: %v", err)
	}
	write(l.t, l.m1.kek, l.escrow)
}

func (d *loadedFleet) kekFile(member string) string {
	return filepath.Join(d.dir, "config", member+".kek")
}

func (d *loadedFleet) kekStatus() (s apiv1.KEKStatus) {
	d.t.Helper()
	// empty while there is no leader
	_ = json.Unmarshal([]byte(run(d.t, "fleetctl", d.env(), "cluster", "kek", "show", "-o", "json").stdout), &s)
	return s
}

func (d *loadedFleet) awaitKEKs(names ...string) {
	d.t.Helper()
	eventually(d.t, "every member has "+strings.Join(names, " and "), func() bool {
		return allHaveKEKs(d.kekStatus(), 3, names...)
	})
}

func TestKEK_RotationUnderTraffic(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	collector := newCollector(t)
	d := newLoadedFleet(t, "--otlp", collector.url)
	s := d.startCapture(collector)
	members := []string{"m1", "m2", "m3"}
	dir := t.TempDir()
	first, before, after, last := filepath.Join(dir, "first.snapshot"), filepath.Join(dir, "before.snapshot"),
		filepath.Join(dir, "after.snapshot"), filepath.Join(dir, "last.snapshot")
	s.provision()
	s.sendCustomerSecrets()
	d.ctl("cluster", "snapshot", "save", first)
	s.collect(first)
	s.rekey()
	d.ctl("cluster", "snapshot", "save", before)
	s.collect(before)
	both := kekNames(d.must("kek", "add", "--file", d.kekFile("m1")).stdout)
	old, newest := both[0], both[1]
	escrow := string(read(t, d.kekFile("m1")))
	for _, m := range members {
		write(t, d.kekFile(m), escrow)
		d.do("kill", m)
		d.do("start", m)
		eventually(t, m+" has both keys", func() bool {
			return slices.ContainsFunc(d.kekStatus().Members, func(k apiv1.KEKMember) bool {
				return string(k.Member) == m && slices.Equal(k.Keys, both)
			})
		})
	}
	d.awaitKEKs(both...)
	d.ctl("cluster", "kek", "rotate")
	eventually(t, "every secret is re-encrypted", func() bool {
		k := d.kekStatus()
		return k.ActiveKey == newest && k.Waiting == 0
	})

	// Remove the old key from all members and restart them together.
	for _, m := range members {
		d.must("kek", "drop", old, "--file", d.kekFile(m), "--yes")
	}
	d.do("kill", members...)
	d.do("start", members...)
	d.awaitKEKs(newest)
	d.ctl("cluster", "snapshot", "save", after)
	d.checkDecrypts(after, d.kekFile("m1"))
	s.collect(after)
	d.checkPropagation(0) // nodes must accept manifests and keys from the re-encrypted secrets

	// An older backup needs the old key, and the error names it.
	restore := []string{"cluster", "snapshot", "restore", before, "--recovery-key", d.recovery, "--yes"}
	if r := run(t, "fleetctl", d.env(), restore...); r.code != fleet.ExitDenied || !strings.Contains(r.stderr, old) ||
		!strings.Contains(r.stderr, "from escrow") {
		t.Errorf("without the old key: %d %s", r.code, r.stderr)
	}
	for _, m := range members {
		write(t, d.kekFile(m), escrow)
	}
	d.do("kill", members...)
	d.do("start", members...)
	d.awaitKEKs(both...)
	d.ctl(restore...)
	d.checkPropagation(1)
	eventually(t, "the restored secrets are re-encrypted", func() bool {
		k := d.kekStatus()
		return k.ActiveKey == newest && k.Waiting == 0
	})
	d.checkTraffic()

	// After the failures, rotation and restore, no secret may have leaked.
	s.restartNode(t, "n1")
	s.transferZone()
	d.checkPropagation(1)
	d.ctl("cluster", "snapshot", "save", last)
	s.collect(last)
	s.scan()
}

// checkDecrypts verifies that the keys in file decrypt every secret in a snapshot.
func (d *loadedFleet) checkDecrypts(snapshot, file string) {
	d.t.Helper()
	kek, err := keyring.LoadKEK(file)
	if err != nil {
		d.t.Fatal(err)
	}
	loaded, err := backup.Load(bytes.NewReader(read(d.t, snapshot)), kek)
	if err != nil {
		d.t.Fatal(err)
	}
	v := loaded.State.Read()
	certificates, entries := slices.Collect(v.Certificates()), v.EntriesBelow("")
	if len(certificates) == 0 || len(entries) == 0 {
		d.t.Errorf("got %d certificates and %d ACME account entries, want at least one of each",
			len(certificates), len(entries))
	}
	for _, c := range certificates {
		if _, err := kek.Open(c.Key, keyring.CertKeyAAD(c.Tenant, c.Host, c.SPKI, c.Generation)); err != nil {
			d.t.Errorf("certificate of %s: %v", c.Host, err)
		}
	}
	for _, e := range entries {
		var s fleet.Sealed
		if err := fleet.DecodeStrict(e.Value, &s); err != nil {
			d.t.Errorf("%s: %v", e.Key, err)
		} else if _, err := kek.Open(s, keyring.StorageAAD(e.Key)); err != nil {
			d.t.Errorf("%s: %v", e.Key, err)
		}
	}
}

func TestKEK_JoinAfterRotation(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts three members")
	}
	t.Parallel()
	m1 := newMember(t, "m1")
	m1.initialize()
	first := string(read(t, m1.kek))
	kek := func(args ...string) []string {
		t.Helper()
		r := run(t, "controlplane", nil, append(append([]string{"kek"}, args...), "--file", m1.kek)...)
		if r.code != fleet.ExitOK {
			t.Fatal(r.stderr)
		}
		return kekNames(r.stdout)
	}
	both := kek("add")
	m1.start()
	m1.must("cluster", "kek", "rotate")
	m1.stop()
	kek("drop", both[0], "--yes")
	m1.start()
	join := func(id, keys string) *member {
		t.Helper()
		m := newMember(t, id)
		write(t, m.kek, keys)
		m.configure("raft_timeout: 500ms")
		if r := m.controlplane("join", "--address", m1.at(8440), "--token",
			m1.must("cluster", "join-token")); r.code != fleet.ExitOK {
			t.Fatal(r.stderr)
		}
		m.launch()
		return m
	}
	// The replicated log starts with secrets that were encrypted with the old key.
	m2 := join("m2", string(read(t, m1.kek)))
	eventually(t, "m2 has decrypted the secrets", func() bool {
		s := m1.kekStatus()
		return len(s.Members) == 2 && slices.Equal(s.Members[1].Keys, both[1:]) && m2.running()
	})
	m3 := join("m3", first)
	eventually(t, "m3 exits", func() bool { return !m3.running() })
	if err := m3.wait(); err == nil || !strings.Contains(m3.log.String(), "does not decrypt the secrets of cluster") ||
		!strings.Contains(m3.log.String(), "encrypted with "+both[1]) {
		t.Errorf("m3 exited with %v: %s", err, m3.log)
	}
	if r := m1.fleetctl("cluster", "kek", "rotate"); r.code != fleet.ExitConflict {
		t.Errorf("rotate to the active key: %d %s", r.code, r.stderr)
	}
	for word, args := range map[string][]string{
		"cannot be dropped": {both[1], "--yes"}, "does not contain key": {both[0], "--yes"}, "use --yes": {both[1]},
	} {
		r := run(t, "controlplane", nil, append([]string{"kek", "drop", "--file", m1.kek}, args...)...)
		if r.code == fleet.ExitOK || !strings.Contains(r.stderr, word) || !slices.Equal(kek("list"), both[1:]) {
			t.Errorf("drop %q: %d %s", args, r.code, r.stderr)
		}
	}
	run(t, "controlplane", nil, "kek", "drop", "--file", m1.kek).expectError(t, fleet.ExitUsage, "kek list")
}

func TestKEK_MemberOfflineDuringRotation(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts two members")
	}
	t.Parallel()
	m1, m2 := newMember(t, "m1"), newMember(t, "m2")
	m1.initialize()
	m1.start()
	write(t, m2.kek, string(read(t, m1.kek)))
	m2.configure("raft_timeout: 500ms\nnonvoter: true") // m1 keeps a quorum without it
	if r := m2.controlplane("join", "--address", m1.at(8440), "--token",
		m1.must("cluster", "join-token")); r.code != fleet.ExitOK {
		t.Fatal(r.stderr)
	}
	has := func(names ...string) func() bool {
		return func() bool { s := m1.kekStatus(); return m2.running() && allHaveKEKs(s, 2, names...) }
	}
	m2.launch()
	old := m1.kekStatus().ActiveKey
	eventually(t, "m2 has decrypted the secrets", has(old))
	m2.stop()
	stale := filepath.Join(t.TempDir(), "away")
	if err := os.CopyFS(stale, os.DirFS(m2.data())); err != nil {
		t.Fatal(err)
	}

	both := kekNames(run(t, "controlplane", nil, "kek", "add", "--file", m1.kek).stdout)
	write(t, m2.kek, string(read(t, m1.kek)))
	m1.stop()
	m1.start()
	m2.launch()
	eventually(t, "both members have both keys", has(both...))
	m1.must("cluster", "kek", "rotate")
	for _, m := range []*member{m1, m2} {
		m.stop()
		if r := run(t, "controlplane", nil, "kek", "drop", old, "--file", m.kek, "--yes"); r.code != fleet.ExitOK {
			t.Fatal(r.stderr)
		}
	}
	m1.start()

	// Reset m2's disk to before the rotation, so that it has nothing encrypted with the new key.
	if err := errors.Join(os.RemoveAll(m2.data()), os.CopyFS(m2.data(), os.DirFS(stale))); err != nil {
		t.Fatal(err)
	}
	m2.launch()
	eventually(t, "m2 has decrypted the secrets with the new key", has(both[1]))
}

const chapterKEKGone = "The key-encryption key is missing"

func TestKEK_FileMissing(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts two members")
	}
	t.Parallel()
	m1, m2 := newMember(t, "m1"), newMember(t, "m2")
	m1.configure("raft_timeout: 500ms", "log_level: info")
	m1.initialize()
	m1.start()
	key := string(read(t, m1.kek))
	write(t, m2.kek, key)
	m2.configure("raft_timeout: 500ms", "log_level: info")
	if r := m2.controlplane("join", "--address", m1.at(8440), "--token",
		m1.must("cluster", "join-token")); r.code != fleet.ExitOK {
		t.Fatal(r.stderr)
	}
	m2.launch()
	name := kekNames(run(t, "controlplane", nil, "kek", "list", "--file", m1.kek).stdout)
	has := func(keys ...string) func() bool {
		return func() bool {
			i := slices.IndexFunc(m1.kekStatus().Members, func(k apiv1.KEKMember) bool {
				return k.Member == "m2" && slices.Equal(k.Keys, keys)
			})
			return i >= 0
		}
	}
	eventually(t, "m2 is a voter and has its key", func() bool {
		return has(name...)() && strings.Count(m1.fleetctl("cluster", "members").stdout, "voter") == 2
	})
	book := openRunbook(t)
	r := book.chapterOn(chapterKEKGone, m1, m1.env())

	// Key missing at startup: the member must still vote, because two members have no quorum without it. It must resume
	// normal work when the file returns.
	for desc, breakFile := range map[string]func() error{
		"deleted":    func() error { return os.Remove(m2.kek) },
		"unreadable": func() error { return errors.Join(os.Remove(m2.kek), os.Symlink(m2.kek, m2.kek)) },
	} {
		m2.stop()
		if err := breakFile(); err != nil {
			t.Fatal(err)
		}
		m2.launch()
		eventually(t, "m2 runs without its key, "+desc, has())
		eventually(t, "m2 is ready and reports the missing key", func() bool {
			status, body := m2.ready()
			return status == 200 && strings.Contains(body, m2.kek) && strings.Contains(body,
				"copy the key from another member")
		})
		eventually(t, "a tenant is added", func() bool { return m1.fleetctl("tenant", "add", desc).code == fleet.ExitOK })
		eventually(t, "the log reports the missing key, "+desc, func() bool {
			return strings.Contains(m2.log.String(), "no key-encryption key") && strings.Contains(m2.log.String(), m2.kek)
		})
		if err := os.RemoveAll(m2.kek); err != nil {
			t.Fatal(err)
		}
		write(t, m2.kek, key)
		eventually(t, "m2 has its key again", has(name...))
	}

	// Key removed at run time: the member keeps using the key in memory and warns against a restart.
	for desc, m := range map[string]*member{"the leader": m1, "the follower": m2} {
		if err := os.Remove(m.kek); err != nil {
			t.Fatal(err)
		}
		eventually(t, desc+" reports the missing key", func() bool {
			status, body := m.ready()
			return status == 200 && strings.Contains(body, m.kek) && strings.Contains(body, "which a restart would lose")
		})
		eventually(t, desc+" logs a warning", func() bool {
			return strings.Contains(m.log.String(), "do not restart this member")
		})
		eventually(t, "a join token is created", func() bool {
			return m1.fleetctl("node", "join-token").code == fleet.ExitOK
		})
		if m == m1 {
			r.expectContains(r.tryRun("fleetctl cluster check").stdout, "key-encryption key", "which a restart would lose")
			r.expectContains(r.mustRun("fleetctl cluster kek show"), name[0]+" is active")
			r.expectContains(r.curl("http://"+m1.at(8444)+"/metrics"), "edgefleet_kek_loaded 1",
				"edgefleet_kek_provider_up 0")
		}
		write(t, m.kek, key)
		eventually(t, desc+" clears the warning", func() bool {
			_, body := m.ready()
			return body != "" && !strings.Contains(body, m.kek)
		})
	}
	if left := book.pending[chapterKEKGone]; len(left) > 0 {
		t.Errorf("runbook commands not executed: %q", left)
	}
}

func TestKEK_SystemdCredential(t *testing.T) {
	t.Parallel()
	m := newMember(t, "m1")
	m.initialize()
	credentials := filepath.Join(m.dir, "credentials")
	if err := os.Mkdir(credentials, 0o700); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(credentials, "kek")
	installKey := func() {
		t.Helper()
		write(t, file, string(read(t, m.kek)))
		if err := os.Chmod(file, 0o440); err != nil {
			t.Fatal(err)
		}
	}
	installKey()
	m.configure("kek_file: " + file)
	m.controlplane("run").expectError(t, fleet.ExitFailure, "chmod 600") // too permissive outside a credentials directory
	m.environ = []string{"CREDENTIALS_DIRECTORY=" + credentials}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	m.start()
	eventually(t, "the member reports the missing credential", func() bool {
		_, body := m.ready()
		return strings.Contains(body, "systemd credential kek") && strings.Contains(body, "LoadCredential")
	})
	installKey()
	eventually(t, "the member has its key", func() bool { return m.fleetctl("node", "join-token").code == fleet.ExitOK })
}
