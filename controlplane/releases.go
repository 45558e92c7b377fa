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

// startReleases keeps the content of releases on this member's disk.
func (m *member) startReleases(ctx context.Context) error {
	if m.sandbox = probeSandbox(); m.sandbox.State != fleet.CheckOK {
		m.tel.Logger.WarnContext(ctx, "edgenode sandbox is unavailable", "member", m.c.Member, "detail", m.sandbox.Detail)
	}
	m.releases = &blobs.Files{Dir: m.c.path("releases"), State: m.state, Logger: m.tel.Logger, Fetch: func(ctx context.Context, d fleet.Digest) ([]byte, error) {
		return m.fromOthers(ctx, "/v1/cluster/releases/"+string(d))
	}}
	m.programs = &blobs.Programs{Dir: m.c.path("programs"), State: m.state, Logger: m.tel.Logger, Now: utcNow, Fetch: m.programFromOthers}
	m.parts.Start(ctx, "programs", m.programs.Run)
	m.rollouts = &rollouts.Loop{State: m.state, Proposer: m.raft, Listed: m.listed, Logger: m.tel.Logger, Now: utcNow}
	m.parts.Start(ctx, "rollouts", m.rollouts.Follow)
	m.parts.Start(ctx, "releases", m.releases.Run)
	return nil
}

// listed is the digest of a release of the edge hosts' programs, or of a patch plan; empty if the signed list does not have it.
func (m *member) listed(name string) fleet.Digest {
	p, _ := m.state.Read().NodeReleases()
	return p.Listed(name)
}

// spread hands the content of a release, which this member holds, to the others. It fails unless a majority of the voters
// holds it then; the others get it later.
func (m *member) spread(ctx context.Context, f release.File) error {
	voters := m.raft.voterIDs()
	var held atomic.Int32
	if slices.Contains(voters, m.c.Member) {
		held.Add(1)
	}
	var g errgroup.Group
	for _, id := range voters {
		if id == m.c.Member {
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
			held.Add(1)
			return nil
		})
	}
	if err := g.Wait(); int(held.Load())*2 <= len(voters) {
		return fleet.NewError(fleet.ErrUnavailable, "content", "%d of %d members hold the content, and a majority must: try again when they are up (%v)", held.Load(), len(voters), err)
	}
	return nil
}

const (
	// edgenodeTimeout bounds a run of the nodes' program, which callers of the API wait for, edgenodeOutput what is told of its
	// complaints, in bytes.
	edgenodeTimeout = 20 * time.Second
	edgenodeOutput  = 1 << 10
)

// checkRuleset has the nodes' programs load a rule set before it is published: this member's own, and those of each release that nodes run.
func (m *member) checkRuleset(ctx context.Context, content []byte) error {
	if m.c.Edgenode == "" {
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
	programs, err := m.fielded()
	if err != nil {
		return err
	}
	if _, err = m.edgenode(ctx, m.c.Edgenode, nil, []string{f.Name()}, "check", "--bundle", f.Name()); err != nil {
		return err
	}
	for _, version := range slices.Sorted(maps.Keys(programs)) {
		if _, err := m.edgenode(ctx, programs[version], nil, []string{f.Name()}, "check", "--bundle", f.Name()); err != nil {
			return fmt.Errorf("release %s, which edge nodes run: %w", version, err)
		}
	}
	return nil
}

// fielded are the workers of the releases that edge nodes run, by version: those that are listed, and made for machines like this one.
func (m *member) fielded() (map[string]string, error) {
	v, programs := m.state.Read(), map[string]string{}
	for _, n := range v.Nodes() {
		if n.Observed.Supervisor != nil && n.Identity.RevokedAt.IsZero() {
			programs[n.Observed.Supervisor.Release] = ""
		}
	}
	published, _ := v.NodeReleases()
	for version := range programs {
		r, _, _ := published.Release(version)
		of, ok := r.Binaries[runtime.GOOS+"/"+runtime.GOARCH]
		if !ok {
			delete(programs, version)
			continue
		}
		path, err := m.programs.Executable(of.Worker.Digest)
		if err != nil {
			return nil, fmt.Errorf("release %s, which edge nodes run and which has to load it first: %w", version, err)
		}
		programs[version] = path
	}
	return programs, nil
}

// judge has the nodes' own program judge a request by the managed rules and all others.
func (m *member) judge(ctx context.Context, c sample.Case) (out sample.Result, err error) {
	if m.c.Edgenode == "" {
		return out, fleet.NewError(fleet.ErrUnavailable, "edgenode", "this member has no program of edge nodes (setting edgenode), which alone judges by managed rules: ask 'edgenode explain' on a node")
	}
	in, err := json.Marshal(c)
	if err != nil {
		return out, fmt.Errorf("encode request: %w", err)
	}
	b, err := m.edgenode(ctx, m.c.Edgenode, in, nil, "inspect")
	if err != nil {
		return out, err
	}
	if err := json.Unmarshal(b, &out); err != nil {
		return out, fmt.Errorf("read what %s answers: %w", m.c.Edgenode, err)
	}
	return out, nil
}

// edgenode runs a program of edge nodes, which may read files, without this one's environment. Runs wait for each other: they take a core each, and
// anybody can ask for them.
func (m *member) edgenode(ctx context.Context, program string, stdin []byte, files []string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, edgenodeTimeout)
	defer cancel()
	late := fleet.NewError(fleet.ErrTimeout, "edgenode", "the nodes' program did not end within %s", edgenodeTimeout)
	select {
	case m.judging <- struct{}{}:
		defer func() { <-m.judging }()
	case <-ctx.Done():
		return nil, late
	}
	var out, said bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = []string{"TMPDIR=" + memory}, bytes.NewReader(stdin), &out, &said, time.Second
	err := startConfined(cmd, files...)
	if err == nil {
		err = cmd.Wait()
	}
	switch _, ended := errors.AsType[*exec.ExitError](err); {
	case err == nil:
		return out.Bytes(), nil
	case ctx.Err() != nil:
		return nil, late
	case ended:
		text := strings.TrimSpace(said.String())
		return nil, fleet.Invalid("content", "the nodes' program refuses it: %s", strings.ToValidUTF8(text[:min(len(text), edgenodeOutput)], ""))
	}
	return nil, fmt.Errorf("run %s: %w", program, err)
}
