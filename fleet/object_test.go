package fleet_test

import (
	"errors"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestDecodeStrict(t *testing.T) {
	var v struct {
		A int `json:"a"`
	}
	if err := fleet.DecodeStrict([]byte(` {"a":1} `), &v); err != nil || v.A != 1 {
		t.Error(v, err)
	}
	for _, s := range []string{"", "{", `{"b":1}`, `{"a":1}{}`, `{"a":1} x`, `{"a":"1"}`, `[]`} {
		if err := fleet.DecodeStrict([]byte(s), &v); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%q: got %v, want ErrInvalid", s, err)
		}
	}
}
