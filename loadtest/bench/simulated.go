package bench

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// Simulated is an in-process node that serves no traffic. Its identity, session, on-disk state, keys and certificate
// table are the real implementations.
type Simulated struct {
	Node    fleet.NodeID
	Table   *sni.Table
	Session *session.Session
	// ManifestKeys verify the manifests that members sign.
	ManifestKeys []ed25519.PublicKey
}

// enrollConcurrency is the number of simulated nodes that enroll concurrently.
const enrollConcurrency = 16

// raiseFileLimit raises this process's open file limit to at least n plus a margin.
func raiseFileLimit(n int) error {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
		return fmt.Errorf("get open file limit: %w", err)
	}
	want := uint64(n) + 1000
	if l.Cur >= want {
		return nil
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: want, Max: max(want, l.Max)}); err != nil {
		return fleet.Invalid("nodes",
			"the nodes need %d open files but the limit is %d: raise it with ulimit -n or use fewer nodes", n, l.Max)
	}
	return nil
}

// Simulate enrolls n simulated nodes whose state is on tmpfs. The caller must run their sessions. If configure is not
// nil, it adjusts each session's options.
func (e *Env) Simulate(
	ctx context.Context, c *localfleet.Members, n int, configure func(*session.Options),
) ([]*Simulated, error) {
	cl, err := c.Client()
	if err != nil {
		return nil, err
	}
	// Each node has one connection, and occasionally a second connection or an open file.
	if err := raiseFileLimit(n + n/2); err != nil {
		return nil, err
	}
	dir, err := e.MemoryDir()
	if err != nil {
		return nil, err
	}
	out := make([]*Simulated, n)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(enrollConcurrency)
	for i := range out {
		g.Go(func() (err error) {
			out[i], err = simulate(ctx, cl, c.Options.Heartbeat, filepath.Join(dir, fmt.Sprint(i)), i, configure)
			return err
		})
	}
	return out, g.Wait()
}

func simulate(
	ctx context.Context, cl *client.Client, heartbeat time.Duration, dir string, i int, configure func(*session.Options),
) (*Simulated, error) {
	keys, err := identity.NewKeys(dir)
	if err != nil {
		return nil, err
	}
	key, err := mtls.ParseKey(keys.KeyPEM)
	if err != nil {
		return nil, err
	}
	csr, err := mtls.CSR(key)
	if err != nil {
		return nil, err
	}
	token, err := cl.CreateJoinToken(ctx, apiv1.JoinTokenCreate{Kind: fleet.JoinNode})
	if err != nil {
		return nil, fmt.Errorf("create join token: %w", err)
	}
	resp, err := cl.Internal().EnrollNode(ctx, fleet.EnrollRequest{
		Token: token.Secret, Node: fleet.NodeID(fmt.Sprintf("s%d", i)), CSR: string(csr), HPKE: keys.HPKEPublic,
		Addresses: []netip.Addr{netip.AddrFrom4([4]byte{127, 250, byte(i >> 8), byte(i)})}, Sent: time.Now(),
	})
	if err != nil {
		return nil, fmt.Errorf("enroll: %w", err)
	}
	if err := identity.Save(dir, keys, resp); err != nil {
		return nil, err
	}
	id, err := identity.Open(dir)
	if err != nil {
		return nil, err
	}
	s := &Simulated{Node: id.Trust.Node, Table: &sni.Table{}, ManifestKeys: id.ManifestKeys}
	trust, tel := id.Trust, observability.Discard()
	store, err := state.Open(state.Options{ //nolint:contextcheck // counters live as long as the node
		Dir: filepath.Join(dir, "state"), Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster,
		Incarnation: trust.Incarnation, ManifestKeys: id.ManifestKeys,
		RecoveryKey: trust.RecoveryKey, HPKEPrivate: id.HPKE, Certificates: s.Table, Telemetry: tel,
	})
	if err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	o := session.Options{
		Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster, Boot: "b1", Dir: filepath.Join(dir, "session"),
		Members: trust.Members,
		Source:  id.Source, MemberRoots: id.Members, APIRoots: id.API, Store: store, Rejected: store.Rejected,
		Serving: func() bool { return false }, Telemetry: tel,
		HeartbeatInterval: heartbeat,
	}
	if configure != nil {
		configure(&o)
	}
	s.Session, err = session.New(o) //nolint:contextcheck // as above
	return s, err
}
