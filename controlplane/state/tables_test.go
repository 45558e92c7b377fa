package state

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// declaredTables returns the values of all constants of type Table in the package's source.
func declaredTables(t *testing.T) (names []Table) {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.ValueSpec)
			if !ok || len(spec.Values) != 1 {
				continue
			}
			typ, _ := spec.Type.(*ast.Ident)
			if value, ok := spec.Values[0].(*ast.BasicLit); ok && typ != nil && typ.Name == "Table" {
				names = append(names, Table(strings.Trim(value.Value, `"`)))
			}
		}
	}
	return names
}

func TestDescriptors_OnePerTable(t *testing.T) {
	var described []Table
	for _, d := range descriptors {
		described = append(described, d.name)
	}
	declared := declaredTables(t)
	slices.Sort(declared)
	slices.Sort(described)
	if diff := cmp.Diff(declared, described); diff != "" {
		t.Errorf("tables and descriptors differ (-declared +described):\n%s", diff)
	}
}

func TestDescriptors_Lifecycle(t *testing.T) {
	for _, d := range descriptors {
		if (d.lifecycle&preserved == 0) == (d.lifecycle&restored == 0) {
			t.Errorf("table %s must be either preserved or restored", d.name)
		}
		if d.lifecycle&tenantOwned != 0 && d.schema.Indexes[indexTenant] == nil {
			t.Errorf("table %s is tenant-owned but has no tenant index", d.name)
		}
	}
}
