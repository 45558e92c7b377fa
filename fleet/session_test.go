package fleet_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestReport_Validate(t *testing.T) {
	good := fleet.Report{
		Node: "n1", Boot: "b1", Manifests: []fleet.ManifestReport{
			{Kind: fleet.ManifestConfig, Root: "garbage of a rejected manifest", Reason: "no"}, {Kind: fleet.ManifestCerts},
		},
	}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}
	long := strings.Repeat("x", 5000)
	for name, change := range map[string]func(*fleet.Report){
		"no node":            func(r *fleet.Report) { r.Node = "" },
		"long boot":          func(r *fleet.Report) { r.Boot = long },
		"long version":       func(r *fleet.Report) { r.Software = long },
		"too many manifests": func(r *fleet.Report) { r.Manifests = make([]fleet.ManifestReport, 4) },
		"unknown kind":       func(r *fleet.Report) { r.Manifests = []fleet.ManifestReport{{Kind: "x"}} },
		"duplicate kind": func(r *fleet.Report) {
			r.Manifests = []fleet.ManifestReport{{Kind: "certs"}, {Kind: "certs"}}
		},
		"long reason": func(r *fleet.Report) { r.Manifests = []fleet.ManifestReport{{Kind: "certs", Reason: long}} },
		"long root digest": func(r *fleet.Report) {
			r.Manifests = []fleet.ManifestReport{{Kind: "certs", Root: fleet.Digest(long)}}
		},
	} {
		r := good
		change(&r)
		if err := r.Validate(); err == nil {
			t.Errorf("%s: got nil, want an error", name)
		}
	}
}
