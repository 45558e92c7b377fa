package releaser

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// Releaser publishes releases as the only signer, using a key stored in Dir.
type Releaser struct {
	// Dir holds the signing key and release metadata.
	Dir string
	// Binaries is the directory containing fleetctl, edgenode and badnode.
	Binaries string
	// Addrs are the members' API addresses. CACert and TokenFile are the paths of the API CA certificate and an
	// operator token.
	Addrs             []string
	CACert, TokenFile string
}

func (r Releaser) listFile() string { return filepath.Join(r.Dir, "releases.json") }
func (r Releaser) keyFile() string  { return filepath.Join(r.Dir, "signer.key") }

// Root returns the path of the TUF root metadata that nodes must trust.
func (r Releaser) Root() string { return filepath.Join(r.Dir, "root.json") }

// Init generates the signing key and an empty, signed release list.
func (r Releaser) Init(ctx context.Context) error {
	if err := os.MkdirAll(r.Dir, 0o700); err != nil {
		return err
	}
	signer, err := r.fleetctl(ctx, "key", "new", r.keyFile())
	if err != nil {
		return err
	}
	online, err := r.fleetctl(ctx, "key", "online")
	if err != nil {
		return err
	}
	if _, err := r.fleetctl(ctx, "key", "init", r.listFile(), "--signer", strings.TrimSpace(signer), "--threshold", "1", "--online", strings.TrimSpace(online)); err != nil {
		return err
	}
	if _, err := r.fleetctl(ctx, "key", "sign", r.listFile(), "--key", r.keyFile()); err != nil {
		return err
	}
	root, err := r.fleetctl(ctx, "key", "root", r.listFile())
	if err != nil {
		return err
	}
	return os.WriteFile(r.Root(), []byte(root), 0o600)
}

// replicationTimeout is how long the members may take to replicate a release.
const replicationTimeout = 3 * time.Minute

// Release signs and publishes a release with the given defect, or None, and waits until it is replicated. The release
// may follow any version of the same series, such as 1.0.*. Nodes do not run it until a rollout starts.
func (r Releaser) Release(ctx context.Context, version, defect string) (err error) {
	binary := "edgenode"
	if defect != None {
		binary = "badnode"
	}
	worker := filepath.Join(r.Dir, "edgenode-"+version)
	defer func() { err = errors.Join(err, os.RemoveAll(worker)) }()
	if err := Write(filepath.Join(r.Binaries, binary), worker, version, defect); err != nil {
		return fmt.Errorf("build release %s: %w", version, err)
	}
	series := version[:strings.LastIndex(version, ".")+1] + "*"
	for _, args := range [][]string{
		{"add", r.listFile(), version, "--worker", runtime.GOOS + "/" + runtime.GOARCH + "=" + worker, "--follows", series},
		{"key", "sign", r.listFile(), "--key", r.keyFile()},
		{"publish", r.listFile(), "--upload", worker},
	} {
		if _, err := r.fleetctl(ctx, args...); err != nil {
			return err
		}
	}
	return r.waitReplicated(ctx, version)
}

// waitReplicated waits until a majority of the members stores the release.
func (r Releaser) waitReplicated(ctx context.Context, version string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, replicationTimeout, fleet.NewError(fleet.ErrTimeout, "release", "release %s was not replicated to a majority of members within %s", version, replicationTimeout))
	defer cancel()
	for {
		out, err := r.fleetctl(ctx, "show", version, "-o", "json")
		var status struct {
			Available bool `json:"available"`
		}
		if err == nil {
			err = json.Unmarshal([]byte(out), &status)
		}
		if err != nil || status.Available {
			return err
		}
		if !retry.Sleep(ctx, 100*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// fleetctl runs a 'fleetctl release' subcommand and returns its standard output.
func (r Releaser) fleetctl(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(r.Binaries, "fleetctl"), append([]string{"release", "--token-file", r.TokenFile}, args...)...)
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	cmd.Env = append(os.Environ(), "FLEETCTL_ADDR="+strings.Join(r.Addrs, ","), "FLEETCTL_CACERT="+r.CACert)
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("fleetctl release %s: %w: %s", args[0], err, strings.TrimSpace(stderr.String()))
	}
	return out.String(), nil
}
