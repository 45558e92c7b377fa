package controlplane

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

// startReleases starts the stores for release content and the rollout follower.
func (m *member) startReleases(ctx context.Context) error {
	if m.sandbox = probeSandbox(); m.sandbox.State != fleet.CheckOK {
		m.tel.Logger.WarnContext(ctx, "edgenode sandbox is unavailable", "member", m.config.Member, "detail", m.sandbox.Detail)
	}
	m.releases = &blobs.Files{Dir: m.config.path("releases"), State: m.state, Logger: m.tel.Logger, Fetch: func(ctx context.Context, d fleet.Digest) ([]byte, error) {
		return m.fetchFromPeers(ctx, "/v1/cluster/releases/"+string(d))
	}}
	m.binaries = &blobs.Binaries{Dir: m.config.path("programs"), State: m.state, Logger: m.tel.Logger, Now: utcNow, Fetch: m.fetchBinaryFromPeers}
	m.components.Start(ctx, "programs", m.binaries.Run)
	m.rollouts = &rollouts.Loop{State: m.state, Proposer: m.raft, Listed: m.listedDigest, Logger: m.tel.Logger, Now: utcNow}
	m.components.Start(ctx, "rollouts", m.rollouts.TrackWaves)
	m.components.Start(ctx, "releases", m.releases.Run)
	return nil
}

// listedDigest returns the digest of a binary release or patch plan, or "" if it is not in the signed list.
func (m *member) listedDigest(name string) fleet.Digest {
	p, _ := m.state.Read().NodeReleases()
	return p.ListedDigest(name)
}

// replicateRelease sends locally stored release content to the other voters. It fails unless a majority stores it. The
// remaining members fetch it later.
func (m *member) replicateRelease(ctx context.Context, f release.File) error {
	voters := m.raft.voterIDs()
	var stored atomic.Int32
	if slices.Contains(voters, m.config.Member) {
		stored.Add(1)
	}
	var g errgroup.Group
	for _, id := range voters {
		if id == m.config.Member {
			continue
		}
		g.Go(func() error {
			c, err := m.peer(id)
			if err != nil {
				return err
			}
			defer c.Close()
			if _, err := c.Raw(ctx, http.MethodPost, "/v1/cluster/releases", nil, f); err != nil {
				return fmt.Errorf("member %s: %w", id, err)
			}
			stored.Add(1)
			return nil
		})
	}
	if err := g.Wait(); int(stored.Load())*2 <= len(voters) {
		return fleet.NewError(fleet.ErrUnavailable, "content", "only %d of %d members stored the content, but a majority is required: retry when the members are up (%v)", stored.Load(), len(voters), err)
	}
	return nil
}

const (
	// edgenodeTimeout limits a run of the edgenode binary. maxEdgenodeStderr limits the error output returned to the
	// caller, in bytes.
	edgenodeTimeout   = 20 * time.Second
	maxEdgenodeStderr = 1 << 10
)

// checkRuleset verifies that a rule set loads in the local edgenode binary and in every binary release that nodes run.
func (m *member) checkRuleset(ctx context.Context, content []byte) error {
	if m.config.Edgenode == "" {
		return nil
	}
	f, err := os.CreateTemp("", "edgefleet-ruleset-*")
	if err != nil {
		return fmt.Errorf("check rule set: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }()
	if _, err = f.Write(content); errors.Join(err, f.Close()) != nil {
		return fmt.Errorf("check rule set: %w", err)
	}
	binaries, err := m.deployedBinaries()
	if err != nil {
		return err
	}
	if _, err = m.runEdgenode(ctx, m.config.Edgenode, nil, []string{f.Name()}, "check", "--bundle", f.Name()); err != nil {
		return err
	}
	for _, version := range slices.Sorted(maps.Keys(binaries)) {
		if _, err := m.runEdgenode(ctx, binaries[version], nil, []string{f.Name()}, "check", "--bundle", f.Name()); err != nil {
			return fmt.Errorf("deployed release %s: %w", version, err)
		}
	}
	return nil
}

// deployedBinaries returns the worker path of each listed release that nodes run and that is built for this platform,
// by version.
func (m *member) deployedBinaries() (map[string]string, error) {
	v, binaries := m.state.Read(), map[string]string{}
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
		path, err := m.binaries.Executable(platform.Worker.Digest)
		if err != nil {
			return nil, fmt.Errorf("load the rule set with deployed release %s: %w", version, err)
		}
		binaries[version] = path
	}
	return binaries, nil
}

// inspect evaluates a request against all rules, including managed rules, with the edgenode binary.
func (m *member) inspect(ctx context.Context, c sample.Case) (out sample.Result, err error) {
	if m.config.Edgenode == "" {
		return out, fleet.NewError(fleet.ErrUnavailable, "edgenode", "evaluating managed rules requires the edgenode setting on this member: set it or run 'edgenode explain' on a node")
	}
	in, err := json.Marshal(c)
	if err != nil {
		return out, fmt.Errorf("encode request: %w", err)
	}
	b, err := m.runEdgenode(ctx, m.config.Edgenode, in, nil, "inspect")
	if err != nil {
		return out, err
	}
	if err := json.Unmarshal(b, &out); err != nil {
		return out, fmt.Errorf("decode output of %s: %w", m.config.Edgenode, err)
	}
	return out, nil
}

// runEdgenode runs an edgenode binary in a sandbox with read access to files and a clean environment. Runs are
// serialized because each uses a full core and any API caller can trigger them.
func (m *member) runEdgenode(ctx context.Context, binary string, stdin []byte, files []string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, edgenodeTimeout)
	defer cancel()
	timeoutErr := fleet.NewError(fleet.ErrTimeout, "edgenode", "edgenode did not finish within %s", edgenodeTimeout)
	select {
	case m.edgenodeSlot <- struct{}{}:
		defer func() { <-m.edgenodeSlot }()
	case <-ctx.Done():
		return nil, timeoutErr
	}
	var out, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = []string{"TMPDIR=" + sandboxTempDir}, bytes.NewReader(stdin), &out, &stderr, time.Second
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
		return nil, fleet.Invalid("content", "edgenode rejected the input: %s", strings.ToValidUTF8(text[:min(len(text), maxEdgenodeStderr)], ""))
	}
	return nil, fmt.Errorf("run %s: %w", binary, err)
}
