package fleet_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestVersion_Compare(t *testing.T) {
	ordered := []fleet.Version{
		{},
		{Incarnation: 1, Generation: 1},
		{Incarnation: 1, Generation: 2},
		{Incarnation: 1, Generation: 1 << 63},
		{Incarnation: 2},
		{Incarnation: 2, Generation: 1},
	}
	for i, v := range ordered {
		for j, w := range ordered {
			if got := v.Compare(w); (got < 0) != (i < j) || (got > 0) != (i > j) {
				t.Errorf("%v.Compare(%v) = %d", v, w, got)
			}
		}
	}
	r := fleet.ManifestReport{Version: fleet.Version{Incarnation: 1, Generation: 5}}
	if !r.Applied(fleet.Version{Incarnation: 1, Generation: 5}) ||
		!r.Applied(fleet.Version{Incarnation: 1, Generation: 4}) || r.Applied(fleet.Version{Incarnation: 2, Generation: 1}) {
		t.Error("an ACK must cover exactly its version and older versions")
	}
	r.Reason = "no"
	if r.Applied(fleet.Version{}) {
		t.Error("a NACK was reported as applied")
	}
}
