package proxy_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/xml"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// scannerHost resolves to 127.0.0.1 in the C library but is a hostname to the edge. External tools can therefore
// connect to it without DNS or /etc/hosts.
const scannerHost = "127.0x1"

// newScannerEdge starts an edge with one default host, for external scanners.
func newScannerEdge(t *testing.T, limits proxy.Limits, h http.HandlerFunc) *edge {
	t.Helper()
	e := newLimitedEdge(t, limits, h)
	e.serve(&state.Host{
		Name: scannerHost, Tenant: "tenant-a", Mode: fleet.ModeBlock,
		Origins: e.snapshot.Load().Hosts[hostName].Origins, AllowedOrigins: loopback,
	})
	return e
}

func (e *edge) port() string {
	e.t.Helper()
	_, port, err := net.SplitHostPort(e.https.Addr().String())
	if err != nil {
		e.t.Fatal(err)
	}
	return port
}

// probeStatus returns the status of an ordinary request, or 0 if it fails.
func (e *edge) probeStatus(c *http.Client) int {
	req, err := http.NewRequestWithContext(context.Background(), http.MethodGet, "https://"+scannerHost+"/", nil)
	if err != nil {
		return 0
	}
	res, err := c.Do(req)
	if err != nil {
		return 0
	}
	_ = res.Body.Close()
	return res.StatusCode
}

// runTool runs an external tool and returns its output. It ignores the exit status.
func runTool(t *testing.T, timeout time.Duration, path string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env = append(os.Environ(), "GODEBUG=netdns=cgo") // only the C library resolves scannerHost
	cmd.WaitDelay = 5 * time.Second
	cmd.Dir = t.TempDir()
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		t.Fatalf("%s did not exit within %s: %v\n%s", filepath.Base(path), timeout, err, out)
	}
	return string(out)
}

// testsslSkipped lists the checks that testssl.sh cannot run here, with the evidence that replaces them.
var testsslSkipped = map[string]string{
	"engine_problem": "Debian's OpenSSL has no engine for the GOST ciphers; Go's server has none of them",
	"RC4":            "Debian's OpenSSL has no RC4; cipherlist_LOW offers it without OpenSSL",
	"secure_renego":  "Debian's OpenSSL gets no result without a session; Go's server never renegotiates, as secure_client_renego confirms",
}

// testssl.sh checks the protocols, the ciphers and known vulnerabilities.
func TestScanner_Testssl(t *testing.T) {
	testssl := testenv.Peer(t, "testssl", "testssl.sh")
	e := newScannerEdge(t, proxy.Limits{}, hello)
	dir := t.TempDir()
	ca, report := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "report.json")
	if err := os.WriteFile(ca, []byte(testCA().pem()), 0o600); err != nil {
		t.Fatal(err)
	}
	out := runTool(t, 4*time.Minute, testssl, "--quiet", "--color", "0", "--warnings", "batch", "--fast", "--nodns",
		"min", "--add-ca", ca, "--ip", "127.0.0.1",
		"-p", "-s", "-U", "--jsonfile", report, "https://"+scannerHost+":"+e.port())
	raw, err := os.ReadFile(report)
	if err != nil {
		t.Fatalf("no report: %v\n%s", err, out)
	}
	var findings []struct {
		ID       string `json:"id"`
		Severity string `json:"severity"`
		Finding  string `json:"finding"`
	}
	if err := json.Unmarshal(raw, &findings); err != nil {
		t.Fatalf("%v\n%s", err, raw)
	}
	severities := map[string]string{}
	for _, f := range findings {
		severities[f.ID] = f.Severity
		if _, skipped := testsslSkipped[f.ID]; skipped && f.Severity == "WARN" {
			continue
		}
		if !slices.Contains([]string{"OK", "INFO", "LOW", "DEBUG"}, f.Severity) {
			t.Errorf("%s %s: %s", f.Severity, f.ID, f.Finding)
		}
	}
	// Verify that the scan ran real handshakes.
	for id, want := range map[string]string{
		"TLS1_2": "OK", "TLS1_3": "OK", "SSLv3": "OK", "heartbleed": "OK", "ROBOT": "OK", "cipherlist_LOW": "OK",
		"cipherlist_NULL": "OK",
	} {
		if severities[id] != want {
			t.Errorf("%s is %q, want %s\n%s", id, severities[id], want, out)
		}
	}
}

// h2specKnown lists the cases that Go's HTTP/2 server fails, with the reason why each is harmless.
var h2specKnown = map[string]string{
	"http2/4.2: Sends a large size HEADERS frame that exceeds the SETTINGS_MAX_FRAME_SIZE":                          "the test sends 20 KB, but the server advertises a frame size of 1 MiB",
	"http2/6.5.3: Sends multiple values of SETTINGS_INITIAL_WINDOW_SIZE":                                            "a duplicate setting closes the connection, so that it cannot be used to cause load",
	"http2/8.1.2.2: Sends a HEADERS frame that contains the connection-specific header field":                       "the request receives 400 instead of a reset, and is not forwarded",
	"http2/8.1.2.2: Sends a HEADERS frame that contains the TE header field with any value other than \"trailers\"": "as above",
}

// h2spec tests conformance to HTTP/2 and HPACK (RFC 7540, RFC 7541).
func TestScanner_H2spec(t *testing.T) {
	h2spec := testenv.Peer(t, "../../.tools/h2spec")
	e := newScannerEdge(t, proxy.Limits{}, hello)
	report := filepath.Join(t.TempDir(), "report.xml")
	out := runTool(t, 4*time.Minute, h2spec, "-h", scannerHost, "-p", e.port(), "-t", "-k", "-o", "5", "-j", report)
	raw, err := os.ReadFile(report)
	if err != nil {
		t.Fatalf("no report: %v\n%s", err, out)
	}
	var suites struct {
		Suites []struct {
			Name  string `xml:"name,attr"`
			Cases []struct {
				Package string    `xml:"package,attr"`
				Name    string    `xml:"classname,attr"`
				Failure *struct{} `xml:"failure"`
				Error   *struct{} `xml:"error"`
			} `xml:"testcase"`
		} `xml:"testsuite"`
	}
	if err := xml.Unmarshal(raw, &suites); err != nil {
		t.Fatalf("%v\n%s", err, raw)
	}
	passed := 0
	for _, s := range suites.Suites {
		for _, c := range s.Cases {
			known, expected := h2specKnown[c.Package+": "+c.Name]
			switch failed := c.Failure != nil || c.Error != nil; {
			case failed && !expected:
				t.Errorf("%s: %s fails", c.Package, c.Name)
			case !failed && expected:
				t.Errorf("%s: %s passes now; it was known to fail: %s", c.Package, c.Name, known)
			case !failed:
				passed++
			}
		}
	}
	if passed < 140 {
		t.Errorf("%d of about 146 cases passed, want at least 140\n%s", passed, out)
	}
}

// Other clients are served while slowhttptest opens as many connections as it can.
func TestScanner_Slowhttptest(t *testing.T) {
	slowhttptest := testenv.Peer(t, "slowhttptest")
	const (
		connections = 300
		limit       = 3 * time.Second
	)
	for name, attack := range map[string][]string{
		"slow headers": {"-H", "-i", "1"},
		"stalled body": {"-B", "-i", "10", "-s", "65536"}, // a body that makes progress does not time out
	} {
		t.Run(name, func(t *testing.T) {
			e := newScannerEdge(t, proxy.Limits{HeaderTimeout: limit, ProgressTimeout: limit, IdleTimeout: limit}, hello)
			attacked, c := make(chan string, 1), e.client(true)
			go func() {
				args := append(slices.Clone(attack), "-c", strconv.Itoa(connections), "-r", "300", "-l", "60", "-p",
					"20", "-u", "http://"+scannerHost+":"+e.relay()+"/")
				attacked <- runTool(t, 3*time.Minute, slowhttptest, args...)
			}()
			probes := 0
			for out := ""; out == ""; {
				select {
				case out = <-attacked:
					// slowhttptest exits early when the edge has closed all of its connections.
					if !strings.Contains(out, "No open connections left") {
						t.Errorf("connections are left after 60 s, with a limit of %s:\n%s", limit, tail(out))
					}
				default:
					if got := e.probeStatus(c); got != http.StatusOK {
						t.Fatalf("request %d of another client: status = %d, want 200", probes, got)
					}
					probes++
				}
			}
			if probes == 0 {
				t.Error("no other request was sent during the attack")
			}
		})
	}
}

// relay forwards plain connections to the edge over TLS, for a tool that sends no SNI.
func (e *edge) relay() (port string) {
	e.t.Helper()
	l := listen(e.t)
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = in.Close() }()
				raw, err := net.Dial("tcp", e.https.Addr().String()) //nolint:noctx // loopback
				if err != nil {
					return
				}
				out := tls.Client(raw, &tls.Config{ServerName: scannerHost, RootCAs: testCA().pool()})
				defer func() { _ = out.Close() }()
				go func() {
					_, _ = io.Copy(out, in)
					_ = out.Close()
				}()
				_, _ = io.Copy(in, out)
			}()
		}
	}()
	_, port, err := net.SplitHostPort(l.Addr().String())
	if err != nil {
		e.t.Fatal(err)
	}
	return port
}

func tail(s string) string { return s[max(0, len(s)-2000):] }
