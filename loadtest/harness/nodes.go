package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// Node is an edge node: a supervisor process and its worker.
type Node struct {
	ID fleet.NodeID
	IP string
	*Process

	env     *Env
	command Command
}

// Restart stops the node gracefully and starts it again. It does not wait for the node to serve.
func (n *Node) Restart() error {
	if err := n.Stop(); err != nil {
		return err
	}
	p, err := n.env.Start(n.command)
	n.Process = p
	return err
}

// PowerCycle kills all of the node's processes at once and starts it again. It does not wait for the node to serve.
func (n *Node) PowerCycle(ctx context.Context) error {
	workers, err := childrenOf(n.PID())
	if err != nil {
		return fmt.Errorf("find workers of %s: %w", n.ID, err)
	}
	n.Kill()
	for _, pid := range workers {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill worker %d of %s: %w", pid, n.ID, err)
		}
	}
	if err := Until(ctx, stopGrace, 10*time.Millisecond, n.checkPortsFree); err != nil {
		return err
	}
	n.Process, err = n.env.Start(n.command)
	return err
}

// checkPortsFree returns nil once the node's ports can be bound. A killed process keeps them briefly, unlike after a
// real power loss.
func (n *Node) checkPortsFree(ctx context.Context) error {
	for _, port := range []string{strconv.Itoa(PortHTTPS), strconv.Itoa(PortHTTP), portAdmin} {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", net.JoinHostPort(n.IP, port))
		if err != nil {
			return err
		}
		if err := l.Close(); err != nil {
			return err
		}
	}
	return nil
}

// Ready returns nil once the worker serves HTTP. The supervisor owns the sockets, so the request blocks until then.
func (n *Node) Ready(ctx context.Context) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(n.IP, strconv.Itoa(PortHTTP)), http.NoBody)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	return res.Body.Close()
}

// Memory returns the resident memory of the node's worker, in bytes.
func (n *Node) Memory() (int64, error) {
	pid, err := n.WorkerPID()
	if err != nil {
		return 0, err
	}
	return MemoryOf(pid)
}

// PeakMemory returns the maximum resident memory of the node's worker since its start (VmHWM), in bytes.
func (n *Node) PeakMemory() (int64, error) {
	pid, err := n.WorkerPID()
	if err != nil {
		return 0, err
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, fmt.Errorf("read status of process %d: %w", pid, err)
	}
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kib int64
	if _, err := fmt.Sscan(rest, &kib); err != nil {
		return 0, fmt.Errorf("parse VmHWM of process %d: %w", pid, err)
	}
	return kib << 10, nil
}

// MemoryOf returns the resident memory of a process, in bytes.
func MemoryOf(pid int) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, fmt.Errorf("read memory usage of process %d: %w", pid, err)
	}
	fields := strings.Fields(string(b))
	if len(fields) < 2 {
		return 0, fleet.NewError(fleet.ErrCorrupt, "process", "/proc/%d/statm has %d fields", pid, len(fields))
	}
	pages, err := strconv.ParseInt(fields[1], 10, 64)
	return pages * int64(os.Getpagesize()), err
}

// HTTPS returns the node's HTTPS address.
func (n *Node) HTTPS() string { return net.JoinHostPort(n.IP, strconv.Itoa(PortHTTPS)) }

// Admin returns the base URL of the worker's admin endpoints.
func (n *Node) Admin() string { return "http://" + net.JoinHostPort(n.IP, portAdmin) }

// StartNodes adds n edge nodes to a running cluster and waits until all are serving.
func (c *Members) StartNodes(ctx context.Context, n int) ([]*Node, error) {
	cl, err := c.Client()
	if err != nil {
		return nil, err
	}
	var out []*Node
	for i := range n {
		node, err := c.startNode(ctx, cl, fmt.Sprintf("n%d", i+1))
		if err != nil {
			return nil, err
		}
		out = append(out, node)
	}
	return out, Until(ctx, startTimeout, 50*time.Millisecond, func(ctx context.Context) error {
		all, err := client.All[fleet.Node](ctx, cl, "/v1/nodes", nil)
		if err != nil {
			return err
		}
		up := 0
		for _, node := range all {
			if node.Observed.State == fleet.NodeUp && node.Observed.Serving {
				up++
			}
		}
		for _, node := range out {
			if err := node.Alive(); err != nil {
				return err
			}
		}
		if up < n {
			return fleet.NewError(fleet.ErrUnavailable, "nodes", "%d of %d nodes are up and serving", up, n)
		}
		return nil
	})
}

// convergedFor is how long the manifests must be stable before nodes count as converged.
const convergedFor = 2 * time.Second

// WaitConverged waits until n nodes run the same manifests of all kinds and those have stopped changing.
func (c *Members) WaitConverged(ctx context.Context, n int) error {
	cl, err := c.Client()
	if err != nil {
		return err
	}
	var last string
	since := time.Now()
	return Until(ctx, startTimeout, max(100*time.Millisecond, time.Duration(n)*time.Millisecond/2), func(ctx context.Context) error {
		all, err := client.All[fleet.Node](ctx, cl, "/v1/nodes", nil)
		if err != nil {
			return err
		}
		distinct := map[string]bool{}
		for _, node := range all {
			var roots strings.Builder
			for _, kind := range fleet.TenantKinds {
				h, ok := node.Observed.Manifest(kind)
				if !ok || h.Reason != "" {
					return fleet.NewError(fleet.ErrUnavailable, "nodes", "node %s has not applied its %s yet: %s", node.ID, kind, h.Reason)
				}
				roots.WriteString(string(h.Root))
			}
			current := roots.String()
			distinct[current] = true
			if current != last {
				last, since = current, time.Now()
			}
		}
		if len(all) < n || len(distinct) != 1 || time.Since(since) < convergedFor {
			return fleet.NewError(fleet.ErrUnavailable, "nodes", "%d nodes run %d different sets of manifests, last change %s ago", len(all), len(distinct), time.Since(since).Round(time.Second))
		}
		return nil
	})
}

func (c *Members) startNode(ctx context.Context, cl *client.Client, id string) (*Node, error) {
	binary, err := c.env.Binary("edgesupervisor")
	if err != nil {
		return nil, err
	}
	if _, err := c.env.Binary("edgenode"); err != nil {
		return nil, err
	}
	host, err := c.env.AllocateIP()
	if err != nil {
		return nil, err
	}
	token, err := client.Post[apiv1.JoinTokenCreated](ctx, cl, "/v1/join-tokens", apiv1.JoinTokenCreate{Kind: fleet.JoinNode})
	if err != nil {
		return nil, fmt.Errorf("create join token: %w", err)
	}
	secret, err := c.env.WriteFile(c.name+"/"+id+".token", []byte(token.Secret+"\n"))
	if err != nil {
		return nil, err
	}
	var members []string
	for _, m := range c.All {
		members = append(members, strconv.Quote(m.API()))
	}
	resolver := c.All[0].DNS()
	if c.opts.DNS != nil {
		resolver = c.opts.DNS.Address()
	}
	at := func(port string) string { return net.JoinHostPort(host, port) }
	text := fmt.Sprintf(`data_dir: %s
node: %s
addresses: [%q]
https_listen: %s
http_listen: %s
admin_listen: %s
control_plane: [%s]
join_token_file: %s
poll_interval: 5s
heartbeat_interval: 1s
drain_timeout: 2s
dns_drain_delay: 1ms
resolver: %s
`, filepath.Join(c.env.Dir, c.name, id), id, host, at(strconv.Itoa(PortHTTPS)), at(strconv.Itoa(PortHTTP)), at(portAdmin), strings.Join(members, ", "), secret, resolver)
	if c.releases != nil {
		text += fmt.Sprintf("updates_root_file: %s\nrelease_keys: [%q]\n", c.releases.Root(), release.EncodePublicKey(c.releases.Rules))
	}
	config, err := c.env.WriteFile(c.name+"/"+id+".yaml", []byte(text))
	if err != nil {
		return nil, err
	}
	command := Command{Name: c.name + "-" + id, Path: binary, Args: []string{"run", "--config", config}}
	p, err := c.env.Start(command)
	return &Node{ID: fleet.NodeID(id), IP: host, Process: p, env: c.env, command: command}, err
}

// ticksPerSecond is USER_HZ, the unit of process times in /proc. It is 100 on all Linux systems.
const ticksPerSecond = 100

// CPUTime returns the CPU time that the node's worker has used.
func (n *Node) CPUTime() (time.Duration, error) {
	pid, err := n.WorkerPID()
	if err != nil {
		return 0, err
	}
	return CPUTimeOf(pid)
}

// WorkerPID returns the pid of the node's worker.
func (n *Node) WorkerPID() (int, error) {
	children, err := childrenOf(n.PID())
	if err != nil {
		return 0, fmt.Errorf("find worker of %s: %w", n.ID, err)
	}
	if len(children) != 1 {
		return 0, fleet.NewError(fleet.ErrUnavailable, "node", "supervisor of %s has %d children, want 1", n.ID, len(children))
	}
	return children[0], nil
}

// childrenOf returns the children of all threads of a process.
func childrenOf(pid int) (out []int, err error) {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			continue // the thread has exited
		}
		for word := range strings.FieldsSeq(string(b)) {
			child, err := strconv.Atoi(word)
			if err != nil {
				return nil, err
			}
			out = append(out, child)
		}
	}
	return out, nil
}

// CPUTimeOf returns the CPU time that a process has used.
func CPUTimeOf(pid int) (time.Duration, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, fmt.Errorf("read CPU time of process %d: %w", pid, err)
	}
	// The command name, in parentheses, may contain spaces. utime and stime are fields 14 and 15.
	fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	const utime, stime = 11, 12
	if len(fields) <= stime {
		return 0, fleet.NewError(fleet.ErrCorrupt, "process", "/proc/%d/stat has %d fields", pid, len(fields))
	}
	var ticks int64
	for _, f := range [][]byte{fields[utime], fields[stime]} {
		n, err := strconv.ParseInt(string(f), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("parse CPU time of process %d: %w", pid, err)
		}
		ticks += n
	}
	return time.Duration(ticks) * (time.Second / ticksPerSecond), nil
}
