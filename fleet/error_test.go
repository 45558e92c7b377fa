package fleet_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestError_RoundTrip(t *testing.T) {
	for _, tc := range []struct {
		err    error
		name   string
		status int
		exit   int
	}{
		{fleet.ErrInvalid, "invalid", 422, 1},
		{fleet.ErrUnauthenticated, "unauthenticated", 401, 4},
		{fleet.ErrDenied, "denied", 403, 4},
		{fleet.ErrNotFound, "not_found", 404, 3},
		{fleet.ErrConflict, "conflict", 409, 6},
		{fleet.ErrTooLarge, "too_large", 413, 1},
		{fleet.ErrRateLimited, "rate_limited", 429, 1},
		{fleet.ErrUnavailable, "unavailable", 503, 1},
		{fleet.ErrSealed, "sealed", 503, 1},
		{fleet.ErrCorrupt, "corrupt", 500, 1},
		{fleet.ErrStale, "stale", 409, 6},
		{fleet.ErrTimeout, "timeout", 504, 5},
		{errors.New("anything else"), "internal", 500, 1},
	} {
		k := fleet.KindOf(fmt.Errorf("around: %w", tc.err))
		if k.Name != tc.name || k.Status != tc.status || k.Exit != tc.exit {
			t.Errorf("KindOf(%v): unexpected kind %+v", tc.err, k)
		}
		if fleet.KindByName(tc.name) != k {
			t.Errorf("KindByName(%s) differs from KindOf", tc.name)
		}
		b, err := json.Marshal(fleet.AsError(fmt.Errorf("apply: %w", fleet.NewError(tc.err, "host", "detail %d", 7))))
		if err != nil {
			t.Fatal(err)
		}
		var roundTripped fleet.Error
		if err := fleet.DecodeStrict(b, &roundTripped); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(fleet.Error{Kind: tc.name, Field: "host", Message: "apply: detail 7"}, roundTripped); diff != "" {
			t.Error(diff)
		}
		if tc.name != "internal" && !errors.Is(&roundTripped, tc.err) {
			t.Errorf("decoded %s does not match %v", b, tc.err)
		}
	}
	if fleet.AsError(nil) != nil {
		t.Error("AsError(nil) is not nil")
	}
	if e := fleet.AsError(errors.New("x")); e.Kind != "internal" || e.Message != "x" {
		t.Errorf("%+v", e)
	}
	if k := fleet.KindByName("from a newer version"); k.Status != 500 {
		t.Errorf("unknown kind: got %+v, want status 500", k)
	}
}
