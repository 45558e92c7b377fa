// Package edgefleet_test contains repository-wide tests of the architecture rules and the documentation.
package edgefleet_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/edgefleet/edgefleet"

// testSupport is the area that every other area may import. No binary links it.
const testSupport = "fleet/sys/testenv"

// allowedImports maps each area to the areas it may import. An area is the longest matching prefix of a package's path;
// a package may always import its own area. An unknown area fails the test.
var allowedImports = map[string][]string{
	"fleet":         {},
	"observability": {"fleet"},
	"rollout":       {"fleet"},
	"tls":           {"fleet", "observability"},

	testSupport: {},

	"controlplane/command": {"fleet"},
	"controlplane/state":   {"fleet"},
	"controlplane/fsm":     {"fleet", "controlplane/hoststate", "controlplane/command", "controlplane/state"},
	"controlplane/pacing":  {},
	"controlplane/consensus": {
		"fleet", "observability", "tls", "controlplane/pacing", "controlplane/command", "controlplane/state",
		"controlplane/fsm",
	},
	"controlplane/leader": {
		"fleet", "controlplane/hoststate", "observability", "rollout", "tls", "controlplane/command",
		"controlplane/state", "controlplane/dns", "controlplane/events", "controlplane/delivery", "controlplane/apiv1",
	},
	"controlplane/delivery":  {"fleet", "tls", "controlplane/state"},
	"controlplane/keys":      {"fleet", "tls"},
	"controlplane/apiv1":     {"fleet"},
	"controlplane/hoststate": {"fleet"},
	"controlplane/client":    {"fleet", "controlplane/apiv1"},
	"controlplane/backup": {
		"fleet", "observability", "tls", "controlplane/pacing", "controlplane/keys", "controlplane/state",
		"controlplane/datadir",
	},
	"controlplane/bus":    {"fleet", "observability", "tls", "controlplane/state"},
	"controlplane/blobs":  {"fleet", "controlplane/hoststate", "tls", "controlplane/keys", "controlplane/state"},
	"controlplane/audit":  {"fleet", "observability", "controlplane/state"},
	"controlplane/dns":    {"fleet", "controlplane/hoststate", "observability", "controlplane/state"},
	"controlplane/events": {"fleet", "observability"},
	"controlplane/releases": {
		"fleet", "controlplane/apiv1", "controlplane/client", "controlplane/blobs", "controlplane/keys", "controlplane/state",
	},
	"controlplane/datadir": {"fleet", "tls", "controlplane/keys"},
	"controlplane/membership": {
		"fleet", "observability", "tls", "controlplane/apiv1", "controlplane/client", "controlplane/command",
		"controlplane/consensus", "controlplane/fsm", "controlplane/leader", "controlplane/state",
	},
	"controlplane/peers": {
		"fleet", "controlplane/apiv1", "controlplane/client", "controlplane/events", "controlplane/state",
	},
	"controlplane/checks": {"fleet", "observability", "controlplane/apiv1", "controlplane/state"},
	"controlplane/keys/kek": {
		"fleet", "observability", "tls", "controlplane/apiv1", "controlplane/keys", "controlplane/state",
	},
	"controlplane/dns/zone": {"fleet", "observability", "controlplane/apiv1", "controlplane/dns", "controlplane/state"},
	"controlplane/recovery": {
		"fleet", "observability", "controlplane/api", "controlplane/backup", "controlplane/command",
		"controlplane/consensus", "controlplane/datadir", "controlplane/fsm", "controlplane/leader", "controlplane/state",
	},
	"controlplane/drill": {
		"fleet", "observability", "tls", "controlplane/backup", "controlplane/command", "controlplane/consensus",
		"controlplane/datadir", "controlplane/fsm", "controlplane/keys", "controlplane/leader",
		"controlplane/membership", "controlplane/recovery", "controlplane/state",
	},
	"controlplane/usage":     {"fleet"},
	"controlplane/discovery": {"fleet", "observability", "controlplane/state"},
	"deploy/faulttest": {
		"fleet", "observability", "tls", "controlplane", "controlplane/command", "controlplane/state",
		"controlplane/fsm", "controlplane/consensus", "controlplane/keys", "controlplane/leader", "controlplane/apiv1",
		"controlplane/client", "controlplane/blobs", "controlplane/audit", "controlplane/api", "deploy",
		"controlplane/membership", "controlplane/api/server",
	},
	"controlplane/api/server": {
		"fleet", "observability", "tls", "controlplane/apiv1", "controlplane/command", "controlplane/state",
	},
	"controlplane/api": {
		"fleet", "controlplane/hoststate", "observability", "rollout", "tls", "controlplane/command",
		"controlplane/state", "controlplane/keys", "controlplane/backup", "controlplane/apiv1", "controlplane/client",
		"controlplane/bus", "controlplane/blobs", "controlplane/dns", "controlplane/events", "controlplane/delivery",
		"controlplane/usage", "controlplane/audit", "controlplane/api/server",
	},
	"controlplane": {
		"fleet", "controlplane/hoststate", "observability", "rollout", "tls", "controlplane/command",
		"controlplane/state", "controlplane/fsm", "controlplane/consensus", "controlplane/keys", "controlplane/backup",
		"controlplane/leader", "controlplane/apiv1", "controlplane/client", "controlplane/bus", "controlplane/blobs",
		"controlplane/dns", "controlplane/events", "controlplane/delivery", "controlplane/usage", "controlplane/audit",
		"controlplane/discovery", "controlplane/releases", "controlplane/api", "controlplane/datadir",
		"controlplane/membership", "controlplane/peers", "controlplane/checks", "controlplane/keys/kek",
		"controlplane/dns/zone", "controlplane/recovery", "controlplane/drill", "controlplane/api/server",
	},
	"controlplane/cmd": {
		"fleet", "observability", "controlplane", "controlplane/api", "controlplane/keys/kek", "controlplane/recovery",
	},
	"controlplane/cmd/fleetctl": {"fleet", "controlplane/apiv1", "controlplane/client"},

	"edgenode": {"fleet", "observability", "tls"},
	"deploy":   {"fleet", "observability", "tls", "controlplane/apiv1", "controlplane/client"},

	"loadtest": {
		"fleet", "observability", "tls", "controlplane", "controlplane/apiv1", "controlplane/client",
		"controlplane/state", "controlplane/consensus", "controlplane/fsm", "controlplane/command",
		"controlplane/events", "edgenode", "deploy",
	},
}

// deterministic lists the packages whose code runs inside FSM.Apply.
var deterministic = []string{
	"fleet", "fleet/manifest", "fleet/bundle", "fleet/audit", "rollout", "controlplane/command", "controlplane/state",
	"controlplane/fsm", "controlplane/hoststate",
}

// forbiddenDeps maps the node binaries and fleetctl to the modules and packages that they must not link.
var forbiddenDeps = map[string][]string{
	"edgenode/cmd/edgenode": {
		"github.com/hashicorp/raft", "github.com/nats-io/nats-server", "github.com/hashicorp/consul",
		"github.com/caddyserver/certmagic", "github.com/mholt/acmez", "github.com/minio", "modernc.org/sqlite",
		module + "/controlplane",
	},
	"edgenode/cmd/edgesupervisor": {
		"github.com/hashicorp/raft", "github.com/nats-io/nats-server", "github.com/hashicorp/consul",
		"github.com/caddyserver/certmagic", "github.com/mholt/acmez", "github.com/minio", "modernc.org/sqlite",
		module + "/controlplane", "github.com/corazawaf/coraza",
	},
	"controlplane/cmd/fleetctl": {
		"github.com/hashicorp/raft/", "github.com/hashicorp/consul", "github.com/nats-io/nats-server",
		"github.com/corazawaf/coraza", "github.com/minio", "modernc.org/sqlite",
	},
}

// maxLines is the maximum length of a non-test source file.
const maxLines = 600

type pkg struct {
	ImportPath, Dir, Doc   string
	Imports, GoFiles, Deps []string
}

func packages(t *testing.T, args ...string) []pkg {
	t.Helper()
	out, err := exec.Command("go", append([]string{"list", "-json=ImportPath,Dir,Doc,Imports,GoFiles,Deps"},
		args...)...).Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var ps []pkg
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return ps
		} else if err != nil {
			t.Fatal(err)
		}
		ps = append(ps, p)
	}
}

// area returns the longest key of allowedImports that contains importPath, and whether the path is in this module.
func area(importPath string) (name string, inModule bool) {
	rel, inModule := strings.CutPrefix(importPath, module+"/")
	if !inModule {
		return "", false
	}
	for a := rel; a != "."; a = filepath.Dir(a) {
		if _, ok := allowedImports[a]; ok {
			return a, true
		}
	}
	return rel, true
}

func TestImports_FollowLayering(t *testing.T) {
	for _, p := range packages(t, "./...") {
		from, inModule := area(p.ImportPath)
		if !inModule {
			continue
		}
		allowed, known := allowedImports[from]
		if !known {
			t.Errorf("%s: area %q is missing from allowedImports", p.ImportPath, from)
		}
		for _, imp := range p.Imports {
			to, inModule := area(imp)
			if inModule && to != from && to != testSupport && !slices.Contains(allowed, to) {
				t.Errorf("%s must not import %s", p.ImportPath, imp)
			}
		}
	}
}

func TestDomain_ImportsOnlyStandardLibrary(t *testing.T) {
	for _, p := range packages(t, "./fleet", "./fleet/manifest", "./fleet/bundle", "./fleet/audit") {
		for _, imp := range p.Imports {
			if strings.Contains(strings.Split(imp, "/")[0], ".") && !strings.HasPrefix(imp, module+"/fleet") {
				t.Errorf("%s must not import %s", p.ImportPath, imp)
			}
		}
	}
}

func TestBinaries_DoNotLinkForbiddenDeps(t *testing.T) {
	for binary, banned := range forbiddenDeps {
		for _, p := range packages(t, "-deps", "./"+binary) {
			for _, b := range banned {
				if p.ImportPath == b || strings.HasPrefix(p.ImportPath, strings.TrimSuffix(b, "/")+"/") {
					t.Errorf("%s links %s", binary, p.ImportPath)
				}
			}
		}
	}
}

func TestBinaries_DoNotLinkTestSupport(t *testing.T) {
	for _, p := range packages(t, "./...") {
		if strings.Contains(p.ImportPath, "/cmd/") && slices.Contains(p.Deps, module+"/"+testSupport) {
			t.Errorf("%s links %s", p.ImportPath, testSupport)
		}
	}
}

func TestFSM_IsDeterministic(t *testing.T) {
	banned := map[string]string{
		"time.Now": "take the time from the command", "time.Since": "take the time from the command",
		"rand.": "take randomness from the command",
	}
	for _, p := range packages(t, "./...") {
		rel := strings.TrimPrefix(p.ImportPath, module+"/")
		if !slices.Contains(deterministic, rel) {
			continue
		}
		for _, f := range p.GoFiles {
			fset := token.NewFileSet()
			file, err := parser.ParseFile(fset, filepath.Join(p.Dir, f), nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			ast.Inspect(file, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.GoStmt:
					t.Errorf("%s: %s must not start goroutines", fset.Position(n.Pos()), rel)
				case *ast.SelectorExpr:
					x, ok := n.X.(*ast.Ident)
					for bad, hint := range banned {
						if ok && strings.HasPrefix(x.Name+"."+n.Sel.Name, bad) {
							t.Errorf("%s: %s.%s in %s: %s", fset.Position(n.Pos()), x.Name, n.Sel.Name, rel, hint)
						}
					}
				}
				return true
			})
		}
	}
}

func TestPackages_HaveDocComment(t *testing.T) {
	for _, p := range packages(t, "./...") {
		if len(p.GoFiles) > 0 && p.Doc == "" {
			t.Errorf("%s has no package comment", p.ImportPath)
		}
	}
}

func TestFiles_WithinLineLimit(t *testing.T) {
	for _, p := range packages(t, "./...") {
		for _, f := range p.GoFiles {
			file, err := os.Open(filepath.Join(p.Dir, f))
			if err != nil {
				t.Fatal(err)
			}
			lines := 0
			for s := bufio.NewScanner(file); s.Scan(); {
				lines++
			}
			_ = file.Close()
			if lines > maxLines {
				t.Errorf("%s/%s has %d lines: split it by concern", p.ImportPath, f, lines)
			}
		}
	}
}
