package atomicfile_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// existingFile returns the path of a world-readable file that contains "old" and is alone in its directory.
func existingFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := errors.Join(os.WriteFile(path, []byte("old"), 0o600), os.Chmod(path, 0o644)); err != nil {
		t.Fatal(err)
	}
	return path
}

// checkOnlyFile verifies that path contains want and is alone in its directory.
func checkOnlyFile(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("content = %q, %v; want %q", got, err, want)
	}
	if entries, err := os.ReadDir(filepath.Dir(path)); err != nil || len(entries) != 1 {
		t.Errorf("directory = %v, %v; want one file", entries, err)
	}
}

func TestWrite_ReplacesContentAndPermissions(t *testing.T) {
	path := existingFile(t)
	if err := atomicfile.Write(path, []byte("new"), 0o600); err != nil {
		t.Fatal(err)
	}
	checkOnlyFile(t, path, "new")
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("permissions = %o, want 600", got)
	}
}

func TestWrite_FailedRenameRemovesTemporaryFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "directory")
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := atomicfile.Write(path, nil, 0o600); err == nil {
		t.Error("Write replaced a directory, want an error")
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
		t.Errorf("directory = %v, %v; want one entry", entries, err)
	}
}

func TestWriteFunc_FailureKeepsOldContent(t *testing.T) {
	path, want := existingFile(t), errors.New("interrupted")
	err := atomicfile.WriteFunc(path, 0o600, func(f *os.File) error {
		_, err := f.WriteString("half")
		return errors.Join(err, want)
	})
	if !errors.Is(err, want) {
		t.Errorf("error = %v, want %v", err, want)
	}
	checkOnlyFile(t, path, "old")
}

func TestReplace_TemporaryFile(t *testing.T) {
	path, temp := existingFile(t), ""
	if err := atomicfile.Replace(path, 0o600, func(f *os.File) error { temp = f.Name(); return nil }); err != nil {
		t.Fatal(err)
	}
	if got, want := filepath.Dir(temp), filepath.Dir(path); got != want {
		t.Errorf("directory = %s, want %s", got, want)
	}
	for name, want := range map[string]bool{filepath.Base(temp): true, "file": false, "file1": false, ".lock": false} {
		if got := atomicfile.IsTemp(name); got != want {
			t.Errorf("IsTemp(%q) = %t, want %t", name, got, want)
		}
	}
}

func TestRename(t *testing.T) {
	path := existingFile(t)
	if err := atomicfile.Rename(path, path+".new"); err != nil {
		t.Fatal(err)
	}
	checkOnlyFile(t, path+".new", "old")
}

func TestSyncDir_MissingDirectory(t *testing.T) {
	if err := atomicfile.SyncDir(filepath.Join(t.TempDir(), "missing")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("error = %v, want %v", err, fs.ErrNotExist)
	}
}
