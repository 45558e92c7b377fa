package waf

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	coreruleset "github.com/corazawaf/coraza-coreruleset/v4"
	"github.com/corazawaf/coraza/v3"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Managed is a compiled managed rules release. It serves all tenants, because the paranoia level is set per request.
type Managed struct {
	// Version is the release's version, or fleet.BuiltIn.
	Version    string
	waf        coraza.WAF
	exclusions map[int]exclusion
}

// Load compiles a managed rules release, which takes about a second. It does not affect running inspections. It returns
// ErrInvalid if the rules do not compile or misclassify a smoke test request.
func (e *Engine) Load(version string, c managed.Content) (*Managed, error) {
	m, err := e.compile(version, c)
	if err != nil {
		return nil, err
	}
	for _, k := range smokeTests {
		in := Input{Managed: m, Sensitivity: fleet.Sensitivity{ParanoiaLevel: 1}, Request: request.Parse(request.Input{
			Method: http.MethodGet, Scheme: "https", Proto: "HTTP/1.1", Host: "www.example.com", URI: k.uri,
			Header: http.Header{"User-Agent": {"Mozilla/5.0"}, "Accept": {"*/*"}},
		}, request.Limits{})}
		score, err := e.score(context.Background(), in) // no I/O, and bounded by the request's size
		if err != nil {
			return nil, fmt.Errorf("managed rules %s: inspect smoke test request: %w", version, err)
		}
		if attack := score >= fleet.DefaultThreshold; attack != k.attack {
			return nil, fleet.Invalid("managed", "managed rules %s give %s a score of %d: they would %s", version,
				k.uri, score, map[bool]string{true: "block legitimate requests", false: "miss attacks"}[attack])
		}
	}
	return m, nil
}

// smokeTests are requests that every release must classify correctly.
var smokeTests = []struct {
	uri    string
	attack bool
}{
	{"/", false},
	{"/products/42?sort=price&page=2&q=red+shoes", false},
	{"/?id=1%27%20UNION%20SELECT%20password%20FROM%20users--%20", true},
	{"/?q=%3Cscript%3Ealert(1)%3C/script%3E", true},
	{"/?file=../../../../etc/passwd", true},
}

func (e *Engine) compile(version string, c managed.Content) (m *Managed, err error) {
	defer func() {
		if p := recover(); p != nil {
			m, err = nil, fleet.Invalid("managed", "managed rules %s: panic during compilation: %v", version, p)
		}
	}()
	compiled, err := compileExclusions(c.Exclusions)
	if err != nil {
		return nil, fmt.Errorf("managed rules %s: %w", version, err)
	}
	w, err := compile(e.options, c)
	m = &Managed{Version: version, waf: w, exclusions: compiled}
	if shared, ok := w.(io.Closer); ok {
		// Coraza retains shared state until every engine is closed. Close this engine once no request uses it.
		runtime.AddCleanup(m, func(c io.Closer) { _ = c.Close() }, shared)
	}
	if err != nil {
		return nil, fleet.Invalid("managed", "managed rules %s do not compile: %v", version, err)
	}
	return m, nil
}

// BuiltIn returns the managed rules that are linked into the binary: the core rule set and its tuning.
var BuiltIn = sync.OnceValues(func() (managed.Content, error) {
	c := managed.Content{Files: map[string]string{}, Exclusions: exclusions, Detectors: detectors, Setup: tunedSetup}
	setup, err := fs.ReadFile(coreruleset.FS, "@crs-setup.conf.example")
	if err != nil {
		return c, fmt.Errorf("read built-in core rule set: %w", err)
	}
	c.Setup = withoutComments(string(setup)) + c.Setup
	const dir = "@owasp_crs"
	files, err := fs.ReadDir(coreruleset.FS, dir)
	for _, f := range files {
		if strings.HasPrefix(f.Name(), "RESPONSE-") && f.Name() >= "RESPONSE-959" {
			continue // these files only sum and log scores, and the engine does that itself
		}
		text, rerr := fs.ReadFile(coreruleset.FS, dir+"/"+f.Name())
		c.Files[f.Name()] = string(text)
		err = errors.Join(err, rerr)
	}
	if err != nil {
		return c, fmt.Errorf("read built-in core rule set: %w", err)
	}
	return c, nil
})

func withoutComments(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if t := strings.TrimSpace(line); t != "" && t[0] != '#' {
			b.WriteString(line)
		}
	}
	return b.String()
}

// ruleFS serves the files of a release to Coraza by base name. It gives no access to other files.
type ruleFS map[string]string

// Open implements fs.FS.
func (f ruleFS) Open(name string) (fs.File, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// ReadFile implements fs.ReadFileFS.
func (f ruleFS) ReadFile(name string) ([]byte, error) {
	text, ok := f[filepath.Base(name)]
	if !ok {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fs.ErrNotExist}
	}
	return []byte(text), nil
}

// seclang renders c as SecLang directives.
func seclang(c managed.Content, setup string) string {
	var b strings.Builder
	b.WriteString(c.Setup + "\n")
	for _, d := range c.Detectors {
		fmt.Fprintf(&b,
			"SecRule %s \"%s\" \"id:%d,phase:2,pass,log,capture,t:none,%s,msg:'%s',logdata:'Matched Data: "+
				"%%{TX.0}',tag:'%s',severity:'CRITICAL',setvar:'tx.inbound_anomaly_score_pl1=+%d'\"\n",
			d.Targets, d.Operator, d.ID, d.Transformations, d.Message, d.Tag, criticalScore)
	}
	b.WriteString(setup + "\n")
	for _, name := range c.RuleFiles() {
		b.WriteString("Include " + name + "\n")
	}
	for _, x := range c.Exclusions {
		for _, rule := range x.Rules {
			if x.RemovesRules() {
				fmt.Fprintf(&b, "SecRuleRemoveById %d\n", rule)
			}
		}
	}
	return b.String()
}
