package release_test

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func key(n byte) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	seed[0] = n
	return ed25519.NewKeyFromSeed(seed)
}

func trust(t *testing.T, threshold int, keys ...ed25519.PrivateKey) release.Trust {
	t.Helper()
	var public []string
	for _, k := range keys {
		public = append(public, release.EncodePublicKey(k))
	}
	tr, err := release.ParseTrust(public, threshold)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

func TestTrust_Verify(t *testing.T) {
	f, err := release.NewFile(fleet.ReleaseRuleset, "1.2.3", []byte("rules"))
	if err != nil {
		t.Fatal(err)
	}
	two := trust(t, 2, key(1), key(2), key(3))
	other, err := release.NewFile(fleet.ReleaseRuleset, "1.2.4", []byte("others"))
	if err != nil {
		t.Fatal(err)
	}
	foreign := release.Sign(release.Sign(other.Signed, key(1)), key(2))
	foreign.Statement = f.Signed.Statement
	broken := release.Sign(release.Sign(f.Signed, key(1)), key(2))
	broken.Signatures[0].Signature = append([]byte{1}, broken.Signatures[0].Signature[1:]...)
	for name, test := range map[string]struct {
		signed  fleet.SignedRelease
		policy  release.Trust
		wantErr string
	}{
		"two of three":                    {release.Sign(release.Sign(f.Signed, key(3)), key(1)), two, ""},
		"unsigned":                        {f.Signed, two, "signed by 0"},
		"one of three":                    {release.Sign(f.Signed, key(1)), two, "signed by 1"},
		"same key twice":                  {release.Sign(release.Sign(f.Signed, key(1)), key(1)), two, "signed by 1"},
		"one trusted and one unknown key": {release.Sign(release.Sign(f.Signed, key(1)), key(9)), two, "signed by 1"},
		"signatures of another release":   {foreign, two, "signed by 0"},
		"tampered signature":              {broken, two, "signed by 1"},
		"no trusted keys":                 {release.Sign(f.Signed, key(1)), release.Trust{}, "set release_keys"},
		"default threshold":               {release.Sign(f.Signed, key(1)), trust(t, 0, key(1)), ""},
		"invalid statement":               {fleet.SignedRelease{Statement: []byte(`{"kind":"ruleset"}`)}, two, "version"},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := test.policy.Verify(test.signed)
			if test.wantErr == "" && (err != nil || r.Version != "1.2.3") || test.wantErr != "" && (err == nil || !strings.Contains(err.Error(), test.wantErr)) {
				t.Errorf("got %+v, %v, want error %q", r, err, test.wantErr)
			}
		})
	}
}

func TestFile_RoundTrip(t *testing.T) {
	f, err := release.NewFile(fleet.ReleaseRuleset, "1.2.3", []byte("a <b> & c"))
	if err != nil {
		t.Fatal(err)
	}
	f.Signed = release.Sign(f.Signed, key(1))
	b, err := json.Marshal(f)
	if err != nil {
		t.Fatal(err)
	}
	decoded, err := release.ParseFile(b)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := trust(t, 1, key(1)).Verify(decoded.Signed); err != nil {
		t.Error(err)
	}
	if _, content, err := decoded.Open(); err != nil || string(content) != "a <b> & c" {
		t.Errorf("got %q, %v, want the original content", content, err)
	}
	for name, content := range map[string]string{"different content": "a <c> & b", "longer content": "a <b> & c, and more"} {
		changed, err := release.Pack(decoded.Signed, []byte(content))
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := changed.Open(); !errors.Is(err, fleet.ErrCorrupt) {
			t.Errorf("%s: got %v, want ErrCorrupt", name, err)
		}
	}
	decoded.Packed = decoded.Packed[:len(decoded.Packed)/2]
	if _, _, err := decoded.Open(); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("truncated content: got %v, want ErrInvalid", err)
	}
}

func TestParseKeys(t *testing.T) {
	pem, err := release.EncodePrivateKey(key(1))
	if err != nil {
		t.Fatal(err)
	}
	if k, err := release.ParsePrivateKey(pem); err != nil || !k.Equal(key(1)) {
		t.Error(err)
	}
	if _, err := release.ParsePrivateKey([]byte("no key")); !errors.Is(err, fleet.ErrInvalid) {
		t.Error(err)
	}
	if _, err := release.ParseTrust([]string{"no key"}, 1); !errors.Is(err, fleet.ErrInvalid) {
		t.Error(err)
	}
	if _, err := release.ParseTrust([]string{release.EncodePublicKey(key(1)), release.EncodePublicKey(key(1))}, 2); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("duplicate key with threshold 2: got %v, want ErrInvalid", err)
	}
}

func FuzzParseFile(f *testing.F) {
	good, err := release.NewFile(fleet.ReleaseRuleset, "1.2.3", []byte("rules"))
	if err != nil {
		f.Fatal(err)
	}
	b, err := json.Marshal(good)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		file, err := release.ParseFile(b)
		if err != nil {
			return
		}
		if r, content, err := file.Open(); err == nil && fleet.DigestOf(content) != r.Digest {
			t.Error("Open returned content with a different digest")
		}
	})
}
