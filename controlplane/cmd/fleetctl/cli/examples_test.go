package cli_test

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/cmd/fleetctl/cli"
)

// leafCommands returns the commands without subcommands, keyed by their path without the program name.
func leafCommands(t *testing.T) map[string]*cobra.Command {
	t.Helper()
	out := map[string]*cobra.Command{}
	var walk func(*cobra.Command)
	walk = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			walk(sub)
		}
		if !c.HasSubCommands() {
			_, name, _ := strings.Cut(c.CommandPath(), " ")
			out[name] = c
		}
	}
	walk(cli.Root(cli.Options{Out: io.Discard, Err: io.Discard, Getenv: func(string) string { return "" }, Now: noon}))
	if len(out) < 60 {
		t.Fatalf("got %d commands, want at least 60", len(out))
	}
	return out
}

func TestCommands_HaveValidExamples(t *testing.T) {
	for name, c := range leafCommands(t) {
		matches := 0
		for line := range strings.Lines(c.Example) {
			call, _, _ := strings.Cut(strings.TrimRight(line, "\n"), "   # ")
			call, _, _ = strings.Cut(call, " && ")
			if !strings.HasPrefix(call, "  fleetctl "+name) {
				continue
			}
			matches++
			for word := range strings.FieldsSeq(call) {
				flag, isFlag := strings.CutPrefix(word, "--")
				if flag, _, _ = strings.Cut(flag, "="); isFlag && c.Flags().Lookup(flag) == nil && c.InheritedFlags().Lookup(flag) == nil {
					t.Errorf("%s has no flag --%s, but its example uses it: %s", name, flag, call)
				}
			}
		}
		if matches == 0 {
			t.Errorf("%s is not invoked by its examples: %q", name, c.Example)
		}
	}
}

func TestCommands_CompleteArguments(t *testing.T) {
	// These commands take a new name, a file (completed by the shell) or one of too many IDs to list.
	noCompletion := []string{
		"cluster add", "tenant add", "host add", "user add", "role create", "group add", "event show", "event mark-fp", "attack show", "event export", "rule import", "integration add", "audit key", "audit export", "audit verify",
		"ruleset key", "ruleset sign", "ruleset publish",
		"release key new", "release key init", "release key rotate", "release key sign", "release key show", "release key root", "release add", "release publish", "release withdraw", "release patch add", "release patch withdraw", "release pull", "release export", "release import",
		"cluster snapshot save", "cluster snapshot inspect", "cluster snapshot restore",
		"ruleset diff", "ruleset snapshot", "ruleset restore", "iplist check", "ratelimit add", "killswitch off", "incident open",
	}
	for name, c := range leafCommands(t) {
		_, args, named := strings.Cut(c.Use, " ")
		if got := c.ValidArgsFunction != nil; named && got == slices.Contains(noCompletion, name) {
			t.Errorf("%s %s: has completion = %v, want the opposite", name, args, got)
		}
	}
}

func TestStaleReads_NameExistingCommands(t *testing.T) {
	all := leafCommands(t)
	for _, name := range cli.StaleReads {
		if all[name] == nil {
			t.Errorf("unknown command %q", name)
		}
	}
	if !slices.IsSorted(cli.StaleReads) {
		t.Error("staleReads is not sorted")
	}
}

func TestReadme_UsesExistingCommands(t *testing.T) {
	b, err := os.ReadFile("../../../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	all, seen := leafCommands(t), 0
	for line := range strings.Lines(string(b)) {
		call, ok := strings.CutPrefix(strings.TrimPrefix(line, "$ "), "fleetctl ")
		if !ok {
			continue
		}
		call, _, _ = strings.Cut(call, "  #")
		words := strings.Fields(call)
		var c *cobra.Command
		for n := 1; n <= min(3, len(words)) && c == nil; n++ {
			c = all[strings.Join(words[:n], " ")]
		}
		if seen++; c == nil {
			t.Errorf("unknown command %q", line)
			continue
		}
		for _, word := range words {
			if flag, ok := strings.CutPrefix(word, "--"); ok && c.Flags().Lookup(flag) == nil && c.InheritedFlags().Lookup(flag) == nil {
				t.Errorf("%s has no flag --%s", c.CommandPath(), flag)
			}
		}
	}
	if seen < 20 {
		t.Errorf("found %d commands in the README, want at least 20", seen)
	}
}
