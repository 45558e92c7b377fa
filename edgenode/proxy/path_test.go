package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// getTarget sends a request with the raw target s and returns the status and body of the response.
func (e *edge) getTarget(s string) (status int, body string) {
	e.t.Helper()
	c := e.dial()
	if _, err := fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", s, hostName); err != nil {
		e.t.Fatal(err)
	}
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		e.t.Fatalf("%s: %v", s, err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		e.t.Fatalf("%s: %v", s, err)
	}
	return res.StatusCode, string(b)
}

// The origin responds with the target that it received and the path that net/http derives from it.
func TestPath_OriginReceivesInspectedPath(t *testing.T) {
	var inspected atomic.Pointer[request.Request]
	origin := originServer(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.RequestURI+"\n"+r.URL.Path)
	})
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			inspected.Store(in.Request)
			return waf.Decision{}
		})
	}, origin)
	for target, want := range map[string]string{
		"/a/b.php?q=../x":                    "/a/b.php?q=../x",
		"/a/../admin?q":                      "/admin?q",
		"/a/%2e%2e/admin":                    "/admin",
		"/../../etc/passwd":                  "/etc/passwd",
		"/a//../admin":                       "/a/admin",
		"//evil.example/x":                   "//evil.example/x",
		"/a//b":                              "/a//b",
		"/group%2fproject":                   "/group%2fproject",
		"/group%2fa|b":                       "/group%2fa%7Cb",
		`/group%2fa\b"<x>`:                   "/group%2fa%5Cb%22%3Cx%3E",
		"/%2561dmin":                         "/%2561dmin",
		"/a;jsessionid=1/b":                  "/a;jsessionid=1/b",
		"/a%23b%3Fc":                         "/a%23b%3Fc",
		"/a#b":                               "/a%23b",
		"/a/b%5Cc":                           "/a/b%5Cc",
		"/%e4%b8%96\xe4\xb8\x96":             "/%e4%b8%96%E4%B8%96",
		"http://" + hostName + "/a/../b%2fc": "/b%2fc",

		"/x%2f..%2fadmin|":   "",
		"/static/..%2fadmin": "",
		"/static/..%5cadmin": "",
		`/static\..\admin`:   "",
		"/%252e%252e/admin":  "",
		"/..;/admin":         "",
		"/a/..;x=y/admin":    "",
		"/%c0%ae%c0%ae/a":    "",
		"/a%c0%afb":          "",
		"/a%00.php":          "",
		"/a%0d%0aX:%20y":     "",
		"/a/..%ef%bc%8fb":    "",
	} {
		t.Run(target, func(t *testing.T) {
			inspected.Store(nil)
			status, body := e.getTarget(target)
			r := inspected.Load()
			if r == nil {
				t.Fatal("the request was not inspected")
			}
			if want == "" {
				if status != http.StatusBadRequest {
					t.Errorf("%d %q, want 400", status, body)
				}
				return
			}
			got, path, _ := strings.Cut(body, "\n")
			if status != http.StatusOK || got != want {
				t.Fatalf("%d, the origin got %q, want %q", status, got, want)
			}
			if readings := r.Location().Readings; !slices.Contains(readings, path) {
				t.Errorf("origin path %q is not among the inspected readings %q", path, readings)
			}
		})
	}
	if !strings.Contains(e.scrape(), `edgefleet_proxy_rejected_total{reason="ambiguous_path"} 12`) {
		t.Error("ambiguous paths were not counted")
	}
}

// In off and monitoring, every valid path reaches the origin. A path is decoded once (RFC 3986 section 2.4), so a
// correctly encoded % in a file name passes in block too.
func TestPath_ValidPathsPass(t *testing.T) {
	names := []string{"/files/growth-5%2510y.pdf", "/files/100%25", "/files/100%2500.txt", "/files/50%25c0%25afx", "/a%250Ab"}
	ambiguous := []string{"/bucket/a%09b", "/a%0D%0Ab", "/a%7F", "/a%00", "/x%2f..%2fy", "/..;/y", "/%252e%252e/y", "/%C0%AF"}
	for mode, paths := range map[fleet.Mode][]string{
		fleet.ModeOff:        slices.Concat(names, ambiguous),
		fleet.ModeMonitoring: slices.Concat(names, ambiguous),
		fleet.ModeBlock:      names,
	} {
		t.Run(string(mode), func(t *testing.T) {
			e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Mode = mode }, originServer(t, echoTarget))
			for _, path := range paths {
				if status, got := e.getTarget(path); status != http.StatusOK || got != path {
					t.Errorf("%s: got %d %.60q, want 200 and the same path", path, status, got)
				}
			}
		})
	}
}

func echoTarget(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.RequestURI) }

// Amazon S3 does not normalize keys, and Signature Version 4 signs the path as it is.
func TestPath_Preserved(t *testing.T) {
	for name, origin := range map[string]fleet.Endpoint{
		"http/1.1": originServer(t, echoTarget), "h2": tlsOrigin(t, echoTarget, hostName),
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Forwarding.PreservePath = true }, origin)
			for _, path := range []string{
				"/b/a/./c", "/b/a/../c?x=1", "/b/..", "/../b", "//b/./c", "/b/a%09b", "/b/a%2fb|c", "/b/\u00e9%c3%a9", "/b?",
			} {
				if status, got := e.getTarget(path); status != http.StatusOK || got != path {
					t.Errorf("%s: got %d %.60q, want 200 and the same path", path, status, got)
				}
			}
			if _, got := e.getTarget("/admin#x"); got != "/admin%23x" {
				t.Errorf("origin got %q, want /admin%%23x", got)
			}
			for _, path := range []string{"/a/..%2fb", "/a//../b", "/a/%2e%2e/b", "/a%2fb/../c", "/a%00"} {
				if status, _ := e.getTarget(path); status != http.StatusBadRequest {
					t.Errorf("%s: status = %d in mode block, want 400", path, status)
				}
			}
		})
	}
}

// No spelling of a path evades a rule that protects /admin, or extends an exemption of /public to it.
func TestPath_DoesNotEvadeRules(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	under := func(prefix string) []fleet.RuleCondition {
		return []fleet.RuleCondition{{Type: fleet.MatchEqual, Point: "uri", Value: prefix + "/**"}}
	}
	segment := []fleet.RuleCondition{
		{Type: fleet.MatchEqual, Point: "path[0]", Value: "admin"}, {Type: fleet.MatchAbsent, Point: "path[1]"},
	}
	const attack = "?id=1%27%20OR%20%271%27=%271"
	for name, tc := range map[string]struct {
		mode fleet.Mode
		rule fleet.RuleSpec
	}{
		"virtual patch": {
			fleet.ModeMonitoring, fleet.RuleSpec{Kind: fleet.RuleVPatch, Conditions: under("/admin")},
		},
		"virtual patch by segment": {fleet.ModeMonitoring, fleet.RuleSpec{Kind: fleet.RuleVPatch, Conditions: segment}},
		"stricter mode": {
			fleet.ModeMonitoring, fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeBlock, Conditions: under("/admin")},
		},
		"mode off": {
			fleet.ModeBlock, fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeOff, Conditions: under("/public")},
		},
		"mode monitoring": {
			fleet.ModeBlock, fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeMonitoring, Conditions: under("/public")},
		},
	} {
		for _, preserve := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/preserve=%t", name, preserve), func(t *testing.T) {
				e := newEdge(t, func(o *proxy.Options, h *state.Host) {
					o.Inspector, h.Mode, h.Forwarding.PreservePath = inspector, tc.mode, preserve
					h.Rules = compileRules(t, fleet.BundleRule{ID: "r", Spec: tc.rule})
				}, originServer(t, echoTarget))
				paths := []string{
					"/admin/x", "/./admin/x", "/public/../admin/x", "/public/%2e%2e/admin/x", "/public/..%2fadmin/x",
					"/public/..;/admin/x", "/public/%252e%252e/admin/x", "/public/..%2fadmin/..;/public/x", "/admin%09/x",
				}
				if preserve {
					paths = append(paths, "/admin/..", "/public//../admin/x")
				}
				for _, path := range paths {
					if status, _ := e.getTarget(path + attack); status != http.StatusForbidden {
						t.Errorf("%s: status = %d, want 403", path, status)
					}
				}
				for _, path := range []string{"/public/x", "/public/a/./x", "/public/a/../x", "/public/a%09b"} {
					if status, _ := e.getTarget(path + attack); status != http.StatusOK {
						t.Errorf("%s: status = %d, want 200", path, status)
					}
				}
			})
		}
	}
}

// An ambiguous path is inspected, so an attack in it is reported whether or not the request is forwarded.
func TestPath_AmbiguousPathIsReported(t *testing.T) {
	for mode, want := range map[fleet.Mode]int{
		fleet.ModeMonitoring: http.StatusOK, fleet.ModeSafeBlocking: http.StatusOK, fleet.ModeBlock: http.StatusForbidden,
	} {
		e := newKeywordEdge(t, mode, echoTarget)
		if status, _ := e.getTarget("/..%2fattack"); status != want {
			t.Errorf("%s: status = %d, want %d", mode, status, want)
		}
		if got := e.events.list(); len(got) != 1 || got[0].ResponseStatus != want {
			t.Errorf("%s: events = %+v, want one with status %d", mode, got, want)
		}
	}
}
