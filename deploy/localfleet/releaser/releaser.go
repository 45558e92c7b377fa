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
	"slices"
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
	signer, err := r.fleetctl(ctx, "release", "key", "new", r.keyFile())
	if err != nil {
		return err
	}
	online, err := r.fleetctl(ctx, "release", "key", "online")
	if err != nil {
		return err
	}
	if _, err := r.fleetctl(ctx, "release", "key", "init", r.listFile(), "--signer", strings.TrimSpace(signer),
		"--threshold", "1", "--online", strings.TrimSpace(online)); err != nil {
		return err
	}
	if _, err := r.fleetctl(ctx, "release", "key", "sign", r.listFile(), "--key", r.keyFile()); err != nil {
		return err
	}
	root, err := r.fleetctl(ctx, "release", "key", "root", r.listFile())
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
	if err := r.publish(ctx, worker, "add", r.listFile(), version, "--worker",
		runtime.GOOS+"/"+runtime.GOARCH+"="+worker, "--follows", series); err != nil {
		return err
	}
	return r.waitReplicated(ctx, version, "release")
}

// ReleaseRules signs and publishes managed rules and waits until they are replicated. Nodes do not load them until a
// rollout starts.
func (r Releaser) ReleaseRules(ctx context.Context, version string, content []byte) error {
	path := filepath.Join(r.Dir, "rules-"+version+".json")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		return err
	}
	if err := r.publish(ctx, path, "rules", "add", r.listFile(), version, path); err != nil {
		return err
	}
	return r.waitReplicated(ctx, version, "ruleset")
}

// publish runs the 'fleetctl release' subcommand in add to change the release list. It then signs the list and
// publishes it together with the file upload.
func (r Releaser) publish(ctx context.Context, upload string, add ...string) error {
	for _, args := range [][]string{
		add,
		{"key", "sign", r.listFile(), "--key", r.keyFile()},
		{"publish", r.listFile(), "--upload", upload},
	} {
		if _, err := r.fleetctl(ctx, "release", args...); err != nil {
			return err
		}
	}
	return nil
}

// releaseStatus holds the fields that 'fleetctl release list' and 'fleetctl ruleset list' have in common.
type releaseStatus struct {
	Version   string `json:"version"`
	Available bool   `json:"available"`
}

// waitReplicated waits until a majority of the members stores the version. group is the fleetctl command group that
// lists it: release or ruleset.
func (r Releaser) waitReplicated(ctx context.Context, version, group string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, replicationTimeout, fleet.NewError(fleet.ErrTimeout, "release",
		"release %s was not replicated to a majority of members within %s", version, replicationTimeout))
	defer cancel()
	for {
		out, err := r.fleetctl(ctx, group, "list", "-o", "json")
		var list struct {
			Items []releaseStatus `json:"items"`
		}
		if err == nil {
			err = json.Unmarshal([]byte(out), &list)
		}
		if err != nil || slices.Contains(list.Items, releaseStatus{Version: version, Available: true}) {
			return err
		}
		if !retry.Sleep(ctx, 100*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// fleetctl runs a subcommand of a fleetctl command group and returns its standard output.
func (r Releaser) fleetctl(ctx context.Context, group string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(r.Binaries, "fleetctl"),
		append([]string{group, "--token-file", r.TokenFile}, args...)...)
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	cmd.Env = append(os.Environ(), "FLEETCTL_ADDR="+strings.Join(r.Addrs, ","), "FLEETCTL_CACERT="+r.CACert)
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("fleetctl %s %s: %w: %s", group, args[0], err, strings.TrimSpace(stderr.String()))
	}
	return out.String(), nil
}
