package devfleet_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
)

func TestUp_RejectsInvalidOptions(t *testing.T) {
	for _, o := range []devfleet.Options{{Members: 0, Nodes: 1}, {Members: 8, Nodes: 1}, {Members: 1, Nodes: 0}, {Members: 1, Nodes: 51}, {Members: 1, Nodes: 1, Block: 256}, {Members: 1, Nodes: 1, Block: -1}} {
		o.Dir, o.Out = filepath.Join(t.TempDir(), "fleet"), &bytes.Buffer{}
		if err := devfleet.Up(t.Context(), o); err == nil || !strings.Contains(err.Error(), "must be between ") {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

func TestUp_MissingBinaries(t *testing.T) {
	o := devfleet.Options{Members: 1, Nodes: 1, Dir: filepath.Join(t.TempDir(), "fleet"), Binaries: t.TempDir()}
	if err := devfleet.Up(t.Context(), o); err == nil || !strings.Contains(err.Error(), "make build") {
		t.Errorf("up: %v", err)
	}
	if _, err := os.Stat(o.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Error("directory was created although validation failed")
	}
}
