package conformance_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	coreruleset "github.com/corazawaf/coraza-coreruleset/v4"
	"github.com/corazawaf/coraza/v3"
	coraza_http "github.com/corazawaf/coraza/v3/http"
	"github.com/corazawaf/coraza/v3/types"
)

// upstreamEngine is Coraza as a net/http middleware, with its recommended configuration and all rules, including
// response rules.
type upstreamEngine struct {
	server *httptest.Server

	mu  sync.Mutex
	log strings.Builder
}

const upstreamDirectives = `
Include @coraza.conf-recommended
SecResponseBodyMimeType text/plain
SecAuditEngine Off
SecDefaultAction "phase:3,log,auditlog,pass"
SecDefaultAction "phase:4,log,auditlog,pass"
SecDefaultAction "phase:5,log,auditlog,pass"
SecAction "id:900004,phase:1,pass,t:none,nolog,setvar:tx.blocking_paranoia_level=4"
` + suiteSetup + `
Include @crs-setup.conf.example
Include @owasp_crs/*.conf
`

func newUpstreamEngine(t testing.TB) *upstreamEngine {
	t.Helper()
	b := &upstreamEngine{}
	engine, err := coraza.NewWAF(coraza.NewWAFConfig().WithRootFS(coreruleset.FS).WithDirectives(upstreamDirectives).WithErrorCallback(func(r types.MatchedRule) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.log.WriteString(r.ErrorLog() + "\n")
	}))
	if err != nil {
		t.Fatal(err)
	}
	b.server = httptest.NewUnstartedServer(coraza_http.WrapHandler(engine, http.HandlerFunc(serveOrigin)))
	b.server.Config.ErrorLog = discardLog
	b.server.Start()
	t.Cleanup(b.server.Close)
	return b
}

var matchedID = regexp.MustCompile(`\[id "(\d+)"\]`)

// run runs the stages of a test. Tests must not run concurrently, because the log does not identify the request.
func (b *upstreamEngine) run(test suiteTest) (_ verdict, reason string) {
	for i, s := range test.stages {
		raw, err := s.Input.raw("localhost")
		if err != nil {
			return fails, err.Error()
		}
		b.mu.Lock()
		b.log.Reset()
		b.mu.Unlock()
		conn, err := new(net.Dialer).Dial("tcp", b.server.Listener.Addr().String()) //nolint:noctx // on loopback
		if err != nil {
			return fails, err.Error()
		}
		status, _, err := roundTrip(conn, raw)
		if err != nil {
			return fails, err.Error()
		}
		b.mu.Lock()
		seen := matched{status: status, ids: map[int]bool{}, log: b.log.String()}
		b.mu.Unlock()
		for _, m := range matchedID.FindAllStringSubmatch(seen.log, -1) {
			if id, err := strconv.Atoi(m[1]); err == nil {
				seen.ids[id] = true
			}
		}
		if problem := s.Output.check(seen); problem != "" {
			return fails, fmt.Sprintf("stage %d: %s (status %d)", i+1, problem, status)
		}
	}
	return passes, ""
}

// This test runs the suite against Coraza alone, as a baseline for the edge. It requires EDGEFLEET_QUALITY.
func TestCRSSuite_UpstreamBaseline(t *testing.T) {
	if os.Getenv("EDGEFLEET_QUALITY") == "" {
		t.Skip("set EDGEFLEET_QUALITY=1 to compare with upstream Coraza")
	}
	suite := readSuite(t)
	engines := make(chan *upstreamEngine, workers)
	for range workers {
		engines <- newUpstreamEngine(t)
	}
	verdicts, reason := make([]verdict, len(suite)), make([]string, len(suite))
	forEachParallel(len(suite), func(i int) {
		b := <-engines
		defer func() { engines <- b }()
		verdicts[i], reason[i] = b.run(suite[i])
	})
	failed := 0
	for i, test := range suite {
		if verdicts[i] != passes {
			failed++
			t.Logf("%s: %s", test.id, reason[i])
		}
	}
	t.Logf("upstream Coraza: of %d tests %d pass, %d fail", len(suite), len(suite)-failed, failed)
}
