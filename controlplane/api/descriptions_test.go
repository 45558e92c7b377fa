package api_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/api"
)

var update = flag.Bool("update", false, "write descriptions.json")

// TestDescriptions_AreCurrent derives the descriptions of the public schemas from the doc comments of their Go types.
func TestDescriptions_AreCurrent(t *testing.T) {
	want, src := map[string]string{}, sources{}
	registry := api.PublicSpec().Components.Schemas
	for name, schema := range registry.Map() {
		typ := registry.TypeFromRef("#/components/schemas/" + name)
		summary, _, _ := strings.Cut(src.describe(t, typ, ""), ". ") // the rest is about the Go type
		if summary != "" {
			want[name] = strings.TrimSuffix(summary, ".") + "."
		}
		for _, f := range reflect.VisibleFields(typ) {
			if p := schema.Properties[jsonName(f)]; p != nil && p.Description == "" {
				want[name+"."+jsonName(f)] = src.describe(t, declaringType(typ, f), f.Name)
			}
		}
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	must(t, enc.Encode(want))
	if *update {
		must(t, os.WriteFile("descriptions.json", b.Bytes(), 0o644))
	}
	committed, err := os.ReadFile("descriptions.json")
	must(t, err)
	if diff := cmp.Diff(string(committed), b.String()); diff != "" {
		t.Errorf("descriptions.json is out of date: run 'make generate'\n%s", diff)
	}
}

func jsonName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return name
}

// declaringType returns the struct that declares f, which is typ or a struct embedded in it.
func declaringType(typ reflect.Type, f reflect.StructField) reflect.Type {
	if len(f.Index) > 1 {
		typ = typ.FieldByIndex(f.Index[:len(f.Index)-1]).Type
	}
	if typ.Kind() == reflect.Pointer {
		return typ.Elem()
	}
	return typ
}

// source holds the declarations of a package.
type source struct {
	// comments is keyed by "Type." and "Type.Field".
	comments map[string]string
	// constants holds the values of integer constants.
	constants map[string]string
}

// sources caches parsed packages by import path.
type sources map[string]source

// describe returns the description of a field of typ, or of typ itself if field is empty.
func (s sources) describe(t *testing.T, typ reflect.Type, field string) string {
	t.Helper()
	if _, ok := s[typ.PkgPath()]; !ok {
		s[typ.PkgPath()] = parseSource(t, "../../"+strings.TrimPrefix(typ.PkgPath(), "github.com/edgefleet/edgefleet/"))
	}
	pkg := s[typ.PkgPath()]
	terms := maps.Clone(pkg.constants)
	for _, f := range reflect.VisibleFields(typ) {
		if name := jsonName(f); name != "" && name != "-" && f.Name != field {
			terms[f.Name] = "`" + name + "`"
		}
	}
	name, _, _ := strings.Cut(typ.Name(), "[")
	comment := pkg.comments[name+"."+field]
	if field != "" {
		name = field
	}
	return toDescription(name, comment, terms)
}

func parseSource(t *testing.T, dir string) source {
	t.Helper()
	src := source{comments: map[string]string{}, constants: map[string]string{}}
	paths, err := filepath.Glob(dir + "/*.go")
	must(t, err)
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
		must(t, err)
		for _, decl := range file.Decls {
			if gen, ok := decl.(*ast.GenDecl); ok {
				src.add(gen)
			}
		}
	}
	return src
}

func (src source) add(decl *ast.GenDecl) {
	for _, spec := range decl.Specs {
		switch spec := spec.(type) {
		case *ast.ValueSpec:
			for i, value := range spec.Values {
				if lit, ok := value.(*ast.BasicLit); ok && lit.Kind == token.INT && decl.Tok == token.CONST {
					src.constants[spec.Names[i].Name] = strings.ReplaceAll(lit.Value, "_", "")
				}
			}
		case *ast.TypeSpec:
			doc := spec.Doc
			if doc == nil {
				doc = decl.Doc
			}
			src.comments[spec.Name.Name+"."] = doc.Text()
			if st, ok := spec.Type.(*ast.StructType); ok {
				for _, f := range st.Fields.List {
					for _, name := range f.Names {
						src.comments[spec.Name.Name+"."+name.Name] = f.Doc.Text()
					}
				}
			}
		}
	}
}

// goName matches a capitalized word within a sentence, unless it is an acronym.
var goName = regexp.MustCompile(`([^.] |\()[A-Z]+[a-z]\w*|\. [A-Z][a-z]+[A-Z]\w*`)

// openers are the words that can start a description once "Name is" is removed.
var openers = strings.Fields("a an the one each every either how what when where whether which who why true set")

// toDescription turns the doc comment of name into text for API users. It drops the leading Go name and replaces other
// Go names according to terms.
func toDescription(name, comment string, terms map[string]string) string {
	text := strings.Join(strings.Fields(comment), " ")
	text = goName.ReplaceAllStringFunc(text, func(match string) string {
		i := strings.LastIndexAny(match, " (") + 1
		if term, ok := terms[match[i:]]; ok {
			return match[:i] + term
		}
		return match
	})
	text, ok := strings.CutPrefix(text, name+" ")
	if !ok {
		return text
	}
	verb, rest, _ := strings.Cut(text, " ")
	next, _, _ := strings.Cut(rest, " ")
	switch {
	case verb == "reports" && next == "whether", (verb == "is" || verb == "are") && slices.Contains(openers, next):
		text = rest
	case verb == "is": // a literal value follows, whose case must not change
		text = "the value " + text
	}
	return strings.ToUpper(text[:1]) + text[1:]
}

func TestToDescription(t *testing.T) {
	terms := map[string]string{"ExpiresAt": "`expires_at`", "Nodes": "`nodes`", "URL": "`url`", "MaxItems": "8"}
	for comment, want := range map[string]string{
		"Name is the name\nof the host.":              "The name of the host.",
		"Name reports whether ExpiresAt is set.":      "Whether `expires_at` is set.",
		"Name is webhook or syslog.":                  "The value is webhook or syslog.",
		"Name lists at most MaxItems of Nodes.":       "Lists at most 8 of `nodes`.",
		"Name is the URL. Nodes send requests to it.": "The URL. Nodes send requests to it.",
		"": "",
	} {
		if got := toDescription("Name", comment, terms); got != want {
			t.Errorf("%q: got %q, want %q", comment, got, want)
		}
	}
}
