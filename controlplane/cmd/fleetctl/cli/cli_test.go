package cli_test

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/cmd/fleetctl/cli"
	"github.com/edgefleet/edgefleet/fleet"
)

// run runs fleetctl in process against f, which may be nil.
func run(ctx context.Context, t *testing.T, f *fakeAPI, out *lines, args ...string) (code int, stderr string) {
	t.Helper()
	env := map[string]string{"HOME": t.TempDir(), "FLEETCTL_TOKEN": goodToken, "FLEETCTL_TENANT": "acme"}
	if f != nil {
		ca := filepath.Join(t.TempDir(), "api-ca.crt")
		if err := os.WriteFile(ca, f.ca(), 0o600); err != nil {
			t.Fatal(err)
		}
		env["FLEETCTL_ADDR"], env["FLEETCTL_CACERT"] = f.Listener.Addr().String(), ca
	}
	var errs bytes.Buffer
	code = cli.Run(ctx, cli.Options{
		Args: args, In: strings.NewReader(""), Out: out, Err: &errs, Getenv: func(k string) string { return env[k] },
		Now: noon,
	})
	return code, errs.String()
}

// lines is an output buffer that calls full once it contains want lines.
type lines struct {
	bytes.Buffer
	want int
	full func()
}

func (l *lines) Write(b []byte) (int, error) {
	n, err := l.Buffer.Write(b)
	if l.full != nil && bytes.Count(l.Bytes(), []byte("\n")) >= l.want {
		l.full()
	}
	return n, err
}

const tailRoutes = `
> GET /v1/tenants/acme/events?limit=1
< 200
{"items":[]}
> GET /v1/tenants/acme/events:tail
< 201 stream
{"event_id":"n1:b:1","time":"2026-11-21T11:59:58Z","host":"shop.example.com","type":"sqli","block_status":"blocked","client_ip":"198.51.100.7","method":"GET","path":"/?id=1", "later":1e3}
> GET /v1/tenants/acme/events:tail
< 200 stream
{"event_id":"n1:b:2","time":"2026-11-21T11:59:59Z","host":"shop.example.com","type":"xss","block_status":"monitored","client_ip":"198.51.100.8","method":"POST","path":"/\u001b[2J"}
`

func TestEventTail_Reconnects(t *testing.T) {
	for name, test := range map[string]struct {
		args []string
		want []string
	}{
		"table": {[]string{"event", "tail"}, []string{
			"TIME      STATUS     TYPE      HOST                      CLIENT           REQUEST",
			"11:59:58  blocked    sqli      shop.example.com          198.51.100.7     GET /?id=1",
			`11:59:59  monitored  xss       shop.example.com          198.51.100.8     POST /\x1b[2J`,
		}},
		"json": {[]string{"event", "tail", "-o", "json"}, []string{
			`{"event_id":"n1:b:1","time":"2026-11-21T11:59:58Z","host":"shop.example.com","type":"sqli","block_status":"blocked","client_ip":"198.51.100.7","method":"GET","path":"/?id=1", "later":1e3}`,
			`{"event_id":"n1:b:2","time":"2026-11-21T11:59:59Z","host":"shop.example.com","type":"xss","block_status":"monitored","client_ip":"198.51.100.8","method":"POST","path":"/\u001b[2J"}`,
		}},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			deadline := time.AfterFunc(20*time.Second, cancel)
			defer deadline.Stop()
			out := &lines{want: len(test.want), full: cancel}
			code, stderr := run(ctx, t, startAPI(t, tailRoutes), out, test.args...)
			if code != fleet.ExitInterrupted {
				t.Errorf("exit code %d, want %d", code, fleet.ExitInterrupted)
			}
			if want := "the API ended the stream; reconnecting"; !strings.Contains(stderr, want) ||
				strings.Count(stderr, "\n") != 1 {
				t.Errorf("stderr is %q, want one line with %q", stderr, want)
			}
			if diff := cmp.Diff(strings.Join(test.want, "\n")+"\n", out.String()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestEventTail_FailsFast(t *testing.T) {
	f := startAPI(t, `> GET /v1/tenants/acme/events?limit=1
< 404
{"status":404,"kind":"not_found","field":"tenant","detail":"tenant acme does not exist"}`)
	code, stderr := run(t.Context(), t, f, &lines{}, "event", "tail")
	if code != fleet.ExitNotFound || stderr != "fleetctl: tenant acme does not exist (tenant)\n" {
		t.Errorf("exit code %d, stderr %q", code, stderr)
	}
}

func TestHostWait_InterruptIsSilent(t *testing.T) {
	f := startAPI(t, `> GET /v1/tenants/acme/hosts/a.example.com
< 200
{"name":"a.example.com","observed":{"status":"pending","phase":"claimed"}}`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	f.onRequest = cancel
	var out lines
	code, stderr := run(ctx, t, f, &out, "host", "wait", "a.example.com")
	if code != fleet.ExitInterrupted || out.Len() > 0 || strings.Contains(stderr, "fleetctl:") {
		t.Errorf("got exit code %d, stdout %q, stderr %q; want 130 and no error output", code, out.String(), stderr)
	}
}

func TestRun_ListsUnreachableAddresses(t *testing.T) {
	code, stderr := run(t.Context(), t, nil, &lines{}, "whoami", "--addr", "127.0.0.1:1,https://127.0.0.1:2")
	if code != fleet.ExitFailure ||
		!strings.Contains(stderr, "the API at https://127.0.0.1:1, https://127.0.0.1:2 cannot be reached") {
		t.Errorf("exit code %d, stderr %q", code, stderr)
	}
}

func TestProgress_Output(t *testing.T) {
	for name, test := range map[string]struct {
		width int
		want  string
	}{
		"terminal": {20, "\r\x1b[Kpending (0s)\r\x1b[Kpending (1s)\r\x1b[Ka long line that do\r\x1b[K"},
		"file":     {0, "pending\na long line that does not fit \\x1b[2J\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			p := cli.NewProgress(&out, test.width)
			p.Show("pending", "0s")
			p.Show("pending", "1s")
			p.Show("a long line that does not fit \x1b[2J", "2s")
			p.End()
			if diff := cmp.Diff(test.want, out.String()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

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

func TestHelp_GroupsEveryCommand(t *testing.T) {
	root := newRoot()
	for _, c := range root.Commands() {
		if !root.ContainsGroup(c.GroupID) {
			t.Errorf("%s is in no section of the help", c.CommandPath())
		}
	}
}

func TestAuditVerify_ListFailure(t *testing.T) {
	f := startAPI(t, `> GET /v1/audit?limit=1&newest=true
< 403
{"status":403,"kind":"denied","detail":"the token lacks audit:read"}`)
	var out lines
	code, stderr := run(t.Context(), t, f, &out, "audit", "verify")
	if code != fleet.ExitDenied {
		t.Errorf("exit code = %d, want %d; stderr: %s", code, fleet.ExitDenied, stderr)
	}
	if out.Len() > 0 {
		t.Errorf("stdout = %q, want no output", out.String())
	}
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
				if flag, _, _ = strings.Cut(flag, "="); isFlag && c.Flags().Lookup(flag) == nil &&
					c.InheritedFlags().Lookup(flag) == nil {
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
	for name, c := range leafCommands(t) {
		if _, args, ok := strings.Cut(c.Use, " "); ok && c.ValidArgsFunction == nil {
			t.Errorf("%s %s declares no completion: set ValidArgsFunction, if only to cobra.NoFileCompletions", name, args)
		}
	}
}
