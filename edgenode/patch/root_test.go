package patch_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/patch/patchtest"
)

// root is an isolated Debian root.
type root struct {
	*patchtest.Root
	t *testing.T
}

// newRoot creates a root and directs this process's apt-get and dpkg to it.
func newRoot(t *testing.T) *root {
	t.Helper()
	r := &root{patchtest.New(t), t}
	for _, variable := range r.Env() {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	return r
}

func (r *root) system() patch.System {
	return patch.System{Root: r.Dir, CacheFile: filepath.Join(r.Work, "system.json"), PlansDir: filepath.Join(r.Work, "patch")}
}

func (r *root) touch(path string, at time.Time) {
	r.t.Helper()
	if err := os.Chtimes(filepath.Join(r.Dir, path), at, at); err != nil {
		r.t.Fatal(err)
	}
}
