package controlplane_test

import (
	"bytes"
	"crypto/ed25519"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func TestReleases_AvailableAfterReplication(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	follower := (c.leader() + 1) % 3
	key, err := c.at(follower).CreateReleaseKey(t.Context())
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
	r, err := release.NewRepository(release.Roles{
		Root: []ed25519.PublicKey{pub}, Targets: []ed25519.PublicKey{pub}, Threshold: 1, Online: []ed25519.PublicKey{online},
	}, soon)
	if err == nil {
		r, err = r.Add(fleet.NodeRelease{
			Version: "1.0.0", Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: file}},
		}, soon)
	}
	if err == nil {
		r, err = r.Sign(signer)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.at(follower).PublishRepository(t.Context(), r, client.PublishOptions{}); err != nil {
		t.Fatal(err)
	}
	available := func() bool {
		p, err := c.client().ListReleases(t.Context())
		return err == nil && len(p) == 1 && p[0].Available
	}
	if available() {
		t.Error("release is available before its binary was uploaded")
	}
	if err := c.at(follower).UploadReleaseFile(t.Context(), file.Digest, bytes.NewReader(binary), file.Size); err != nil {
		t.Fatal(err)
	}
	c.await("the release is available", available)
	checks, err := c.client().CheckCluster(t.Context())
	if err != nil || !slices.ContainsFunc(checks, func(c fleet.Check) bool {
		return c.Name == "releases" && c.State == fleet.CheckWarn && strings.Contains(c.Detail,
			"expires at "+soon.UTC().Format(time.DateOnly))
	}) {
		t.Errorf("no warning about the expiring release list: %+v, %v", checks, err)
	}
	for i := range c.members {
		c.await("every member has the binary", func() bool {
			var got bytes.Buffer
			return c.at(i).DownloadReleaseFile(t.Context(), file.Digest, &got) == nil && bytes.Equal(got.Bytes(), binary)
		})
	}
}
