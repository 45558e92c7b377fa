package cli_test

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/cmd/fleetctl/cli"
)

//go:generate go test -run ^TestReference_UpToDate$ -update .

var update = flag.Bool("update", false, "write docs/cli.md")

const repoRoot = "../../../../"

const referenceIntro = `# fleetctl reference

Generated from the code by ` + "`make generate`" + `. Do not edit.

The same text is available from ` +
	"`fleetctl COMMAND --help`. The daemons (`controlplane`, `edgesupervisor` and `edgenode`)" + `
also accept ` + "`--help`" + `, and their settings are in the [configuration reference](configuration.md).
`

// newRoot returns the root command, including the commands that cobra adds when it runs.
func newRoot() *cobra.Command {
	root := cli.Root(cli.Options{Out: io.Discard, Err: io.Discard, Getenv: func(string) string { return "" }, Now: noon})
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	return root
}

func TestReference_UpToDate(t *testing.T) {
	const path = repoRoot + "docs/cli.md"
	want := reference(newRoot())
	if *update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("docs/cli.md is out of date (%v): run 'make generate'", err)
	}
}

// reference renders the help of all commands as Markdown.
func reference(root *cobra.Command) string {
	var index, commands strings.Builder
	for _, g := range root.Groups() {
		fmt.Fprintf(&index, "\n| %s | |\n|---|---|\n", strings.TrimSuffix(g.Title, ":"))
		for _, c := range root.Commands() {
			if c.GroupID == g.ID && c.IsAvailableCommand() {
				fmt.Fprintf(&index, "| [`%s`](#fleetctl-%[1]s) | %s |\n", c.Name(), c.Short)
				writeCommand(&commands, c, "")
			}
		}
	}
	return referenceIntro + index.String() + "\n## Global settings\n" + codeBlock("text", root.Long) +
		codeBlock("text", "Flags:\n"+root.PersistentFlags().FlagUsages()) + commands.String()
}

// writeCommand writes the section of c and its subcommands. It omits a description that repeats the parent's.
func writeCommand(w io.Writer, c *cobra.Command, parentLong string) {
	heading := "###"
	if c.Parent() == c.Root() {
		heading = "##"
	}
	_, _ = fmt.Fprintf(w, "\n%s %s\n\n%s.\n", heading, c.CommandPath(), c.Short)
	var help []string
	if !c.HasSubCommands() {
		help = append(help, "Usage: "+c.Parent().CommandPath()+" "+c.Use)
	}
	if c.Long != "" && c.Long != parentLong {
		help = append(help, strings.TrimSpace(c.Long))
	}
	if flags := c.NonInheritedFlags(); flags.HasAvailableFlags() {
		help = append(help, "Flags:\n"+strings.TrimRight(flags.FlagUsagesWrapped(120), "\n"))
	}
	if c.Example != "" {
		help = append(help, "Examples:\n"+c.Example)
	}
	if len(help) > 0 {
		_, _ = io.WriteString(w, codeBlock("text", strings.Join(help, "\n\n")))
	}
	if c.Annotations["stale"] != "" {
		_, _ = io.WriteString(w, "\nSupports `--stale` and `--max-age`.\n")
	}
	for _, sub := range c.Commands() {
		writeCommand(w, sub, cmp.Or(c.Long, parentLong))
	}
}

func codeBlock(language, text string) string {
	return "\n```" + language + "\n" + strings.TrimRight(text, "\n") + "\n```\n"
}

var (
	// invocation matches a fleetctl command on a line of its own or in inline code.
	invocation = regexp.MustCompile("(?m)^(?:\\$ )?fleetctl (.+)$|`fleetctl ([^`]+)`")
	// shellWord matches a quoted or unquoted word.
	shellWord = regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`)
)

func TestGuides_UseExistingCommands(t *testing.T) {
	for file, minCommands := range map[string]int{"README.md": 3, "docs/customer-guide.md": 20} {
		b, err := os.ReadFile(repoRoot + file)
		if err != nil {
			t.Fatal(err)
		}
		matches := invocation.FindAllStringSubmatch(string(b), -1)
		if len(matches) < minCommands {
			t.Errorf("found %d commands in %s, want at least %d", len(matches), file, minCommands)
		}
		for _, m := range matches {
			// Inline code may name a command without its arguments.
			if err := checkInvocation(m[1]+m[2], m[1] != ""); err != nil {
				t.Errorf("%s: %s: %v", file, m[0], err)
			}
		}
	}
}

// checkInvocation parses a command line without running it. If complete is set, it also validates the arguments.
func checkInvocation(line string, complete bool) error {
	var words []string
	for _, word := range shellWord.FindAllString(line, -1) {
		if word == "#" || word == ">" || word == "|" {
			break
		}
		words = append(words, strings.Trim(word, `'"`))
	}
	c, rest, err := newRoot().Find(words)
	if err != nil {
		return err
	}
	if err := c.ParseFlags(rest); err != nil {
		return err
	}
	if complete || c.HasSubCommands() {
		return c.ValidateArgs(c.Flags().Args())
	}
	return nil
}
