package releases

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

const (
	// edgenodeTimeout limits a run of the edgenode binary. maxEdgenodeStderr limits the error output returned to the
	// caller, in bytes.
	edgenodeTimeout   = 20 * time.Second
	maxEdgenodeStderr = 1 << 10
)

// EdgenodeOptions configures an [Edgenode].
type EdgenodeOptions struct {
	// Path is the local edgenode binary. If it is empty, rule sets are not checked and requests cannot be inspected.
	Path  string
	State *state.Store
	// Files provides the binaries that nodes run.
	Files *blobs.Files
}

// Edgenode runs edgenode binaries in a sandbox, because the control plane does not link the WAF.
type Edgenode struct {
	opts EdgenodeOptions
	// slot is a semaphore that serializes runs.
	slot chan struct{}
}

// NewEdgenode returns an Edgenode.
func NewEdgenode(o EdgenodeOptions) *Edgenode {
	return &Edgenode{opts: o, slot: make(chan struct{}, 1)}
}

// CheckRuleset verifies that a rule set loads in the local edgenode binary and in every binary release that nodes run.
func (e *Edgenode) CheckRuleset(ctx context.Context, content []byte) error {
	if e.opts.Path == "" {
		return nil
	}
	f, err := os.CreateTemp("", "edgefleet-ruleset-*")
	if err != nil {
		return fmt.Errorf("check rule set: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }()
	if err := writeAndClose(f, content); err != nil {
		return fmt.Errorf("check rule set: %w", err)
	}
	binaries, err := e.deployedBinaries()
	if err != nil {
		return err
	}
	if _, err = e.run(ctx, e.opts.Path, nil, []string{f.Name()}, "check", "--bundle", f.Name()); err != nil {
		return err
	}
	for _, version := range slices.Sorted(maps.Keys(binaries)) {
		if _, err := e.run(ctx, binaries[version], nil, []string{f.Name()}, "check", "--bundle", f.Name()); err != nil {
			return fmt.Errorf("deployed release %s: %w", version, err)
		}
	}
	return nil
}

func writeAndClose(w io.WriteCloser, content []byte) error {
	_, err := w.Write(content)
	return errors.Join(err, w.Close())
}

// deployedBinaries returns the worker path of each listed release that nodes run and that is built for this platform,
// by version.
func (e *Edgenode) deployedBinaries() (map[string]string, error) {
	v, binaries := e.opts.State.Read(), map[string]string{}
	for _, n := range v.Nodes() {
		if n.Observed.Supervisor != nil && n.Identity.RevokedAt.IsZero() {
			binaries[n.Observed.Supervisor.Release] = ""
		}
	}
	published, _ := v.NodeReleases()
	for version := range binaries {
		r, _, _ := published.Release(version)
		platform, ok := r.Binaries[runtime.GOOS+"/"+runtime.GOARCH]
		if !ok {
			delete(binaries, version)
			continue
		}
		path, err := e.opts.Files.Executable(platform.Worker.Digest)
		if err != nil {
			return nil, fmt.Errorf("load the rule set with deployed release %s: %w", version, err)
		}
		binaries[version] = path
	}
	return binaries, nil
}

// Inspect evaluates a request against all rules, including managed rules, with the edgenode binary.
func (e *Edgenode) Inspect(ctx context.Context, c sample.Case) (out sample.Result, err error) {
	if e.opts.Path == "" {
		return out, fleet.NewError(fleet.ErrUnavailable, "edgenode",
			"evaluating managed rules requires the edgenode setting on this member: set it or run 'edgenode explain' on a node")
	}
	in, err := json.Marshal(c)
	if err != nil {
		return out, fmt.Errorf("encode request: %w", err)
	}
	b, err := e.run(ctx, e.opts.Path, in, nil, "inspect")
	if err != nil {
		return out, err
	}
	if err := json.Unmarshal(b, &out); err != nil {
		return out, fmt.Errorf("decode output of %s: %w", e.opts.Path, err)
	}
	return out, nil
}

// run runs an edgenode binary in a sandbox with read access to files and a clean environment. Runs are
// serialized because each uses a full core and any API caller can trigger them.
func (e *Edgenode) run(ctx context.Context, binary string, stdin []byte, files []string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, edgenodeTimeout)
	defer cancel()
	timeoutErr := fleet.NewError(fleet.ErrTimeout, "edgenode", "edgenode did not finish within %s", edgenodeTimeout)
	select {
	case e.slot <- struct{}{}:
		defer func() { <-e.slot }()
	case <-ctx.Done():
		return nil, timeoutErr
	}
	var out, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = []string{"TMPDIR=" + sandboxTempDir},
		bytes.NewReader(stdin), &out, &stderr, time.Second
	err := startConfined(cmd, files...)
	if err == nil {
		err = cmd.Wait()
	}
	switch _, exited := errors.AsType[*exec.ExitError](err); {
	case err == nil:
		return out.Bytes(), nil
	case ctx.Err() != nil:
		return nil, timeoutErr
	case exited:
		text := strings.TrimSpace(stderr.String())
		return nil, fleet.Invalid("content", "edgenode rejected the input: %s",
			strings.ToValidUTF8(text[:min(len(text), maxEdgenodeStderr)], ""))
	}
	return nil, fmt.Errorf("run %s: %w", binary, err)
}
