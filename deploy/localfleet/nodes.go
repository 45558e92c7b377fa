package localfleet

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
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
	if err := n.KillTree(); err != nil {
		return err
	}
	if err := Until(ctx, stopGrace, 10*time.Millisecond, n.checkPortsFree); err != nil {
		return err
	}
	p, err := n.env.Start(n.command)
	n.Process = p
	return err
}

// checkPortsFree returns nil if the node's ports can be bound. A killed process can hold its ports briefly, which a
// real power loss would not cause.
func (n *Node) checkPortsFree(ctx context.Context) error {
	for _, l := range TCPListeners(n.IP, PortHTTPS, PortHTTP, PortAdmin) {
		if err := l.tryBind(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Ready returns nil once the worker serves HTTP. The supervisor owns the sockets, so the request blocks until then.
func (n *Node) Ready(ctx context.Context) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+HostPort(n.IP, PortHTTP), http.NoBody)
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
	status, err := readStatus(pid)
	return int64(status.VmHWM), err
}

// HTTPS returns the node's HTTPS address.
func (n *Node) HTTPS() string { return HostPort(n.IP, PortHTTPS) }

// Admin returns the base URL of the worker's admin endpoints.
func (n *Node) Admin() string { return "http://" + HostPort(n.IP, PortAdmin) }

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
		all, err := cl.ListNodes(ctx, client.NodeFilter{})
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

// WaitConverged waits until at least n nodes are enrolled, all nodes run the same tenant manifests, and those manifests
// have stopped changing.
func (c *Members) WaitConverged(ctx context.Context, n int) error {
	cl, err := c.Client()
	if err != nil {
		return err
	}
	var last string
	since := time.Now()
	return Until(ctx, startTimeout, max(100*time.Millisecond, time.Duration(n)*time.Millisecond/2),
		func(ctx context.Context) error {
			all, err := cl.ListNodes(ctx, client.NodeFilter{})
			if err != nil {
				return err
			}
			distinct := map[string]bool{}
			for _, node := range all {
				var roots strings.Builder
				for _, kind := range fleet.TenantKinds {
					h, ok := node.Observed.Manifest(kind)
					if !ok || h.Reason != "" {
						return fleet.NewError(fleet.ErrUnavailable, "nodes", "node %s has not applied its %s yet: %s",
							node.ID, kind, h.Reason)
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
				return fleet.NewError(fleet.ErrUnavailable, "nodes",
					"%d nodes run %d different sets of manifests, last change %s ago", len(all), len(distinct),
					time.Since(since).Round(time.Second))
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
	token, err := cl.CreateJoinToken(ctx, apiv1.JoinTokenCreate{Kind: fleet.JoinNode})
	if err != nil {
		return nil, fmt.Errorf("create join token: %w", err)
	}
	secret, err := c.env.WriteFile(c.name+"/"+id+".token", []byte(token.Secret+"\n"))
	if err != nil {
		return nil, err
	}
	var members []string
	for _, m := range c.All {
		members = append(members, m.API())
	}
	config := NewNodeConfig(id, host, filepath.Join(c.env.Dir, c.name, id), members)
	config.JoinTokenFile, config.Resolver = secret, c.All[0].DNS()
	config.PollInterval, config.HeartbeatInterval, config.DrainTimeout, config.DNSDrainDelay = "5s", "1s", "2s", "1ms"
	if c.Options.DNS != nil {
		config.Resolver = c.Options.DNS.Address()
	}
	if c.releases != nil {
		config.UpdatesRootFile = c.releases.Root()
	}
	file := config.DataDir + ".yaml"
	if err := WriteConfig(file, config); err != nil {
		return nil, err
	}
	command := Command{Name: c.name + "-" + id, Path: binary, Args: []string{"run", "--config", file}}
	p, err := c.env.Start(command)
	return &Node{ID: fleet.NodeID(id), IP: host, Process: p, env: c.env, command: command}, err
}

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
	children := n.Children()
	if len(children) != 1 {
		return 0, fleet.NewError(fleet.ErrUnavailable, "node", "supervisor of %s has %d children, want 1",
			n.ID, len(children))
	}
	return children[0], nil
}
