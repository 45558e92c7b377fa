package e2e_test

import (
	"crypto/tls"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/e2e/keyscan"
	"github.com/edgefleet/edgefleet/fleet"
)

// allowedSecrets lists the only locations where secrets may appear. An unused entry fails the test.
var allowedSecrets = []keyscan.Allowed{
	{
		Path: "config/m*.kek", Classes: []string{classKEK},
		Reason: "kek_file: each member's copy, mode 0600, outside the data directory",
	},
	{Path: "config/secondary.key", Classes: []string{classTSIG}, Reason: "tsig_key_file"},
	{Path: "config/n*.token", Classes: []string{classJoinToken}, Reason: "join_token_file: single use, valid for 15 minutes"},
	{
		Path: "data/m*/identity/*.key", Classes: []string{classMember},
		Reason: "member identity, mode 0600: needed to start unattended",
	},
	{
		Path: "data/m1/operator.token", Classes: []string{classAPIToken},
		Reason: "initial operator token, written by init for the operator to remove, mode 0600",
	},
	{
		Path: "releases/signer.key", Classes: []string{classSigner},
		Reason: "release signing key of the development fleet, mode 0600",
	},
	{
		Path: "data/m1/recovery.key", Classes: []string{classRecovery},
		Reason: "recovery key, written by init for the operator to take offline, mode 0600",
	},
	{
		Path: "data/n*/identity/*.key", Classes: []string{classNode},
		Reason: "node identity, mode 0600: needed to start unattended; revoke and rekey if the disk is stolen",
	},
	{Path: "pebble/*", Classes: []string{keyscan.Unnamed}, Reason: "files of the test CA"},
}

// startCapture starts capturing the NATS traffic and telemetry of a fleet that exports to c.
func (d *loadedFleet) startCapture(c *collector) *secrets {
	d.t.Helper()
	cluster, err := d.operator(d.t).GetCluster(d.t.Context(), client.ClusterOptions{})
	if err != nil {
		d.t.Fatal(err)
	}
	return &secrets{
		loadedFleet: d, collector: c, tap: newTap(d.t, d.devFleet, d.data("m1"), cluster.ID),
		seen: map[string]bool{}, counts: map[string]int{}, captured: map[string][]byte{},
	}
}

// scan searches every file, log, message, trace and API response for all known secrets.
func (s *secrets) scan() {
	s.t.Helper()
	for _, class := range secretClasses {
		if s.counts[class] == 0 {
			s.t.Errorf("no %s to search for", class)
		}
	}
	s.t.Logf("secrets: %v", s.counts)
	s.awaitCaptures()
	s.ctl("incident", "open", "the shop is slow", "--severity", "high", "--affects", string(s.Tenant), "--reason", "ticket 9")
	eventually(s.t, "an event and the incident arrived at the webhook", func() bool {
		return s.receiver.received("n") && s.receiver.received("in-")
	})
	eventually(s.t, "a scheduled backup exists", func() bool {
		backups, err := filepath.Glob(filepath.Join(s.dir, "backups", "*"))
		return err == nil && len(backups) > 0
	})
	s.readAllEndpoints()
	leaks, unused := keyscan.Filter(s.search(), allowedSecrets)
	for _, l := range leaks {
		s.t.Errorf("leaked secret: %v", l)
	}
	for _, a := range unused {
		s.t.Errorf("unused allowlist entry %s for %q (%s): remove it", a.Path, a.Classes, a.Reason)
	}
}

// search returns the known secrets in the fleet's files, in NATS messages, in telemetry and in the other captures.
func (s *secrets) search() []keyscan.Finding {
	s.t.Helper()
	s.receiver.mu.Lock()
	s.captured["webhook"] = slices.Clone(s.receiver.bodies)
	s.receiver.mu.Unlock()
	scanner, err := keyscan.New(s.known)
	if err != nil {
		s.t.Fatal(err)
	}
	found, read, err := scanner.Dir(s.dir)
	if err != nil {
		s.t.Fatal(err)
	}
	for name, b := range s.collector.all() {
		s.captured["otlp "+name] = b
	}
	messages, _ := s.tap.captured()
	s.captured["nats"] = messages
	for _, name := range slices.Sorted(maps.Keys(s.captured)) {
		read += int64(len(s.captured[name]))
		found = append(found, scanner.Bytes(name, s.captured[name])...)
	}
	s.t.Logf("scanned %d bytes", read)
	return found
}

// awaitCaptures waits until every kind of message and telemetry has been captured.
func (s *secrets) awaitCaptures() {
	s.t.Helper()
	// Small bundles are inlined with their manifests. This one is too large for that, so nodes must fetch a blob.
	large := fleet.RuleSpec{
		Kind: fleet.RuleBlockPage, Page: &fleet.BlockPage{ContentType: "text/html", Body: strings.Repeat("blocked ", 8<<10)},
	}
	if _, err := s.operator(s.t).CreateRule(s.t.Context(), s.Tenant, apiv1.RuleCreate{Spec: large}); err != nil {
		s.t.Fatal(err)
	}
	var kinds map[string]int
	defer func() {
		if s.t.Failed() {
			s.t.Logf("messages: %v", kinds)
		}
	}()
	eventually(s.t, "messages of every kind were captured", func() bool {
		_, kinds = s.tap.captured()
		return !slices.ContainsFunc([]string{"mf", "poll", "blob", "st", "ev", "_INBOX"},
			func(k string) bool { return kinds[k] == 0 })
	})
	eventually(s.t, "traces and metrics were pushed", func() bool {
		return s.collector.has("/v1/traces", "controlplane") && s.collector.has("/v1/metrics", "controlplane", "edgenode")
	})
}

// skippedEndpoints lists the GET endpoints that are not scanned, with the reason.
var skippedEndpoints = map[string]string{
	"/v1/approvals/{id}":                               "no approvals exist",
	"/v1/drills/{id}":                                  "no drills exist",
	"/v1/tenants/{tenant}/events:tail":                 "endless stream; same content as the event list",
	"/v1/tenants/{tenant}/users/{id}":                  "there are no users",
	"/v1/users/{id}":                                   "there are no users",
	"/v1/tenants/{tenant}/iplists/check":               "same content as the lists",
	"/v1/tenants/{tenant}/iplists/feeds/{id}":          "there are no feeds",
	"/v1/tenants/{tenant}/iplists/feeds/{id}/prefixes": "there are no feeds",
	"/v1/tenants/{tenant}/ruleset/versions/{version}":  "same content as the rule list",
	"/v1/tenants/{tenant}/triggers/{id}":               "there are no triggers",
	"/v1/release-files/{digest}":                       "there are no releases",
	"/v1/releases/repository":                          "nothing was published",
	"/v1/rollouts/{id}":                                "there was no rollout",
	"/v1/incidents/{id}":                               "there was no incident",
}

var pathParameter = regexp.MustCompile(`/\{[a-z]+\}`)

// readAllEndpoints captures the operator's response from every GET endpoint in the OpenAPI description.
func (s *secrets) readAllEndpoints() {
	s.t.Helper()
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: loadPool(s.t, s.CACert), MinVersion: tls.VersionTLS13}}
	defer transport.CloseIdleConnections()
	c := &http.Client{Transport: transport, Timeout: waitTimeout}
	get := func(path string) (int, []byte) {
		status, b := s.rawGet(s.t.Context(), s.t, c, s.Token, path)
		s.capture("GET "+path, b)
		return status, b
	}
	_, b := get("/v1/openapi.json")
	var description struct {
		Paths map[string]map[string]json.RawMessage `json:"paths"`
	}
	if err := json.NewDecoder(strings.NewReader(string(b))).Decode(&description); err != nil {
		s.t.Fatal(err)
	}
	var skipped []string
	for _, template := range slices.Sorted(maps.Keys(description.Paths)) {
		if _, ok := description.Paths[template]["get"]; !ok {
			continue
		}
		if _, ok := skippedEndpoints[template]; ok {
			skipped = append(skipped, template)
			continue
		}
		path := strings.NewReplacer("{tenant}", string(s.Tenant), "{host}", string(s.uploadedHost)).Replace(template)
		if at := pathParameter.FindStringIndex(path); at != nil {
			_, b := get(path[:at[0]])
			path = path[:at[0]] + "/" + firstID(b, path[at[0]+2:at[1]-1]) + path[at[1]:]
		}
		if status, b := get(path); status != http.StatusOK {
			s.t.Errorf("GET %s: %d %.300s; add it to skippedEndpoints if it cannot be read", path, status, b)
		}
	}
	if diff := cmp.Diff(slices.Sorted(maps.Keys(skippedEndpoints)), skipped); diff != "" {
		s.t.Errorf("skippedEndpoints does not match the API: %s", diff)
	}
}

// firstID returns the path identifier of the first item in a list of objects of the given kind.
func firstID(list []byte, kind string) string {
	var page struct {
		Items []map[string]any `json:"items"`
	}
	if json.NewDecoder(strings.NewReader(string(list))).Decode(&page) != nil || len(page.Items) == 0 {
		return "none"
	}
	for _, name := range []string{"id", "name", kind + "_id"} {
		if v, ok := page.Items[0][name].(string); ok {
			return url.PathEscape(v)
		}
	}
	return "none"
}

// restartNode restarts a node and waits until all nodes serve.
func (s *secrets) restartNode(t *testing.T, node fleet.NodeID) {
	t.Helper()
	s.do("kill", string(node))
	s.do("start", string(node))
	for i, e := range s.Edges {
		eventually(t, e.ID+" serves", func() bool {
			status, _, err := s.clients[i].get(t.Context(), "https", "/")
			return err == nil && status == http.StatusOK
		})
	}
}
