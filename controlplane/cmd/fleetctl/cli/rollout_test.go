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

// terminal opens a pseudo-terminal. Output written to tty can be read from screen.
func terminal(t *testing.T) (screen, tty *os.File) {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skip("pseudo-terminals are unavailable: ", err)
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

// rolloutRoutes returns routes for a rollout that starts with its canary and then either succeeds or stays active.
func rolloutRoutes(succeeds bool) string {
	show := func(index int, state, nodeState string) string {
		return fmt.Sprintf(`
> GET /v1/rollouts/ro-1?index=%d&wait=15s
< 200
^ Edgefleet-Index: %d
^ Edgefleet-Incarnation: 1
{"id":"ro-1","group":"eu","to":{"version":"1.4.2"},"policy":{"waves":[{"nodes":1,"bake_seconds":60}]},"state":%q,"wave":0,"node_updates":[{"node":"n1","wave":0,"state":%q}],"regions":{"n1":"eu"}}`,
			index, index+5, state, nodeState)
	}
	routes := `
> POST /v1/rollouts
< 201
{"id":"ro-1","group":"eu","to":{"version":"1.4.2"},"state":"draft"}
> POST /v1/rollouts/ro-1/actions
< 200
{"id":"ro-1","group":"eu","to":{"version":"1.4.2"},"state":"canceled"}` + show(0, "active", "probation")
	if succeeds {
		return routes + show(5, "succeeded", "committed") + "\n"
	}
	return routes + show(5, "active", "probation") + "\n"
}

func runOnTerminal(ctx context.Context, t *testing.T, f *fakeAPI, tty *os.File, args ...string) int {
	t.Helper()
	ca := filepath.Join(t.TempDir(), "api-ca.crt")
	if err := os.WriteFile(ca, f.ca(), 0o600); err != nil {
		t.Fatal(err)
	}
	env := map[string]string{
		"HOME": t.TempDir(), "FLEETCTL_TOKEN": goodToken, "FLEETCTL_ADDR": f.Listener.Addr().String(), "FLEETCTL_CACERT": ca,
	}
	return cli.Run(ctx, cli.Options{
		Args: args, In: tty, Out: tty, Err: tty, Getenv: func(k string) string { return env[k] }, Now: noon,
	})
}

// await reads from screen until it has seen want, and returns the text read.
func await(t *testing.T, screen *os.File, want string) string {
	t.Helper()
	_ = screen.SetReadDeadline(time.Now().Add(30 * time.Second)) // without deadline support, the test timeout applies
	var seen bytes.Buffer
	b := make([]byte, 4096)
	for !strings.Contains(seen.String(), want) {
		n, err := screen.Read(b)
		if err != nil {
			t.Fatalf("%v; screen does not contain %q:\n%s", err, want, seen.String())
		}
		seen.Write(b[:n])
	}
	return seen.String()
}

func TestRolloutStart_RedrawsOnTerminal(t *testing.T) {
	api := startAPI(t, rolloutRoutes(true))
	screen, tty := terminal(t)
	code := make(chan int, 1)
	go func() { code <- runOnTerminal(t.Context(), t, api, tty, "rollout", "start", "1.4.2") }()
	await(t, screen, "▶ n1 probation")
	if last := await(t, screen, "✔ n1 committed"); !strings.Contains(last, "\x1b[H\x1b[2J") {
		t.Errorf("screen was not cleared before the redraw: %q", last)
	}
	if got := <-code; got != fleet.ExitOK {
		t.Errorf("got exit code %d, want 0", got)
	}
}

func TestRolloutStart_InterruptDetaches(t *testing.T) {
	api := startAPI(t, rolloutRoutes(false))
	screen, tty := terminal(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	code := make(chan int, 1)
	go func() { code <- runOnTerminal(ctx, t, api, tty, "rollout", "start", "1.4.2") }()
	await(t, screen, "▶ n1 probation")
	interrupt()
	await(t, screen, "detached: rollout ro-1 continues")
	if got := <-code; got != fleet.ExitInterrupted {
		t.Errorf("got exit code %d, want 130", got)
	}
}

func TestRolloutAbort_RequiresConfirmation(t *testing.T) {
	for typed, want := range map[string]int{"ro-1": fleet.ExitOK, "yes": fleet.ExitFailure} {
		t.Run(typed, func(t *testing.T) {
			api := startAPI(t, rolloutRoutes(true))
			screen, tty := terminal(t)
			code := make(chan int, 1)
			go func() { code <- runOnTerminal(t.Context(), t, api, tty, "rollout", "abort", "ro-1") }()
			await(t, screen, "Type ro-1 to continue")
			if _, err := screen.WriteString(typed + "\n"); err != nil {
				t.Fatal(err)
			}
			if got := <-code; got != want {
				t.Errorf("got exit code %d, want %d", got, want)
			}
		})
	}
}

func TestRolloutStatus_LargeFleetFitsScreen(t *testing.T) {
	updates := strings.Repeat(`{"node":"n1","state":"committed"},{"node":"n1","state":"probation"},`, 500)
	api := startAPI(t, `
> GET /v1/rollouts/ro-1
< 200
{"id":"ro-1","state":"active","node_updates":[`+updates+
		`{"node":"n2","state":"reverted","reason":"it crashes"}],"regions":{"n1":"eu","n2":"us"}}
`)
	screen, tty := terminal(t)
	code := make(chan int, 1)
	go func() { code <- runOnTerminal(t.Context(), t, api, tty, "rollout", "status", "ro-1") }()
	tree := await(t, screen, "✘ n2 reverted: it crashes")
	if <-code != fleet.ExitOK || strings.Count(tree, "\n") > 24 ||
		!strings.Contains(tree, "eu: 500 committed, 489 probation") {
		t.Error(tree)
	}
}
