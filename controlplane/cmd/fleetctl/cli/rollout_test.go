package cli_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/controlplane/cmd/fleetctl/cli"
	"github.com/edgefleet/edgefleet/fleet"
)

// terminal is a pseudo-terminal: what is written to the second shows on the first.
func terminal(t *testing.T) (screen, tty *os.File) {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skip("no pseudo-terminals here: ", err)
	}
	t.Cleanup(func() { _ = screen.Close() })
	n, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	tty, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tty.Close() })
	return screen, tty
}

// rolloutRoutes has a rollout that begins with its canary, and then ends well or goes on for ever.
func rolloutRoutes(ends bool) string {
	show := func(index int, state, turn string) string {
		return fmt.Sprintf(`
> GET /v1/rollouts/ro-1?index=%d&wait=15s
< 200
^ Edgefleet-Index: %d
^ Edgefleet-Incarnation: 1
{"id":"ro-1","group":"eu","to":{"version":"1.4.2"},"policy":{"waves":[{"nodes":1,"bake_seconds":60}]},"state":%q,"wave":0,"node_updates":[{"node":"n1","wave":0,"state":%q}],"regions":{"n1":"eu"}}`, index, index+5, state, turn)
	}
	routes := `
> POST /v1/rollouts
< 201
{"id":"ro-1","group":"eu","to":{"version":"1.4.2"},"state":"draft"}
> POST /v1/rollouts/ro-1/actions
< 200
{"id":"ro-1","group":"eu","to":{"version":"1.4.2"},"state":"cancelled"}` + show(0, "active", "probation")
	if ends {
		return routes + show(5, "succeeded", "committed") + "\n"
	}
	return routes + show(5, "active", "probation") + "\n"
}

func on(ctx context.Context, t *testing.T, f *fakeAPI, tty *os.File, args ...string) int {
	t.Helper()
	ca := filepath.Join(t.TempDir(), "api-ca.crt")
	if err := os.WriteFile(ca, f.ca(), 0o600); err != nil {
		t.Fatal(err)
	}
	env := map[string]string{"HOME": t.TempDir(), "FLEETCTL_TOKEN": goodToken, "FLEETCTL_ADDR": f.Listener.Addr().String(), "FLEETCTL_CACERT": ca}
	return cli.Run(ctx, cli.Options{Args: args, In: tty, Out: tty, Err: tty, Getenv: func(k string) string { return env[k] }, Now: noon})
}

// await reads the screen until it shows something.
func await(t *testing.T, screen *os.File, want string) string {
	t.Helper()
	_ = screen.SetReadDeadline(time.Now().Add(30 * time.Second)) // where terminals have none, the test's own time counts
	var seen bytes.Buffer
	b := make([]byte, 4096)
	for !strings.Contains(seen.String(), want) {
		n, err := screen.Read(b)
		if err != nil {
			t.Fatalf("%v; the screen shows no %q:\n%s", err, want, seen.String())
		}
		seen.Write(b[:n])
	}
	return seen.String()
}

func TestAStartedRolloutIsALiveTreeOnATerminal(t *testing.T) {
	api := startAPI(t, rolloutRoutes(true))
	screen, tty := terminal(t)
	code := make(chan int, 1)
	go func() { code <- on(t.Context(), t, api, tty, "rollout", "start", "1.4.2") }()
	await(t, screen, "▶ n1 probation")
	if last := await(t, screen, "✔ n1 committed"); !strings.Contains(last, "\x1b[H\x1b[2J") {
		t.Errorf("the tree is not drawn anew: %q", last)
	}
	if got := <-code; got != fleet.ExitOK {
		t.Errorf("exit %d", got)
	}
}

func TestAnInterruptLeavesTheRolloutAlone(t *testing.T) {
	api := startAPI(t, rolloutRoutes(false))
	screen, tty := terminal(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	code := make(chan int, 1)
	go func() { code <- on(ctx, t, api, tty, "rollout", "start", "1.4.2") }()
	await(t, screen, "▶ n1 probation")
	interrupt()
	await(t, screen, "detached: rollout ro-1 goes on")
	if got := <-code; got != fleet.ExitInterrupted {
		t.Errorf("exit %d", got)
	}
}

func TestAnAbortAsksForTheTypedID(t *testing.T) {
	for typed, want := range map[string]int{"ro-1": fleet.ExitOK, "yes": fleet.ExitFailure} {
		t.Run(typed, func(t *testing.T) {
			api := startAPI(t, rolloutRoutes(true))
			screen, tty := terminal(t)
			code := make(chan int, 1)
			go func() { code <- on(t.Context(), t, api, tty, "rollout", "abort", "ro-1") }()
			await(t, screen, "Type ro-1 to go on")
			if _, err := screen.WriteString(typed + "\n"); err != nil {
				t.Fatal(err)
			}
			if got := <-code; got != want {
				t.Errorf("exit %d, want %d", got, want)
			}
		})
	}
}

func TestTheTreeOfAThousandNodesFitsAScreen(t *testing.T) {
	turns := strings.Repeat(`{"node":"n1","state":"committed"},{"node":"n1","state":"probation"},`, 500)
	api := startAPI(t, `
> GET /v1/rollouts/ro-1
< 200
{"id":"ro-1","state":"active","node_updates":[`+turns+`{"node":"n2","state":"reverted","reason":"it crashes"}],"regions":{"n1":"eu","n2":"us"}}
`)
	screen, tty := terminal(t)
	code := make(chan int, 1)
	go func() { code <- on(t.Context(), t, api, tty, "rollout", "status", "ro-1") }()
	tree := await(t, screen, "✘ n2 reverted: it crashes")
	if <-code != fleet.ExitOK || strings.Count(tree, "\n") > 24 || !strings.Contains(tree, "eu: 500 committed, 489 probation") {
		t.Error(tree)
	}
}
