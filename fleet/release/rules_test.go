package release_test

import (
	"crypto/ed25519"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func rulesRelease(version string) fleet.RulesRelease {
	content := []byte("rules " + version)
	return fleet.RulesRelease{
		Version: version, Content: fleet.Content{Digest: fleet.DigestOf(content), Size: int64(len(content))},
	}
}

func withRules(t testing.TB, r release.Repository, versions ...string) release.Repository {
	t.Helper()
	for _, v := range versions {
		r = must[release.Repository](t)(r.AddRules(v, []byte("rules "+v), year))
	}
	return r
}

// trusting returns the trust of a worker that has received r.
func trusting(t testing.TB, r release.Repository) release.RulesTrust {
	t.Helper()
	return must[release.RulesTrust](t)(release.NewRulesTrust(r.Roots[0]).Update(r.OfflineMetadata()))
}

func TestRepository_Rules(t *testing.T) {
	r := signed(t, withRules(t, signedRepository(t, "1.9.0"), "1.9.0", "1.10.0"), 1, 2)
	l := must[release.Listing](t)(withRules(t, r, "1.9.0").Check(noon)) // adding again keeps the signatures
	if want := []fleet.RulesRelease{rulesRelease("1.10.0"), rulesRelease("1.9.0")}; !slices.Equal(l.Rules, want) {
		t.Errorf("got rules %v, want %v", l.Rules, want)
	}
	if files := must[[]fleet.Content](t)(r.Contents()); len(files) != 3 {
		t.Errorf("got files %v, want one binary and two rules files", files)
	}
	if _, err := r.AddRules("1.9.0", []byte("other"), year); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("same version with different content: got %v, want ErrConflict", err)
	}
	if _, err := r.AddRules("latest", []byte("other"), year); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("invalid version: got %v, want ErrInvalid", err)
	}
	if _, err := r.WithdrawRules("2.0.0", year); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("withdrawal of an unlisted release: got %v, want ErrNotFound", err)
	}
}

func TestPublished_NextKeepsRulesStatus(t *testing.T) {
	online := []ed25519.PrivateKey{tufKey(onlineKey)}
	r := signed(t, withRules(t, signedRepository(t), "1.0.0"), 1, 2)
	p := must[release.Published](t)(release.Published{}.Next(r, online, noon, false))
	p.Rules[0].Available = true
	p = p.WithWithdrawal(p.Rules[0].Digest, fleet.Withdrawal{At: noon, Reason: "blocks uploads"})

	r = must[release.Repository](t)(withRules(t, r, "1.1.0").AddRules("1.0.1", []byte("rules 1.0.0"), year))
	p = must[release.Published](t)(p.Next(signed(t, r, 1, 2), online, noon.Add(time.Hour), false))
	if got, _ := p.RulesRelease("1.0.0"); !got.Available || !got.PublishedAt.Equal(noon) {
		t.Errorf("got %+v, want the status unchanged", got)
	}
	for version, want := range map[string]bool{"1.0.0": false, "1.0.1": false, "1.1.0": true, "2.0.0": false} {
		if got := p.DeployableRules(version) != nil; got != want {
			t.Errorf("%s: deployable = %t, want %t", version, got, want)
		}
	}
}

// The attacker has all online keys, one signer's key and every file that was ever published.
func TestRulesTrust_CompromisedControlPlane(t *testing.T) {
	repo := must[release.Repository](t)
	before := signed(t, withRules(t, signedRepository(t), "1.0.0", "1.1.0"), 1, 2)
	current := signed(t, repo(before.WithdrawRules("1.1.0", year)), 1, 2)
	unsigned := withRules(t, current, "6.6.6")
	byOnlineKey := unsigned
	byOnlineKey.Targets = forgedTargets(t, unsigned.Targets, onlineKey, unknownKey)
	attacker := release.Roles{
		Root: publicKeys(unknownKey), Targets: publicKeys(unknownKey), Threshold: 1, Online: publicKeys(onlineKey),
	}
	replaced := rulesRelease("6.6.6")
	replaced.Version = "1.0.0"
	for name, test := range map[string]struct {
		offered release.Repository
		rules   fleet.RulesRelease
		wantErr string
	}{
		"unlisted release":            {current, rulesRelease("6.6.6"), "never signed"},
		"other content":               {current, replaced, "never signed"},
		"withdrawn release":           {current, rulesRelease("1.1.0"), "withdrawn"},
		"rollback to older targets":   {before, rulesRelease("1.1.0"), "withdrawn"},
		"unsigned release":            {unsigned, rulesRelease("6.6.6"), "too few"},
		"release below the threshold": {signed(t, unsigned, 3, 3), rulesRelease("6.6.6"), "too few"},
		"signed by the online key":    {byOnlineKey, rulesRelease("6.6.6"), "too few"},
		"rotation to attacker keys": {
			signed(t, repo(unsigned.Rotate(attacker, year)), unknownKey), rulesRelease("6.6.6"), "2.root.json is rejected",
		},
		"repository with its own root": {
			signed(t, withRules(t, repo(release.NewRepository(attacker, year)), "6.6.6"), unknownKey),
			rulesRelease("6.6.6"), "too few",
		},
	} {
		t.Run(name, func(t *testing.T) {
			trust := must[release.RulesTrust](t)(trusting(t, before).Accept(rulesRelease("1.1.0"), noon))
			trust = must[release.RulesTrust](t)(trust.Update(current.OfflineMetadata()))
			trust, updateErr := trust.Update(test.offered.OfflineMetadata())
			_, err := trust.Accept(test.rules, noon)
			assertDenied(t, err, "not listed")
			assertDenied(t, errors.Join(updateErr, err), test.wantErr)
			if _, err := trust.Accept(rulesRelease("1.0.0"), noon); err != nil {
				t.Errorf("the signed release is rejected after the attack: %v", err)
			}
		})
	}
}

func TestRulesTrust_KeyRevocationIsPermanent(t *testing.T) {
	old := signed(t, withRules(t, signedRepository(t), "1.0.0"), 1, 2)
	next := roles()
	next.Root, next.Targets = publicKeys(4, 5), publicKeys(4, 5)
	trust := trusting(t, signed(t, must[release.Repository](t)(old.Rotate(next, year)), 1, 2, 4, 5))
	for _, version := range []string{"6.6.5", "6.6.6"} { // the second has a higher version than the trusted targets
		old = signed(t, withRules(t, old, version), 1, 2)
		_, err := trust.Update(old.OfflineMetadata())
		assertDenied(t, err, "too few")
	}
}

// The attacker had a threshold of the targets keys, and the node accepted a forged list before the keys were revoked.
func TestRulesTrust_RejectsTargetsOfRevokedKeys(t *testing.T) {
	repo := must[release.Repository](t)
	genuine := signed(t, withRules(t, signedRepository(t), "1.0.0"), 1, 2)
	forged := signed(t, withRules(t, genuine, "6.6.5"), 1, 2)
	forged = signed(t, withRules(t, forged, "6.6.6"), 1, 2)
	trust := must[release.RulesTrust](t)(trusting(t, forged).Accept(rulesRelease("6.6.5"), noon))

	next := roles()
	next.Targets = publicKeys(4, 5)
	rotated := signed(t, repo(genuine.Rotate(next, year)), 1, 2, 4, 5) // its version is not above the forged version
	trust = must[release.RulesTrust](t)(trust.Update(rotated.OfflineMetadata()))
	for _, version := range []string{"6.6.5", "6.6.6"} {
		_, err := trust.Accept(rulesRelease(version), noon)
		assertDenied(t, err, "too few")
	}

	for _, version := range []string{"1.1.0", "1.2.0"} {
		rotated = signed(t, withRules(t, rotated, version), 4, 5)
	}
	trust = must[release.RulesTrust](t)(trust.Update(rotated.OfflineMetadata()))
	if _, err := trust.Accept(rulesRelease("1.0.0"), noon); err != nil {
		t.Errorf("after a newer list: %v", err)
	}
}

func TestRulesTrust_Expiry(t *testing.T) {
	trust := trusting(t, signed(t, withRules(t, signedRepository(t), "1.0.0", "1.1.0"), 1, 2))
	trust = must[release.RulesTrust](t)(trust.Accept(rulesRelease("1.0.0"), noon))
	later := year.Add(time.Hour)
	if _, err := trust.Accept(rulesRelease("1.0.0"), later); err != nil {
		t.Errorf("rollback to an accepted release: %v", err)
	}
	_, err := trust.Accept(rulesRelease("1.1.0"), later)
	assertDenied(t, err, "expired")
}

func TestRulesTrust_WithoutRoot(t *testing.T) {
	trust, err := release.NewRulesTrust(nil).Update(signed(t, withRules(t, signedRepository(t), "1.0.0"), 1,
		2).OfflineMetadata())
	assertDenied(t, err, "updates_root_file")
	_, err = trust.Accept(rulesRelease("1.0.0"), noon)
	assertDenied(t, err, "no trusted")
}

func TestPrivateKey_RoundTrip(t *testing.T) {
	pem := must[[]byte](t)(release.EncodePrivateKey(tufKey(1)))
	if k, err := release.ParsePrivateKey(pem); err != nil || !k.Equal(tufKey(1)) {
		t.Errorf("got a different key or the error %v", err)
	}
	if _, err := release.ParsePrivateKey([]byte("no key")); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("got %v, want ErrInvalid", err)
	}
}

func FuzzRulesTrustUpdate(f *testing.F) {
	r := signed(f, withRules(f, signedRepository(f), "1.0.0"), 1, 2)
	f.Add(r.OfflineMetadata())
	f.Add(withRules(f, r, "6.6.6").OfflineMetadata())
	f.Fuzz(func(t *testing.T, b []byte) {
		trust, _ := release.NewRulesTrust(r.Roots[0]).Update(b)
		if _, err := trust.Accept(rulesRelease("6.6.6"), noon); err == nil {
			t.Error("an unsigned release was accepted")
		}
	})
}
