package conformance_test

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

// suiteSetup sets the limits that the suite expects in addition to the defaults.
const suiteSetup = `
SecAction "id:900005,phase:1,pass,t:none,nolog,setvar:tx.crs_validate_utf8_encoding=1,setvar:tx.arg_name_length=100,setvar:tx.arg_length=400,setvar:tx.total_arg_length=64000,setvar:tx.max_num_args=255,setvar:tx.max_file_size=64100,setvar:tx.combined_file_sizes=65535"
`

// verdict is the result of a test.
type verdict string

const (
	passes verdict = "passes"
	// rejected means that the edge returned an error before any rule ran, and nothing reached the origin.
	rejected verdict = "rejected"
	fails    verdict = "fails"
)

// listFile lists every test that does not pass.
const listFile = "testdata/crs.txt"

// knownFailure is a test that is known not to pass.
type knownFailure struct {
	verdict verdict
	reason  string
}

// This test sends the CRS regression suite through an edge at paranoia level 4, and reads the matches from its events.
// The threshold is 1, so that every scoring match produces an event.
func TestCRSSuite(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: sends thousands of requests")
	}
	suite := readSuite(t)
	if raceEnabled {
		suite = sample(suite, 40)
	}
	e := newEdge(t, waf.Options{ParanoiaLevel: 4, AnomalyThreshold: 1, Profile: waf.ProfileStock, Setup: suiteSetup},
		fleet.ModeMonitoring, suiteHosts(suite)...)
	verdicts, reason := make([]verdict, len(suite)), make([]string, len(suite))
	forEachParallel(len(suite), func(i int) { verdicts[i], reason[i] = e.runTest(t.Context(), suite[i]) })

	known := readList(t)
	count := map[verdict]int{}
	for i, test := range suite {
		count[verdicts[i]]++
		want, found := known[test.id]
		switch {
		case !found && verdicts[i] != passes:
			t.Errorf("%s %s: %s; fix it, or list it in %s with the reason", test.id, verdicts[i], reason[i], listFile)
		case found && verdicts[i] != want.verdict:
			t.Errorf("%s is listed in %s as %s but now %s: update the list (%s)", test.id, listFile, want.verdict,
				verdicts[i], reason[i])
		}
		delete(known, test.id)
	}
	if !raceEnabled {
		for _, id := range slices.Sorted(maps.Keys(known)) {
			t.Errorf("%s is listed in %s but is not in the suite: remove it", id, listFile)
		}
	}
	t.Logf("edge: of %d tests %d pass, %d are rejected before the rules, %d fail", len(suite), count[passes],
		count[rejected], count[fails])
}

// sample returns every n-th test.
func sample(suite []suiteTest, n int) []suiteTest {
	var sampled []suiteTest
	for i := 0; i < len(suite); i += n {
		sampled = append(sampled, suite[i])
	}
	return sampled
}

// suiteHosts returns the valid hostnames that the tests request.
func suiteHosts(suite []suiteTest) []string {
	names := map[string]bool{}
	for _, test := range suite {
		for _, s := range test.stages {
			for _, h := range s.Input.Headers {
				name, _, _ := strings.Cut(fmt.Sprint(h.Value), ":")
				if _, err := fleet.ParseHostName(name); err == nil && strings.EqualFold(fmt.Sprint(h.Key), "Host") {
					names[name] = true
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// runTest runs the stages of a test. reason describes the first mismatch.
func (e *edge) runTest(ctx context.Context, test suiteTest) (_ verdict, reason string) {
	for i, s := range test.stages {
		raw, err := s.Input.raw(hostName)
		if err != nil {
			return fails, err.Error()
		}
		o, err := e.send(ctx, raw)
		if err != nil {
			return fails, err.Error()
		}
		seen := matched{status: o.status, ids: map[int]bool{}, log: o.log()}
		for _, ev := range o.events {
			for _, r := range ev.Rules {
				if id, err := strconv.Atoi(r.ID); err == nil {
					seen.ids[id] = true
				}
			}
			if ev.Type == fleet.AttackInfoLeak {
				seen.ids[ruleWithholds] = true
				continue
			}
			seen.score = max(seen.score, ev.Score)
		}
		seen.evaluate()
		if problem := s.Output.check(seen); problem != "" {
			problem = fmt.Sprintf("stage %d: %s (status %d, rules %v)", i+1, problem, o.status,
				slices.Sorted(maps.Keys(seen.ids)))
			if o.status >= 400 && len(o.events) == 0 {
				return rejected, problem
			}
			return fails, problem
		}
	}
	return passes, ""
}

// The edge omits the score evaluation rules, so their matches are derived from the events.
const (
	ruleBlocks    = 949110
	ruleWithholds = 959100
	ruleReports   = 980170
)

// suiteThreshold is the score at which the suite expects a block.
const suiteThreshold = 5

// matched is the observed result of one request.
type matched struct {
	status, score int
	ids           map[int]bool
	log           string
}

func (m *matched) evaluate() {
	if m.score >= suiteThreshold {
		m.ids[ruleBlocks] = true
		m.log += fmt.Sprintf("Inbound Anomaly Score Exceeded (Total Score: %d)\n", m.score)
	}
	if m.score > 0 {
		m.ids[ruleReports] = true
	}
}

// log formats the events as the suite's patterns expect.
func (o outcome) log() string {
	var b strings.Builder
	for _, ev := range o.events {
		where := "ARGS:" + ev.Parameter
		if strings.HasPrefix(ev.Point, "header.") {
			where = "REQUEST_HEADERS:" + http.CanonicalHeaderKey(ev.Parameter)
		}
		for _, r := range ev.Rules {
			for _, p := range append(ev.Payloads, "") {
				p = strings.Trim(strconv.Quote(p), `"`)
				fmt.Fprintf(&b, "Matched Data: %s found within %s: %s [id %q] [msg %q]\n", p, where, p, r.ID, r.Message)
			}
		}
	}
	return b.String()
}

// check describes the first difference between seen and the expected output, or returns "".
func (o output) check(seen matched) string {
	if o.ExpectError && seen.status != 0 {
		return "expected the connection to close without a response"
	}
	if o.Status != 0 && o.Status != seen.status {
		return fmt.Sprintf("expected status %d", o.Status)
	}
	for _, id := range o.Log.ExpectIDs {
		if !seen.ids[id] {
			return fmt.Sprintf("expected rule %d", id)
		}
	}
	for _, id := range o.Log.NoExpectIDs {
		if seen.ids[id] {
			return fmt.Sprintf("did not expect rule %d", id)
		}
	}
	if p := o.Log.MatchRegex; p != "" && !regexp.MustCompile(p).MatchString(seen.log) {
		return "expected a match of " + p
	}
	if p := o.Log.NoMatchRegex; p != "" && regexp.MustCompile(p).MatchString(seen.log) {
		return "did not expect a match of " + p
	}
	return ""
}

// readList parses listFile. Each line has a test ID, a verdict and a reason.
func readList(t testing.TB) map[string]knownFailure {
	t.Helper()
	f, err := os.Open(listFile)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	all := map[string]knownFailure{}
	for lines := bufio.NewScanner(f); lines.Scan(); {
		line := lines.Text()
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.SplitN(line, " ", 3)
		if len(fields) != 3 || strings.TrimSpace(fields[2]) == "" ||
			fields[1] != string(rejected) && fields[1] != string(fails) {
			t.Fatalf("%s: %q: want a test ID, a verdict and a reason", listFile, line)
		}
		if _, duplicate := all[fields[0]]; duplicate {
			t.Fatalf("%s: %s is listed twice", listFile, fields[0])
		}
		all[fields[0]] = knownFailure{verdict(fields[1]), fields[2]}
	}
	return all
}
