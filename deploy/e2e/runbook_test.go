package e2e_test

import (
	"bytes"
	"cmp"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

// runbook holds the commands of RUNBOOK.md and the operator guide by chapter. A test must execute every command.
type runbook struct {
	t *testing.T
	// dir is the working directory in which commands exchange files.
	dir string
	// pending holds the commands that have not been executed yet.
	pending map[string][]string
}

var (
	// inlineCommand matches an Edgefleet command within a sentence.
	inlineCommand = regexp.MustCompile("`((?:fleetctl|controlplane|edgesupervisor|edgenode) [a-z][^`]*)`")
	// clockCommand matches commands that would change this machine's clock.
	clockCommand = regexp.MustCompile(`^(timedatectl|chronyc) `)
	// shellComment matches a trailing comment.
	shellComment = regexp.MustCompile(`\s+#.*$`)
)

// testedWith maps a chapter to the chapter whose scenario also executes its commands.
var testedWith = map[string]string{
	"A node is locked":                  "Manage nodes",
	"A node was stolen":                 "Manage nodes",
	"Backups are failing":               "Configure backups",
	"Restore from a backup":             "Configure backups",
	"A certificate key was leaked":      "Upload certificates",
	"A managed rules release is faulty": "Release managed rules",
	"A rollout is stalled":              "Roll out a release",
	"A rollout failed":                  "Roll out a release",
	"A release has a vulnerability":     "Roll out a release",
	"Audit segments are missing":        "Export the audit log",
	"Consul is unavailable":             "Use Consul",
}

func openRunbook(t *testing.T) *runbook {
	t.Helper()
	b := &runbook{t: t, dir: t.TempDir(), pending: map[string][]string{}}
	chapter, sentences, block := "", "", ""
	flush := func() {
		for _, m := range inlineCommand.FindAllStringSubmatch(strings.ReplaceAll(sentences, "\n", " "), -1) {
			b.add(chapter, m[1])
		}
		sentences = ""
	}
	text := string(read(t, "../../RUNBOOK.md")) + string(read(t, "../../docs/operator-guide.md"))
	for line := range strings.SplitSeq(text, "\n") {
		switch {
		case strings.HasPrefix(line, "```"):
			if block = line[3:]; block != "" && block != "sh" && block != "text" {
				t.Errorf("unexpected code block type %q", block)
			}
		case block == "sh":
			command := shellComment.ReplaceAllString(line, "")
			if command != "" && !strings.HasPrefix(command, "#") && !clockCommand.MatchString(command) {
				b.add(chapter, command)
			}
		case block == "" && strings.HasPrefix(line, "## "):
			flush()
			chapter = cmp.Or(testedWith[line[3:]], line[3:])
		case block == "":
			sentences += line + "\n"
		}
	}
	flush()
	return b
}

func (b *runbook) add(chapter, command string) {
	if !slices.Contains(b.pending[chapter], command) {
		b.pending[chapter] = append(b.pending[chapter], command)
	}
}

// markExecuted marks a command as executed. It fails the test if the chapter has no such pending command.
func (b *runbook) markExecuted(chapter, command string) {
	b.t.Helper()
	i := slices.Index(b.pending[chapter], command)
	if i < 0 {
		b.t.Fatalf("chapter %q has no command %q; pending: %q", chapter, command, b.pending[chapter])
	}
	b.pending[chapter] = slices.Delete(b.pending[chapter], i, i+1)
}

// skip removes a chapter's pending commands.
func (b *runbook) skip(chapter string) { delete(b.pending, chapter) }

// checkAllExecuted fails the test for each pending command.
func (b *runbook) checkAllExecuted() {
	b.t.Helper()
	for chapter, commands := range b.pending {
		for _, c := range commands {
			b.t.Errorf("chapter %q: command not executed: %q", chapter, c)
		}
	}
}

// chapterRunner executes a chapter's commands on one member's machine.
type chapterRunner struct {
	*runbook
	chapter string
	member  *member
	// env holds the environment variables for fleetctl.
	env []string
	// edge and token are the node and its join token, for chapters that need them.
	edge  *runningEdge
	token string
}

// chapterOn returns a runner for a chapter on the given member's machine.
func (b *runbook) chapterOn(chapter string, member *member, env []string) *chapterRunner {
	return &chapterRunner{runbook: b, chapter: chapter, member: member, env: env}
}

// mustRun executes a command of the chapter and returns its output. pairs lists placeholders and their replacements.
func (r *chapterRunner) mustRun(command string, pairs ...string) string {
	r.t.Helper()
	res := r.tryRun(command, pairs...)
	if res.code != fleet.ExitOK {
		r.t.Fatalf("%s: %s: exit code %d\n%s%s", r.chapter, command, res.code, res.stdout, res.stderr)
	}
	return strings.TrimSpace(res.stdout)
}

// tryRun is like mustRun for a command that may fail.
func (r *chapterRunner) tryRun(command string, pairs ...string) result {
	r.t.Helper()
	r.markExecuted(r.chapter, command)
	text := strings.NewReplacer(pairs...).Replace(command)
	text = strings.NewReplacer("/etc/edgefleet/controlplane.yaml", r.member.file(), "/etc/edgefleet/kek", r.member.kek,
		"/var/lib/edgefleet/kek", r.member.dir+"/new.kek",
		"/var/lib/edgefleet/controlplane", r.member.data(), "/var/lib/edgefleet", r.member.dir,
		// The users from deploy/systemd do not exist on this machine.
		"sudo -u edgefleet ", "", " -o edgefleet -g edgefleet", "", " -o root -g root", "").Replace(text)
	var all result
	for part := range strings.SplitSeq(text, " && ") {
		switch {
		case strings.HasPrefix(part, "controlplane run "), part == "systemctl enable --now edgefleet-controlplane",
			part == "systemctl start edgefleet-controlplane":
			r.member.launch()
			continue
		case part == "systemctl restart edgefleet-controlplane":
			r.member.stop()
			r.member.launch()
			continue
		case part == "systemctl stop edgefleet-controlplane":
			r.member.stop()
			continue
		case strings.HasPrefix(part, "edgesupervisor run "):
			r.edge.start(r.token)
			continue
		case strings.HasPrefix(part, "dig "):
			all.stdout += r.dig(strings.Fields(part)[1:]...)
			continue
		case strings.HasPrefix(part, "curl -s "):
			all.stdout += r.curl(strings.TrimPrefix(part, "curl -s "))
			continue
		}
		res := r.shell(part)
		all = result{res.code, all.stdout + res.stdout, all.stderr + res.stderr}
		if res.code != fleet.ExitOK {
			break
		}
	}
	return all
}

// curl emulates curl, which may not be installed.
func (r *chapterRunner) curl(url string) string {
	r.t.Helper()
	res, err := http.Get(url)
	if err != nil {
		r.t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		r.t.Fatal(err)
	}
	return string(b)
}

// dig emulates dig, which may not be installed.
func (r *chapterRunner) dig(args ...string) string {
	r.t.Helper()
	if len(args) != 4 || args[1] != "-p" {
		r.t.Fatalf("dig %q", args)
	}
	q := new(dns.Msg).SetQuestion(dns.Fqdn(args[3]), dns.TypeA)
	res, err := dns.Exchange(q, net.JoinHostPort(strings.TrimPrefix(args[0], "@"), args[2]))
	if err != nil {
		r.t.Fatal(err)
	}
	return res.String()
}

// shell runs a line with sh, with the binaries under test on PATH.
func (r *chapterRunner) shell(line string) result {
	r.t.Helper()
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = r.dir
	cmd.Env = append([]string{"PATH=" + binaries + ":" + os.Getenv("PATH"), "HOME=" + r.dir}, r.env...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if cmd.ProcessState == nil {
		r.t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
}

// expectContains checks that out contains all of the words.
func (r *chapterRunner) expectContains(out string, words ...string) {
	r.t.Helper()
	for _, w := range words {
		if !strings.Contains(out, w) {
			r.t.Errorf("%s: missing %q in output:\n%s", r.chapter, w, out)
		}
	}
}
