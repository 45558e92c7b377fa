// Package testenv provides machine resources for tests: peers, binaries of this module and loopback addresses. It also
// has the polling helper that all tests use.
//
// A peer is third-party software that a test runs against, such as BIND, PostgreSQL or git. CONTRIBUTING.md describes
// the test tiers.
package testenv

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
)

// requirePeers is the environment variable that turns a missing peer into a test failure. The Makefile sets it in
// every target that installs the peers.
const requirePeers = "EDGEFLEET_REQUIRE_PEERS"

// Peer returns the absolute path of the first candidate that is installed. A candidate is a command name or a path.
//
// Peer skips the test in short mode, so that the fast tier runs the same tests on every machine. If no candidate is
// installed, it skips the test, or fails it if EDGEFLEET_REQUIRE_PEERS is set.
func Peer(t testing.TB, candidates ...string) string {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a peer: run 'make test-peers'")
	}
	for _, name := range candidates {
		path, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		if path, err = filepath.Abs(path); err != nil {
			t.Fatal(err)
		}
		return path
	}
	stop := t.Skipf
	if os.Getenv(requirePeers) != "" {
		stop = t.Fatalf
	}
	stop("%s is not installed: run 'make peers'", candidates[0])
	return ""
}

// Build builds main packages into dir. The arguments are flags and packages for go build. Symbol tables and debug
// information are omitted, which shortens linking; stack traces are not affected.
func Build(ctx context.Context, dir string, args ...string) error {
	args = append([]string{"build", "-ldflags=-s -w", "-o", dir + "/"}, args...)
	if out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w\n%s", err, out)
	}
	return nil
}

// LoopbackIP returns one of six million loopback addresses at random, so that a test can listen on fixed ports while
// other tests run. The address is in no block that AddressBlock reserves.
func LoopbackIP() string {
	return fmt.Sprintf("127.%d.%d.%d", 64+rand.IntN(100), rand.IntN(256), 1+rand.IntN(250))
}

// firstBlock and lastBlock are the range of N in the blocks 127.N.0.0/16 that AddressBlock reserves.
const (
	firstBlock = 203
	lastBlock  = 254
)

// reservations keeps the listeners of reserved blocks from being closed by the garbage collector.
var reservations sync.Map

// AddressBlock reserves 127.N.0.0/16 until the process exits and returns N, for devfleet's --address-block. The
// reservation is a listening socket, so it also holds against tests in other processes.
func AddressBlock() (string, error) {
	for n := firstBlock; n <= lastBlock; n++ {
		block := strconv.Itoa(n)
		if l, err := net.Listen("tcp", "127."+block+".0.1:8090"); err == nil {
			reservations.Store(block, l)
			return block, nil
		}
	}
	return "", errors.New("all loopback address blocks are reserved: stop other test runs on this machine")
}
