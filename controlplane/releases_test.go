package controlplane_test

import (
	"bytes"
	"crypto/ed25519"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func TestReleases_AvailableAfterReplication(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	follower := (c.leader() + 1) % 3
	key, err := client.Post[apiv1.ReleaseKey](t.Context(), c.at(follower), "/v1/release-keys", nil)
	if err != nil {
		t.Fatal(err)
	}
	online, err := release.ParsePublicKey(key.Key)
	if err != nil {
		t.Fatal(err)
	}
	pub, signer, _ := ed25519.GenerateKey(nil)
	binary := bytes.Repeat([]byte("program "), 1<<18)
	file := fleet.Content{Digest: fleet.DigestOf(binary), Size: int64(len(binary))}
	soon := time.Now().AddDate(0, 0, 20)
	r, err := release.NewRepository(release.Roles{Root: []ed25519.PublicKey{pub}, Targets: []ed25519.PublicKey{pub}, Threshold: 1, Online: []ed25519.PublicKey{online}}, soon)
	if err == nil {
		r, err = r.Add(fleet.NodeRelease{Version: "1.0.0", Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: file}}}, soon)
	}
	if err == nil {
		r, err = r.Sign(signer)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Post[release.Summary](t.Context(), c.at(follower), "/v1/releases", r); err != nil {
		t.Fatal(err)
	}
	available := func() bool {
		p, err := client.Get[apiv1.Page[apiv1.NodeRelease]](t.Context(), c.client(), "/v1/releases", nil)
		return err == nil && len(p.Items) == 1 && p.Items[0].Available
	}
	if available() {
		t.Error("release is available before its binary was uploaded")
	}
	path := "/v1/release-files/" + string(file.Digest)
	if _, err := c.at(follower).Upload(t.Context(), path, nil, bytes.NewReader(binary), file.Size, nil); err != nil {
		t.Fatal(err)
	}
	c.await("the release is available", available)
	checks, err := client.Get[apiv1.Page[fleet.Check]](t.Context(), c.client(), "/v1/cluster/checks", nil)
	if err != nil || !slices.ContainsFunc(checks.Items, func(c fleet.Check) bool {
		return c.Name == "releases" && c.State == fleet.CheckWarn && strings.Contains(c.Detail, "expires at "+soon.UTC().Format(time.DateOnly))
	}) {
		t.Errorf("no warning about the expiring release list: %+v, %v", checks.Items, err)
	}
	for i := range c.members {
		c.await("every member has the binary", func() bool {
			var got bytes.Buffer
			return c.at(i).Download(t.Context(), path, &got) == nil && bytes.Equal(got.Bytes(), binary)
		})
	}
}
