package api_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// offlineKey is the only offline signing key.
var offlineKey = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize))

// workerBinary is the worker binary of every test release.
var workerBinary = []byte("program")

// repository returns a signed repository with the given versions and online key.
func repository(t *testing.T, online apiv1.ReleaseKey, versions ...string) release.Repository {
	t.Helper()
	pub, _ := offlineKey.Public().(ed25519.PublicKey)
	key, err := release.ParsePublicKey(online.Key)
	must(t, err)
	year := time.Now().AddDate(1, 0, 0)
	r, err := release.NewRepository(release.Roles{
		Root: []ed25519.PublicKey{pub}, Targets: []ed25519.PublicKey{pub}, Threshold: 1, Online: []ed25519.PublicKey{key},
	}, year)
	must(t, err)
	for _, v := range versions {
		r = addRelease(t, r, v)
	}
	return r
}

func addRelease(t *testing.T, r release.Repository, version string) release.Repository {
	t.Helper()
	r, err := r.Add(fleet.NodeRelease{
		Version: version, Binaries: map[string]fleet.Binaries{
			"linux/amd64": {Worker: fleet.Content{Digest: fleet.DigestOf(workerBinary), Size: int64(len(workerBinary))}},
		},
	}, time.Now().AddDate(1, 0, 0))
	must(t, err)
	r, err = r.Sign(offlineKey)
	must(t, err)
	return r
}

func TestReleasePublish_NodeDownloads(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	f.node("n1", 1)
	host := f.at(0, "", f.nodeCert("n1"))
	host.call("GET", "/v1/edge/updates/timestamp.json", nil).want(404)

	var online apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	one := repository(t, online, "1.0.0")
	unsigned, err := one.Withdraw("1.0.0", time.Now().AddDate(1, 0, 0))
	must(t, err)
	if got := op.call("POST", "/v1/releases", unsigned).want(403); !strings.Contains(got.Detail,
		"too few authorized signatures") {
		t.Errorf("got %s", got.Detail)
	}
	other := online
	other.Key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="
	if got := op.call("POST", "/v1/releases", repository(t, other, "1.0.0")).want(403); !strings.Contains(got.Detail,
		"lists no online key") {
		t.Errorf("got %s", got.Detail)
	}
	op.call("POST", "/v1/releases", one).want(200)

	c := release.Client{Dir: t.TempDir(), Root: one.Roots[0], Now: time.Now, Fetch: func(_ context.Context, name string) ([]byte, error) {
		got := host.call("GET", "/v1/edge/updates/"+url.PathEscape(name), nil) //nolint:contextcheck // the fixture uses the test's context
		if got.status == 404 {
			return nil, fleet.ErrNotFound
		}
		return got.want(200).body, nil
	}}
	must(t, c.Refresh(t.Context()))
	n, d, err := c.Release(t.Context(), "1.0.0")
	must(t, err)
	p, _ := f.members[0].state.Read().NodeReleases()
	if _, want, _ := p.Release("1.0.0"); d != want {
		t.Errorf("got descriptor %s, want %s", d, want)
	}

	// The binary is uploaded whole and can be downloaded in ranges.
	path := "/release-files/" + string(n.Binaries["linux/amd64"].Worker.Digest)
	op.call("POST", "/v1"+path, "progra").want(422)
	edge := "/v1/edge/releases/" + string(fleet.DigestOf(workerBinary))
	host.call("GET", edge, nil).want(404)
	op.call("POST", "/v1"+path, "program").want(200)
	if got := host.call("GET", edge, nil).want(200); string(got.body) != "program" {
		t.Errorf("got %q", got.body)
	}
	if got := host.with("Range", "bytes=4-").call("GET", edge, nil).want(206); string(got.body) != "ram" ||
		got.header.Get("Content-Range") != "bytes 4-6/7" {
		t.Errorf("got %q, %s", got.body, got.header.Get("Content-Range"))
	}
	var stored apiv1.StoredFiles
	member := f.at(0, "", f.memberCert("m1"))
	member.call("GET", "/v1/cluster/release-files", nil).want(200).into(&stored)
	if len(stored.Digests) != 1 || string(member.call("GET", "/v1/cluster"+path, nil).want(200).body) != "program" {
		t.Errorf("got stored files %v", stored.Digests)
	}
	host.call("GET", "/v1"+path, nil).want(401)
	red := f.at(0, f.tenant("acme", ""))
	red.call("GET", "/v1/releases", nil).want(200) // tenants can list releases
	red.call("GET", "/v1/releases/repository", nil).want(403)
}

func TestReleasePublish_RejectsRollback(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	var online apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	one := repository(t, online, "1.0.0")
	two := addRelease(t, one, "1.1.0")
	op.call("POST", "/v1/releases", two).want(200)
	if got := op.call("POST", "/v1/releases", one).want(409); !strings.Contains(got.Detail,
		"older than the published repository") {
		t.Errorf("got %s", got.Detail)
	}
	if got := op.call("POST", "/v1/releases", addRelease(t, one, "1.2.0")).want(409); !strings.Contains(got.Detail,
		"published concurrently") {
		t.Errorf("got %s", got.Detail)
	}
	op.call("POST", "/v1/releases", two).want(200)

	end := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	op.call("POST", "/v1/releases/1.0.0/end-of-life", apiv1.ReleaseEndOfLife{At: end}).want(200)
	op.call("POST", "/v1/releases/3.0.0/end-of-life", apiv1.ReleaseEndOfLife{At: end}).want(404)
	var fetched release.Repository
	op.call("GET", "/v1/releases/repository", nil).want(200).into(&fetched)
	op.call("POST", "/v1/releases", addRelease(t, fetched, "1.2.0")).want(200)
	var list apiv1.Page[apiv1.NodeRelease]
	op.call("GET", "/v1/releases", nil).want(200).into(&list)
	if len(list.Items) != 3 || list.Items[0].Version != "1.2.0" || !list.Items[2].SupportedUntil.Equal(end) ||
		list.Items[0].Available {
		t.Errorf("%+v", list.Items)
	}

	// After losing all keys, publishing requires an explicit reset.
	var next apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&next)
	fresh := repository(t, next, "2.0.0")
	op.call("POST", "/v1/releases", fresh).want(409)
	op.call("POST", "/v1/releases?reset=true", fresh).want(200)
	var keys apiv1.Page[apiv1.ReleaseKey]
	op.call("GET", "/v1/release-keys", nil).want(200).into(&keys)
	for _, k := range keys.Items {
		if k.Trusted != (k.Key == next.Key) {
			t.Errorf("%+v", k)
		}
	}
	if v := f.members[0].state.Read(); len(v.NotEncryptedWith("another").Entries) != 2 {
		t.Error("the online keys are not re-encrypted on KEK rotation")
	}
	if _, err := f.keys.ReleaseKeys([]fleet.Entry{{Key: "release-keys/ff", Value: []byte("{}")}}); err == nil ||
		errors.Is(err, os.ErrNotExist) {
		t.Errorf("invalid entry: got %v", err)
	}
	f.propose(command.EntryDelete{Key: "release-keys"})
}

// dedicated returns a fixture with two releases, two shared nodes, and two nodes dedicated to the tenant bank.
func dedicated(t *testing.T) (f *fixture, bank testClient) {
	t.Helper()
	f = open(t, 1)
	f.releases("1.0.0", "1.1.0")
	for i, id := range []fleet.NodeID{"n1", "n2", "n3", "n4"} {
		f.supervisedNode(id, byte(i+1))
	}
	return f, f.at(0, f.groupOf("bank", fleet.SecurityEdge, "n3", "n4")).with("If-Match", "*")
}

// wantBlocked checks why a rollout to the bank's nodes is blocked or waiting. An empty want means it is neither.
func (f *fixture) wantBlocked(version string, emergency bool, want string) {
	f.t.Helper()
	var p apiv1.RolloutPlan
	f.op().call("POST", "/v1/rollouts/plan",
		apiv1.RolloutRequest{Group: "bank", Release: version, Emergency: emergency}).want(200).into(&p)
	if got := strings.Join(p.Blockers, "; ") + p.WaitingFor; !strings.Contains(got, want) || want == "" && got != "" {
		f.t.Errorf("release %s: got blockers %q, want %q", version, got, want)
	}
}

func TestReleasePromote_Rings(t *testing.T) {
	const promote = "/v1/releases/1.0.0/promote"
	f, bank := dedicated(t)
	op := f.op().with("Edgefleet-Reason", "ticket 7")
	policy := fleet.DefaultRolloutPolicy()
	policy.Ring = 1
	op.call("POST", "/v1/groups/bank/updates", policy).want(200)
	f.wantBlocked("1.0.0", false, "group bank is in ring 1, but release 1.0.0 is promoted only to ring 0")
	f.wantBlocked("1.0.0", true, "")
	op.call("POST", promote, `{}`).want(409)

	var r fleet.NodeRollout
	op.call("POST", "/v1/rollouts", apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}).want(201).into(&r)
	f.activate(r.ID)
	f.propose(command.NodeRolloutAdvance{
		ID: r.ID, Change: fleet.RolloutChange{RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutSucceeded}},
	})
	op.call("POST", "/v1/release-findings", apiv1.ReleaseFindingAdd{
		Release: "1.0.0", Name: "cve-2027-1", Severity: fleet.FindingCritical,
	}).want(201)
	op.call("POST", promote, `{}`).want(409)
	bank.call("POST", promote, `{}`).want(403)
	op.call("POST", promote, apiv1.ReleasePromote{IgnoreFindings: true}).want(200)
	if last := f.audit()[len(f.audit())-1]; !strings.Contains(string(last.After), `"ignored_findings":["cve-2027-1"]`) {
		t.Errorf("got audit entry %s", last.After)
	}
	f.wantBlocked("1.0.0", false, "")

	// The higher ring applies. Promotion can pass an empty ring but not the bank's.
	bank.call("PUT", "/v1/tenants/bank/update-policy", fleet.UpdatePolicy{Ring: 2}).want(200)
	f.wantBlocked("1.0.0", false, "is in ring 2")
	op.call("POST", promote, apiv1.ReleasePromote{IgnoreFindings: true}).want(200)
	op.call("POST", promote, apiv1.ReleasePromote{IgnoreFindings: true}).want(409)

	op.call("POST", "/v1/freezes", apiv1.FreezeCreate{Only: "1.0.0", Expires: time.Now().Add(time.Hour)}).want(201)
	f.wantBlocked("1.0.0", true, "ticket 7")
	f.wantBlocked("1.1.0", true, "")
}

func TestTenantUpdatePolicy(t *testing.T) {
	const policyPath = "/v1/tenants/bank/update-policy"
	f, bank := dedicated(t)
	later := time.Now().UTC().AddDate(0, 0, 3)
	bank.call("PUT", policyPath, fleet.UpdatePolicy{
		Windows: []fleet.Window{{Owner: fleet.Client, Days: []time.Weekday{later.Weekday()}, To: 60}},
	}).want(200)
	f.wantBlocked("1.1.0", false, "outside the client's update windows")
	f.wantBlocked("1.1.0", true, "")
	bank.call("PUT", policyPath, fleet.UpdatePolicy{HoldUntil: later, Pin: "1.0.0"}).want(200)
	f.wantBlocked("1.1.0", true, "freeze pin of the client")
	f.wantBlocked("1.0.0", false, "")
	for _, bad := range []fleet.UpdatePolicy{
		{Pin: "1.0.0"},
		{Ring: fleet.LastRing + 1},
		{HoldUntil: later.AddDate(2, 0, 0)},
		{Windows: []fleet.Window{{Owner: fleet.Vendor, To: 60}}},
		{Windows: []fleet.Window{{Owner: fleet.Client, To: 60, Days: []time.Weekday{7}}}},
	} {
		bank.call("PUT", policyPath, bad).want(422)
	}
	f.at(0, f.tenant("other", fleet.SecurityEdge)).call("PUT", policyPath, `{}`).want(404)

	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "guest", Group: "bank"}).want(201)
	f.wantBlocked("1.1.0", false, "")
	bank.call("PUT", policyPath, fleet.UpdatePolicy{HoldUntil: later}).want(409)
}
