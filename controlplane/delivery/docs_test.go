package delivery_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/fleet"
)

//go:generate go test -run ^TestDocs_ExamplesAreCurrent$ -update .

var update = flag.Bool("update", false, "regenerate the examples in docs/integrations.md")

const document = "../../docs/integrations.md"

// noon is the time of the example event.
var noon = time.Date(2026, 11, 21, 12, 0, 0, 123456000, time.UTC)

// examples returns the expected example blocks by marker name.
func examples(t *testing.T) map[string]string {
	t.Helper()
	evs := []fleet.Event{delivery.Sample("acme", noon)}
	pretty := func(b []byte) string {
		t.Helper()
		var out bytes.Buffer
		if err := json.Indent(&out, b, "", "  "); err != nil {
			t.Fatal(err)
		}
		return out.String()
	}
	encode := func(s fleet.IntegrationSpec) []byte {
		t.Helper()
		b, _, err := delivery.Encode(s, evs)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	otlp, err := protojson.Marshal(delivery.LogRequest("acme", evs, noon.Add(time.Second)))
	if err != nil {
		t.Fatal(err)
	}
	syslog, err := delivery.SyslogMessage(fleet.FormatCEF, evs[0])
	if err != nil {
		t.Fatal(err)
	}
	return map[string]string{
		"json":   pretty(encode(fleet.IntegrationSpec{Format: fleet.FormatJSON})),
		"ecs":    pretty(encode(fleet.IntegrationSpec{Format: fleet.FormatECS})),
		"ocsf":   pretty(encode(fleet.IntegrationSpec{Format: fleet.FormatOCSF})),
		"cef":    strings.TrimSpace(string(encode(fleet.IntegrationSpec{Format: fleet.FormatCEF}))),
		"syslog": fmt.Sprintf("%d %s", len(syslog), syslog), "otlp": pretty(otlp),
		"text": delivery.Message(delivery.Batch{Events: evs}),
	}
}

func TestDocs_ExamplesAreCurrent(t *testing.T) {
	b, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	text := string(b)
	for name, want := range examples(t) {
		before, rest, ok := strings.Cut(text, "<!-- example: "+name+" -->\n```")
		language, rest, _ := strings.Cut(rest, "\n")
		got, after, closed := strings.Cut(rest, "\n```")
		if !ok || !closed {
			t.Fatalf("the document has no example of %s", name)
		}
		if got != want && !*update {
			t.Errorf("the example of %s is out of date: run 'go generate ./controlplane/delivery'\n%s", name, want)
		}
		text = before + "<!-- example: " + name + " -->\n```" + language + "\n" + want + "\n```" + after
	}
	for _, service := range fleet.ChatServices() {
		if !strings.Contains(text, "`"+service+"://") {
			t.Errorf("the document has no URL format for %s", service)
		}
	}
	if *update && text != string(b) {
		if err := os.WriteFile(document, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestEncode_EscapesCEF(t *testing.T) {
	e := delivery.Sample("acme", noon)
	e.Path, e.Method, e.Payloads = "/a act=allowed\nCEF:0|x", `G=E\T`, []string{"line\r\nbreak"}
	b, _, err := delivery.Encode(fleet.IntegrationSpec{Format: fleet.FormatCEF}, []fleet.Event{e})
	if err != nil {
		t.Fatal(err)
	}
	line := strings.TrimSuffix(string(b), "\n")
	if strings.ContainsAny(line, "\r\n") || !strings.Contains(line, `request=/a act\=allowed\nCEF:0|x`) ||
		!strings.Contains(line, `requestMethod=G\=E\\T`) {
		t.Error(line)
	}
}

func TestEncode_ArrayAndLines(t *testing.T) {
	evs := events(3)
	array, kind, err := delivery.Encode(fleet.IntegrationSpec{Format: fleet.FormatJSON}, evs)
	var back []fleet.Event
	if err != nil || json.Unmarshal(array, &back) != nil || len(back) != 3 || kind != "application/json" {
		t.Errorf("%v %s %s", err, kind, array)
	}
	lines, kind, err := delivery.Encode(fleet.IntegrationSpec{Format: fleet.FormatOCSF, NDJSON: true}, evs)
	if n := len(slices.Collect(bytes.Lines(lines))); err != nil || n != 3 || kind != "application/x-ndjson" {
		t.Errorf("%v %s %d lines", err, kind, n)
	}
}
