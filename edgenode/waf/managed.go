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

// Managed is a release of the managed rules, compiled. One serves all tenants: a request says at which level it is judged.
type Managed struct {
	// Version is that of the release, or fleet.BuiltIn.
	Version string
	waf     coraza.WAF
	excuses map[int]excuse
}

// Load compiles a release of the managed rules, which takes about a second, and changes nothing of what is judged now. Rules
// that do not compile, or judge well-known requests wrongly, are ErrInvalid.
func (e *Engine) Load(version string, c managed.Content) (*Managed, error) {
	m, err := e.compile(version, c)
	if err != nil {
		return nil, err
	}
	for _, k := range known {
		in := Input{Managed: m, Sensitivity: fleet.Sensitivity{ParanoiaLevel: 1}, Request: request.Parse(request.Input{
			Method: http.MethodGet, Scheme: "https", Proto: "HTTP/1.1", Host: "www.example.com", URI: k.uri, Header: http.Header{"User-Agent": {"Mozilla/5.0"}, "Accept": {"*/*"}},
		}, request.Limits{})}
		score, err := e.score(context.Background(), in) // without I/O, and bounded by its size
		if err != nil {
			return nil, fmt.Errorf("managed rules %s: judge a known request: %w", version, err)
		}
		if attack := score >= fleet.DefaultThreshold; attack != k.attack {
			return nil, fleet.Invalid("managed", "managed rules %s give %s a score of %d: they would %s", version, k.uri, score, map[bool]string{true: "block people", false: "let attacks pass"}[attack])
		}
	}
	return m, nil
}

// known are requests on whose verdict all releases agree.
var known = []struct {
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
			m, err = nil, fleet.Invalid("managed", "managed rules %s: compiling them panicked: %v", version, p)
		}
	}()
	excuses, err := compileExcuses(c.Exclusions)
	if err != nil {
		return nil, fmt.Errorf("managed rules %s: %w", version, err)
	}
	w, err := compile(e.options, c)
	m = &Managed{Version: version, waf: w, excuses: excuses}
	if shared, ok := w.(io.Closer); ok {
		// Coraza keeps what engines share for as long as one of them is open: this one is until no request is judged by it.
		runtime.AddCleanup(m, func(c io.Closer) { _ = c.Close() }, shared)
	}
	if err != nil {
		return nil, fleet.Invalid("managed", "managed rules %s do not compile: %v", version, err)
	}
	return m, nil
}

// Linked is the content that is linked into the program: the core rule set, and what is tuned beside it.
var Linked = sync.OnceValues(func() (managed.Content, error) {
	c := managed.Content{Files: map[string]string{}, Exclusions: exclusions, Detectors: detectors, Setup: lists}
	setup, err := fs.ReadFile(coreruleset.FS, "@crs-setup.conf.example")
	if err != nil {
		return c, fmt.Errorf("read the linked core rule set: %w", err)
	}
	c.Setup = withoutComments(string(setup)) + c.Setup
	const dir = "@owasp_crs"
	files, err := fs.ReadDir(coreruleset.FS, dir)
	for _, f := range files {
		if strings.HasPrefix(f.Name(), "RESPONSE-") && f.Name() >= "RESPONSE-959" {
			continue // they add up and log what the rules before them found, which the engine does itself
		}
		text, rerr := fs.ReadFile(coreruleset.FS, dir+"/"+f.Name())
		c.Files[f.Name()] = string(text)
		err = errors.Join(err, rerr)
	}
	if err != nil {
		return c, fmt.Errorf("read the linked core rule set: %w", err)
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

// files are the files of a content, for Coraza: it asks for them by paths that it makes up, and gets no others.
type files map[string]string

// Open implements fs.FS.
func (f files) Open(name string) (fs.File, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// ReadFile implements fs.ReadFileFS.
func (f files) ReadFile(name string) ([]byte, error) {
	text, ok := f[filepath.Base(name)]
	if !ok {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fs.ErrNotExist}
	}
	return []byte(text), nil
}

// seclang is what Coraza reads of c.
func seclang(c managed.Content, setup string) string {
	var b strings.Builder
	b.WriteString(c.Setup + "\n")
	for _, d := range c.Detectors {
		fmt.Fprintf(&b, "SecRule %s \"%s\" \"id:%d,phase:2,pass,log,capture,t:none,%s,msg:'%s',logdata:'Matched Data: %%{TX.0}',tag:'%s',severity:'CRITICAL',setvar:'tx.inbound_anomaly_score_pl1=+%d'\"\n",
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
