package e2e_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestMemberConfig_ErrorNamesLineAndField(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, line string
		words      []string
	}{
		{"an unknown field", "membr: m2", []string{":15: ", `unknown field "membr"`}},
		{"unknown field of a block", "acme: {folder: https://ca.example}", []string{":15: ", `unknown field "folder"`}},
		{"list instead of string", "member: [m1]", []string{":2: ", "member: ", "expected a string"}},
		{"string instead of number", "edge_https_port: many", []string{":15: ", "edge_https_port: ", "whole number"}},
		{"string instead of block", "acme: letsencrypt", []string{":15: ", "acme: "}},
		{"invalid duration", "reap_after: soon", []string{":15: ", "reap_after: ", "not a duration such as 30s"}},
		{"a duration without a unit", "reap_after: 5", []string{":15: ", "reap_after: ", "expected a duration such as 30s"}},
		{"duration out of range", "event_retention: -5h", []string{":15: ", "event_retention: ", "24h or more"}},
		{"invalid log level", "log_level: loud", []string{":13: ", "log_level: ", "debug, info, warn or error"}},
		{"invalid address", "api_listen: nine", []string{":5: ", "api_listen: ", "use IP:port"}},
		{"invalid zone", "cluster_zone: not a zone", []string{":3: ", "cluster_zone: ", "edge.example.net"}},
		{"relative data directory", "data_dir: data", []string{":1: ", "data_dir: ", "absolute path"}},
		{"invalid YAML", "resolvers: [", []string{"controlplane.yaml:"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := newMember(t, "m1")
			m.configure(tt.line)
			for _, command := range []string{"init", "run"} {
				m.controlplane(command).expectError(t, fleet.ExitFailure, append(tt.words, m.file())...)
			}
			checkAbsent(t, m.data())
			checkAbsent(t, m.kek)
		})
	}
}

func TestMemberConfig_DuplicateKey(t *testing.T) {
	t.Parallel()
	m := newMember(t, "m1")
	write(t, m.file(), string(read(t, m.file()))+"member: m2\n")
	m.controlplane("run").expectError(t, fleet.ExitFailure, m.file()+":15: ", `"member" already defined at [2:1]`)
}

func TestNodeConfig_ErrorNamesLineAndField(t *testing.T) {
	t.Parallel()
	m := &member{t: t, ip: testenv.LoopbackIP()}
	for _, tt := range []struct {
		name, line string
		words      []string
	}{
		{"an unknown field", "nod: n2", []string{":9: ", `unknown field "nod"`}},
		{"list instead of string", "node: [n1]", []string{":2: ", "node: ", "expected a string"}},
		{"string instead of number", "waf: {paranoia: high}", []string{":9: ", "paranoia: ", "whole number"}},
		{"invalid duration", "poll_interval: soon", []string{":9: ", "poll_interval: ", "not a duration such as 30s"}},
		{"a duration without a unit", "drain_timeout: 15", []string{":9: ", "drain_timeout: ", "expected a duration such as 30s"}},
		{"invalid address", "addresses: [here]", []string{":3: ", "addresses: ", `"here"`}},
		{"member without a port", "control_plane: [cp1]", []string{":7: ", "control_plane: ", "use host:port"}},
		{"no members", "control_plane:", []string{":1: ", "control_plane: ", "1 to 64"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e := newEdge(t, "n1", m)
			e.configure(tt.line)
			e.run("efn1.x").expectError(t, fleet.ExitFailure, append(tt.words, e.file())...)
			checkAbsent(t, filepath.Join(e.dir, "data"))
		})
	}
}

func TestConfig_MissingFile(t *testing.T) {
	t.Parallel()
	run(t, "controlplane", nil, "run", "--config", "/nonexistent/cp.yaml").expectError(t, fleet.ExitFailure,
		"controlplane: ", "/nonexistent/cp.yaml", "no such file")
	run(t, "edgesupervisor", nil, "run", "--config", "/nonexistent/edge.yaml").expectError(t, fleet.ExitFailure,
		"edgesupervisor: ", "/nonexistent/edge.yaml", "no such file")
	run(t, "edgenode", nil, "run").expectError(t, fleet.ExitFailure, "edgenode: ", "run edgesupervisor")
}

func TestCommandLine_UsageErrors(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"controlplane", "edgesupervisor", "edgenode", "fleetctl"} {
		sub := "run"
		if program == "fleetctl" {
			sub = "whoami"
		}
		for name, tt := range map[string]struct {
			args  []string
			words []string
		}{
			"an unknown flag":           {[]string{"--frobnicate"}, []string{"unknown flag", "--frobnicate"}},
			"an unknown command":        {[]string{"frobnicate"}, []string{"unknown command", "frobnicate"}},
			"unknown flag of a command": {[]string{sub, "--frobnicate"}, []string{"unknown flag", "--frobnicate"}},
			"extra argument":            {[]string{sub, "frobnicate"}, []string{"unexpected argument", "frobnicate"}},
		} {
			t.Run(program+": "+name, func(t *testing.T) {
				run(t, program, nil, tt.args...).expectError(t, fleet.ExitUsage, append(tt.words, program+": ", "--help")...)
			})
		}
	}
}

// checkAbsent fails the test if path exists.
func checkAbsent(t *testing.T, path string) {
	t.Helper()
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s: got %v, want it not to exist", path, err)
	}
}
